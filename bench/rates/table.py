"""The cells and sentences of the table of rates, for the terminal, the report and the manual."""

from collections.abc import Sequence
from fractions import Fraction

from bench.output.schema import EXPONENTIAL, LEADING, LOSSES, ExponentRecord
from bench.rates.better_rates import BetterPower, listed_as_better
from theory.rates import methods

UNMEASURED = "UNMEASURED"  # the verdict of an exponent that is only proved
NOT_COUNTED = (UNMEASURED, "UPPER BOUND")  # stored files may have the second
CONSENSUS_STEP = "gamma"  # of compressed gossip
HARDER_IF_SMALL = ("p", "delta", CONSENSUS_STEP)
LETTERS = {"tau": "τ", "delta": "δ", CONSENSUS_STEP: "γ"}
LETTERS |= {"pi1": "π₁", "pi2": "π₂", "Rw": "R", "Cw": "C", "Dw": "D"}  # only in stored files
MEANINGS = {
    "H": "period",
    "tau": "delay",
    "s": "staleness",
    "p": "spectral gap",
    "q": "quantizer's variance factor",
    "delta": "fraction sent",
    "pi1": "mean weight of a gradient",
    "pi2": "mean squared weight",
    "Rw": "how outdated the models are",
    "Cw": "how long a gradient stays missing",
    "Dw": "how uneven the workers' turns are",
}
LONG_MEANINGS = MEANINGS | methods.MEANINGS  # for a legend
LONG_MEANINGS |= {CONSENSUS_STEP: "consensus step of compressed gossip"}
# In the picture of the bounds: no saving, compression, local steps and asynchrony.
PICTURED_ROWS = ("Synchronous SGD", "Quantization", "Local SGD", "SSP")
EXPLANATION = (
    "After T steps on n workers, theory bounds the error by about 1/(nT)^a + (x/T)^b. Noise causes "
    "the first term, with a = 1/2, or 1 on strongly convex losses. Saving communication enlarges "
    "the second. The library shows the powers below, mostly in its simulator. Each term has "
    "separate runs, over a factor of 4 in T, and the first term's use mild settings such as H = 2."
)
EXPONENTIAL_LEGEND = "exp: the second term is exp(-(T/x)^b), and theory gives b = 1."
LEAD_CAVEAT = (
    "* This rate needs a limit on how far a worker leads. The method has none, so the runs set one."
)
QUANTIZATION_CAVEAT = "Quantization also enlarges the first term, to (q/(nT))^a. It uses random-k."
WEIGHT_CAVEAT = (
    "Stale and asynchronous gossip can count a gradient up to c times. "
    "The effect of c was not tested."
)
SAMPLING_ERROR = "A bound is on the expectation, so a run may exceed it by its sampling error."
SEE_NOTE = "see note"  # in place of an x that differs between the classes of losses
POWER_FORMS: dict[Fraction, str] = {Fraction(1, 2): "√{}", Fraction(1): "{}", Fraction(2): "{}²"}


def by_losses(row: Sequence[ExponentRecord]) -> dict[str, list[ExponentRecord]]:
    """Group the records of a row into its cells."""
    cells: dict[str, list[ExponentRecord]] = {}
    for record in row:
        cells.setdefault(record.losses, []).append(record)
    return cells


def is_from_library(records: Sequence[ExponentRecord]) -> bool:
    """Return whether the errors are the library's. A stored file may have the recursions'."""
    return all(record.backend != "recursion" for record in records)


def where_measured(records: Sequence[ExponentRecord]) -> str:
    """Return which runs of the library used real ranks."""
    under_mpi = [record for record in records if record.backend == "mpi"]
    workers = [n for record in under_mpi if record.variable == "n" for n in record.values if n]
    if not workers:
        return "All these runs are the library's, in its simulator."

    names = " and ".join(dict.fromkeys(record.method for record in under_mpi))
    return (
        f"The first term of {names} ran under MPI, on {min(workers):g} to {max(workers):g} ranks. "
        "All else here was simulated."
    )


def marks_legend(rows: Sequence[Sequence[ExponentRecord]]) -> list[str]:
    """Return the notes to which the marks in these rows refer."""
    notes = [LEAD_CAVEAT] if any(map(assumes_fixed_lead, rows)) else []
    return notes + [x_note(row) for row in rows if x_formula(row) == SEE_NOTE]


def caveats(records: Sequence[ExponentRecord]) -> list[str]:
    """Return the sentences that qualify some of these exponents."""
    variables = {record.variable for record in records}
    sentences = [QUANTIZATION_CAVEAT] if "q" in variables else []
    if "c" in variables:
        sentences.append(WEIGHT_CAVEAT)

    sentences += dict.fromkeys(
        f"{record.method}: the power of {letter(record)} is unmeasured, since {record.reason}."
        for record in records
        if record.verdict == UNMEASURED and record.reason
    )
    return sentences + better_than_proved(records)


def better_than_proved(records: Sequence[ExponentRecord]) -> list[str]:
    """Return a sentence for each reason why some of these errors are better than their theorem."""
    rows_by_reason: dict[str, dict[str, None]] = {}
    for record in records:
        if better := _listing(record):
            rows_by_reason.setdefault(better.reason, {})[record.method] = None
    return [
        f"Better than proved ({'; '.join(rows)}): {reason}."
        for reason, rows in rows_by_reason.items()
    ]


def _listing(record: ExponentRecord) -> BetterPower | None:
    if not record.faster_than_theorem:
        return None
    return listed_as_better(record.method, record.losses, record.term, record.variable)


def proved_power(record: ExponentRecord) -> Fraction:
    """Return the theorem's power, which is the predicted one unless the runs must beat it."""
    power = record.predicted
    if record.faster_than_theorem:
        better = _listing(record)
        power = better.proved if better else 0
    return _fraction(power)


def _fraction(power: float) -> Fraction:
    return Fraction(power).limit_denominator(12)


def needs_fixed_lead(theorem: str, variant: str) -> bool:
    """Return whether a nonconvex theorem needs a limit on staleness that a variant lacks."""
    return variant.startswith("asp") and theorem in ("async-nonconvex", "async-weighted")


def assumes_fixed_lead(row: Sequence[ExponentRecord]) -> bool:
    """Return whether a row's order `needs_fixed_lead`."""
    return needs_fixed_lead(row[0].theorem, row[0].variant)


def method_label(row: Sequence[ExponentRecord]) -> str:
    """Return the name of a row, marked if LEAD_CAVEAT applies."""
    name = row[0].method
    return f"{name}*" if assumes_fixed_lead(row) else name


def measured_verdicts(records: Sequence[ExponentRecord]) -> list[str]:
    """Return the verdicts of the exponents that were measured."""
    return [record.verdict for record in records if record.verdict not in NOT_COUNTED]


def row_verdict(row: Sequence[ExponentRecord]) -> str:
    """Return the worst verdict of a row."""
    verdicts = measured_verdicts(row)
    return next((verdict for verdict in ("FAILS", "UNDECIDED") if verdict in verdicts), "HOLDS")


def reasons(row: Sequence[ExponentRecord]) -> list[str]:
    """Return why a row does not hold, each reason once."""
    faulty = (record for record in row if record.reason and record.verdict != UNMEASURED)
    parts = (part for record in faulty for part in record.reason.split("; "))
    return [*dict.fromkeys(parts)]


def letter(record: ExponentRecord) -> str:
    """Return the variable as the README writes it."""
    return LETTERS.get(record.variable, record.variable)


def exponent_text(record: ExponentRecord) -> str:
    """Return the measured exponent, and in brackets the proved one and any better one."""
    expected = str(proved_power(record))
    if record.verdict in NOT_COUNTED:
        return f"unmeasured ({expected})"
    if _fraction(record.predicted) != proved_power(record):
        expected += f"; expected here: {_fraction(record.predicted)}"
    measured = "-" if record.measured is None else f"{record.measured:z.2f}"
    return f"{measured} ({expected})"


def power_of_steps(cell: Sequence[ExponentRecord], *, is_leading: bool) -> ExponentRecord | None:
    """Return the exponent of T in a cell's leading term, or in its other one."""
    matches = (r for r in cell if r.variable == "T" and (r.term == LEADING) == is_leading)
    return next(matches, None)


def letters_of_x(cell: Sequence[ExponentRecord]) -> list[tuple[ExponentRecord, Fraction]]:
    """Return the measured variables of x in a cell's added term (x/T)^b, with their powers in x."""
    steps = power_of_steps(cell, is_leading=False)
    if steps is None or not proved_power(steps):
        return []
    return [
        (record, proved_power(record) / -proved_power(steps))
        for record in cell
        if record.term == steps.term
        and record is not steps
        and record.verdict not in NOT_COUNTED
        and proved_power(record)
    ]


def x_formula(row: Sequence[ExponentRecord]) -> str:
    """Return the x of a row's added term, such as H/p, or SEE_NOTE if its cells differ."""
    formulas = {_x_of_cell(cell) for cell in by_losses(row).values()}
    return formulas.pop() if len(formulas) == 1 else SEE_NOTE


def x_note(row: Sequence[ExponentRecord]) -> str:
    """Return the x of each cell of a row, as a sentence."""
    parts = (f"{_x_of_cell(cell)} on {losses}" for losses, cell in by_losses(row).items())
    *others, last = parts
    return f"{row[0].method}: x is {', '.join(others)} and {last} losses."


def _x_of_cell(cell: Sequence[ExponentRecord]) -> str:
    above: list[str] = []
    below: list[str] = []
    for record, power in letters_of_x(cell):
        # The order is written in delta, to which the consensus step is proportional.
        name = LETTERS["delta"] if record.variable == CONSENSUS_STEP else letter(record)
        form = POWER_FORMS.get(abs(power), f"{{}}^({abs(power)})")
        (above if power > 0 else below).append(form.format(name))

    formula = "".join(above) or "1"
    if below:
        formula += f"/({''.join(below)})" if len(below) > 1 else f"/{below[0]}"
    return formula


def cells(row: Sequence[ExponentRecord]) -> list[str]:
    """Return x, and for each class of losses the measured a and b, with the proved b."""
    texts = [x_formula(row)]
    for losses in LOSSES:
        cell = by_losses(row).get(losses, [])
        leading = power_of_steps(cell, is_leading=True)
        added = power_of_steps(cell, is_leading=False)

        proved = ""
        if added is not None:
            proved = "(exp)" if added.term == EXPONENTIAL else f"({-proved_power(added)})"
        texts.append(f"{decay(leading)}  {decay(added)} {proved:>5}")
    return texts


def decay(record: ExponentRecord | None) -> str:
    """Return the measured power of 1/T."""
    return "-" if record is None or record.measured is None else f"{-record.measured:z.2f}"


def term_text(cell: Sequence[ExponentRecord], term: str) -> str:
    """Return all exponents of one term of a cell."""
    records = (record for record in cell if record.term == term)
    return ", ".join(f"{letter(record)} {exponent_text(record)}" for record in records)


def has_cell_bounds(records: Sequence[ExponentRecord]) -> bool:
    """Return whether each cell's bound was compared. Earlier files have the nonconvex one alone."""
    return any(record.cell_bound_ratio is not None for record in records)


def bound_text(cell: Sequence[ExponentRecord]) -> str:
    """Return the largest ratio of a cell's error to its bound."""
    ratio = cell[0].cell_bound_ratio if has_cell_bounds(cell) else cell[0].bound_ratio
    return "not compared" if ratio is None else f"{ratio:.2f}"


def variables_legend(records: Sequence[ExponentRecord]) -> str:
    """Return what the variables besides T and n stand for."""
    explained = (record for record in records if record.variable in LONG_MEANINGS)
    entries = (f"{letter(record)}: {LONG_MEANINGS[record.variable]}" for record in explained)
    return "; ".join(dict.fromkeys(entries))


def bound_legend(records: Sequence[ExponentRecord]) -> str:
    """Return what `bound_text` means, and how far below their bounds the runs can stay."""
    if has_cell_bounds(records):
        return (
            "error/bound: the largest ratio of the library's error to the theorem's bound, over a "
            "grid of step sizes that it admits, in runs that start away from the optimum"
        )

    text = "run/bound: largest ratio of the error of a NumPy version to its theorem's bound"
    if ratios := [record.tuned_bound_ratio for record in records if record.tuned_bound_ratio]:
        text += f" (at the bound's best step size, down to {min(ratios):.2g})"
    return text
