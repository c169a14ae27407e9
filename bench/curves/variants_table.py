"""The report's table of a problem's variants, and all figures of one variant."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import compress
from math import nan
from typing import NamedTuple
from urllib.parse import quote

from bench.harness.families import FAMILIES, family_of, method_title, short_variant
from bench.output.numbers import DASH, format_plain, interval, percent, scientific, seconds, size
from bench.output.schema import RowRecord
from bench.output.uncertainty import ROUGH_MARK, is_rough, marked, ties
from bench.report.markup import Markup, Piece, element, join
from bench.report.tables import badge, data_table, scrollable, small
from theory.common.statistics import Estimate

# The name and the tooltip of each figure of a variant, in the order of `_cells`.
COLUMNS = (
    ("verdict", "theory: follows the predicted curve; reference: only equals its NumPy reference"),
    ("workers", "workers + dedicated servers"),
    ("step", "step size; ! if the tuned one is at the edge of the grid"),
    ("gap", "f - f* of the averaged or server model: mean over seeds, 95 % interval in details"),
    ("relative to bsp", "the gap divided by that of synchronous SGD"),
    ("predicted", "the same ratio as theory predicts it"),
    ("time to target", "simulated time until the gap is below the target"),
    ("bytes to target", "simulated, of all ranks"),
    ("accuracy", "accuracy on held-out samples"),
    ("MPI bytes", "sent by all ranks; the plots show the simulated run"),
    ("bytes per round", "sent by all ranks per round, and whether this matches the formula"),
    ("simulated time", "duration of the run on the simulated network"),
    ("time waiting", "fraction of simulated time that workers wait for communication"),
    ("rounds late", "updates that a gradient missed, divided by n: mean, max; not a worker's lead"),
    ("lead over slowest", "staleness: rounds of the slowest worker missing in a pull: mean, max"),
    ("MPI vs simulator", "whether the MPI and simulated curves are bitwise identical"),
)
MAIN_COLUMNS = 10  # so many fit on one line at 1,280 pixels; a variant's details have them all
LOWEST_MARK = "★", "has the lowest final {gap}."
TIE_MARK = "=", "marks a tie for the lowest final {gap}: the 95 % intervals overlap."


class _Cell(NamedTuple):
    """One figure of a variant. The table shows its value, and the details add the note."""

    value: Piece
    note: Piece = None


def _mark(ok: bool | None, yes: str, no: str) -> Markup:
    if ok is None:
        return Markup(DASH)
    sign, label = ("✓", yes) if ok else ("✗", no)
    style = "right" if ok else "wrong"
    return element("span", f"{sign} ", element("span", label), class_=style)


def variants(rows: Sequence[RowRecord], problem: str, gap: str) -> Markup:
    """Return the table of one problem's variants, without empty columns; `gap` names the metric."""
    values = []
    for row in rows:
        values.append([cell.value for cell in _cells(row)[:MAIN_COLUMNS]])
    columns = zip(*values, strict=True)
    shown = [set(column) != {DASH} for column in columns]

    headers = [element("th", "variant", scope="col")]
    for name, tooltip in compress(COLUMNS, shown):
        headers.append(element("th", gap if name == "gap" else name, scope="col", title=tooltip))

    lowest = _lowest(rows)
    mark, meaning = LOWEST_MARK if len(lowest) == 1 else TIE_MARK

    by_family: dict[str, list[Markup]] = {family: [] for family in FAMILIES}
    for row, row_values in zip(rows, values, strict=True):
        data = (element("td", value) for value in compress(row_values, shown))
        title = _name(row, mark if row in lowest else "")
        line = element("tr", title, *data, class_="best" if [row] == lowest else None)
        by_family[family_of(row.synchronization, row.architecture, row.compressor)].append(line)

    body = []
    for family, lines in by_family.items():
        if lines:
            heading = element("th", family, colspan=1 + sum(shown))
            body += [element("tr", heading, class_="family"), *lines]
    table = data_table(f"Variants on {problem}", headers, body, "variants")
    legend = element("p", f"{mark} {meaning.format(gap=gap)}", class_="note") if lowest else None
    notes = (element("p", text, class_="note") for text in _rough_rows(rows, gap))
    return join([scrollable(table, f"table of variants on {problem}"), legend, *notes])


def _estimate(row: RowRecord) -> Estimate:
    return Estimate(*(nan if x is None else x for x in (row.gap, row.gap_low, row.gap_high)))


def _rough_rows(rows: Sequence[RowRecord], gap: str) -> Iterator[str]:
    """Yield a sentence for each row whose gap is rough, with its ties."""
    for row in rows:
        if is_rough(estimate := _estimate(row)):
            tied = ties(estimate, {one.name: _estimate(one) for one in rows if one is not row})
            tie = f" Its {gap} ties with that of: {', '.join(tied)}." if tied else ""
            yield f"{ROUGH_MARK} {row.name} has too few runs for precise numbers.{tie}"


def _lowest(rows: Sequence[RowRecord]) -> list[RowRecord]:
    """Return the row with the lowest gap, and all whose intervals overlap with its own."""
    best = next((row for row in rows if row.is_best), None)
    if best is None or best.gap is None:
        return []
    limit = best.gap_high or best.gap
    return [row for row in rows if row.gap is not None and (row.gap_low or row.gap) <= limit]


def all_figures(row: RowRecord, gap: str) -> Markup:
    """Return every figure of a variant with its note, for the variant's details."""
    entries = []
    for (name, tooltip), cell in zip(COLUMNS, _cells(row), strict=True):
        if name != "verdict" and cell != _Cell(DASH):
            term = element("dt", gap if name == "gap" else name, title=tooltip)
            entries.append(element("div", term, element("dd", cell.value, cell.note)))
    return element("dl", *entries, id=_anchor(row), class_="figures")


def _anchor(row: RowRecord) -> str:
    return quote(f"{row.problem}/{row.name}", errors="backslashreplace")


def _name(row: RowRecord, mark: str) -> Markup:
    prefix = element("span", f"{mark} ", class_="star") if mark else None
    title = method_title(row.name, row.method) or row.name
    link = element("a", title, href=f"#{_anchor(row)}")
    variant = "" if short_variant(row) == title else short_variant(row)
    return element("th", prefix, link, small(variant), scope="row", title=row.variant)


def _cells(row: RowRecord) -> list[_Cell]:
    """Return a cell for each of `COLUMNS`."""
    formula: Piece = "no formula"
    if row.bytes_formula is not None and row.bytes_per_round is not None:
        ok = row.bytes_formula == row.bytes_per_round
        formula = _mark(ok, "= formula", f"formula: {format_plain(row.bytes_formula)}")

    gap = _Cell(element("span", "diverged", class_="wrong"))
    if row.gap is not None:
        limits = interval(row.gap_low, row.gap_high, scientific)
        gap = _Cell(marked(scientific(row.gap), _estimate(row)), small(limits))

    waiting = {name: percent(row.wait_fractions.get(name)) for name in ("simulator", "mpi")}
    per_round = format_plain(row.bytes_per_round and round(row.bytes_per_round))
    return [
        _Cell(badge(row.verdict, row.evidence) if row.verdict else DASH),
        _Cell(f"{row.n} + {row.servers}" if row.servers else str(row.n)),
        _step(row),
        gap,
        _ratio_to_bsp(row),
        _Cell(format_plain(row.predicted_gap_over_bsp, 3)),
        _to_target(row, seconds(row.seconds_to_target), seconds(row.tuned_seconds_to_target)),
        _to_target(row, size(row.bytes_to_target), size(row.tuned_bytes_to_target)),
        _Cell(percent(row.accuracy, 1)),
        _Cell(size(row.total_bytes), element("small", f"{format_plain(row.rounds)} rounds")),
        _Cell(per_round, element("small", formula)),
        _Cell(seconds(row.simulated_seconds)),
        _with_note(waiting["simulator"], "under MPI", waiting["mpi"]),
        _Cell(_mean_and_max(row.rounds_late)),
        _Cell(_mean_and_max(row.staleness)),
        _Cell(_mark(row.identical, "same", "differs")),
    ]


def _ratio_to_bsp(row: RowRecord) -> _Cell:
    """Return the ratio, a rough one's interval, and bsp's step size unless it is the row's."""
    ratio = format_plain(row.gap_over_bsp, 3)
    if row.gap_over_bsp and is_rough(gap := _estimate(row)):
        bsp = gap.value / row.gap_over_bsp
        limits = interval(gap.low / bsp, gap.high / bsp, lambda limit: format_plain(limit, 2))
        ratio = join([ROUGH_MARK, ratio, small(limits)])
    if row.gap_over_bsp is None or row.bsp_step_size in (None, row.step_size):
        return _Cell(ratio)
    return _Cell(join([ratio, small(f"bsp at step size {format_plain(row.bsp_step_size, 3)}")]))


def _mean_and_max(rounds: Mapping[str, float] | None) -> str:
    if not rounds:
        return DASH
    return f"{format_plain(rounds.get('mean'), 2)}, {format_plain(rounds.get('max'), 3)}"


def _with_note(value: str, label: str, other: str) -> _Cell:
    return _Cell(value) if other == DASH else _Cell(value, small(f"{label} {other}"))


def _to_target(row: RowRecord, cost: str, tuned: str) -> _Cell:
    cost = marked(cost, _estimate(row))
    return _with_note("never" if cost == DASH and row.target is not None else cost, "tuned", tuned)


def _step(row: RowRecord) -> _Cell:
    step = format_plain(row.step_size, 3)
    edge = " !" if row.at_grid_edge else ""
    if row.tuned_step_size is None:
        return _Cell(step + edge)
    return _Cell(step, small(f"tuned {format_plain(row.tuned_step_size, 3)}{edge}"))
