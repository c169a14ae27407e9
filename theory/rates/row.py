"""One row of the table of rates, as `theory show` prints it."""

from theory.rates.cells import order_of_cell
from theory.rates.formats import typeset_order
from theory.rates.methods import LOSSES, TABLE_OF_RATES
from theory.verify.exposition import in_columns


def row_named(name: str) -> str | None:
    """Return the row that `name` means, in any case and with or without its star."""
    rows = {method.lower(): method for method in TABLE_OF_RATES}
    return rows.get(name.lower().removesuffix("*"))


def row_text(row: str, width: int) -> str:
    """Return the three cells of a row in the table of rates, each with its theorem."""
    lines = [("method", f"{row}, in the table of rates")]
    for losses in LOSSES:
        rate = order_of_cell(row, losses)
        lines.append(("theorem", f"{rate.theorem}, for {losses} losses and {rate.assumptions}"))
        lines.append(("", f"order {typeset_order(rate)}"))
    return (
        f"{in_columns(lines, width)}\n\n"
        "For the conditions and the bound: python -m mpiddl theory show THEOREM\n"
        "For the letters and the other rows: python -m mpiddl theory rates"
    )
