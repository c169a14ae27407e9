"""The measured rates of a user's variant: their record, and its table and sentences."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from itertools import zip_longest

lazy from rich.console import Console

from bench.output.numbers import count
lazy from bench.output.tables import plain_table, print_table

VARIANT_RATES_FILE = "variant_rates.json"
STALL_POWER = 0.15  # below it, twice the steps lower the error by less than a tenth
PLATEAU_ERROR = 0.25  # less than at the start, so a run that leaves the minimum falls to it too
LINEAR_TOLERANCE = 0.2  # of c / a around 1; twice the workers are then 1.74 to 2.3 times as fast
LEGEND = """\
The error is the mean squared gradient in T steps on a hard function, at the best step size lr.
With noise on equal data, it falls as 1/(T^a n^c) on n workers, so c = a is a linear speed-up.
With exact gradients on unlike data, it falls as 1/T^b. Each a and b compares T with T/2."""


@dataclass(frozen=True)
class Point:
    """The error after some steps at the best step size; None if every step size diverged."""

    steps: int
    error: float | None = None
    step_size: float | None = None
    power: float | None = None  # of 1/T since the point before, or of 1/n for doubled workers
    at_grid_edge: bool = False
    on_plateau: bool = False  # whether most of the error comes from where the slope is constant

    @property
    def shows_rate(self) -> bool:
        """Whether the error still falls, and is less than a run far from the minimum has."""
        if self.error is None or self.power is None:
            return False
        return self.power >= STALL_POWER and self.error < PLATEAU_ERROR


@dataclass(frozen=True)
class ProvedPowers:
    """The powers in the nonconvex order of a `row` of the table of rates; see `LEGEND`."""

    row: str
    a: float
    b: float
    c: float


@dataclass(frozen=True)
class VariantRates:
    """An entry of variant_rates.json. Give every new field a default, as in `schema`."""

    variant: str
    seed: int
    workers: int
    noise: Sequence[Point]
    unlike_data: Sequence[Point]
    doubled_workers: Sequence[Point]  # with noise; empty if the variant has a fixed number
    proved: ProvedPowers | None = None
    lead_steps: int | None = None  # the largest lead in the runs, if the variant does not limit it
    diverged_runs: int = 0
    warnings: Sequence[str] = field(default_factory=list)

    @property
    def run(self) -> tuple[str, int, int, int]:
        """The variant, the workers, the steps and the seed."""
        steps = max((point.steps for point in self.noise), default=0)
        return self.variant, self.workers, steps, self.seed

    @property
    def last_points(self) -> tuple[Point, ...]:
        """The point at the largest T of each of the `series`; empty for a series without any."""
        return tuple(points[-1] if points else Point(0) for points in self.series.values())

    @property
    def series(self) -> dict[str, Sequence[Point]]:
        """The points, by the words that say how they were measured."""
        return {
            "with noise": self.noise,
            f"on {2 * self.workers} workers": self.doubled_workers,
            "on unlike data": self.unlike_data,
        }


def table_rows(record: VariantRates) -> list[list[str]]:
    """Return the cells of a variant's table, with the header first."""
    rows = [["T", "noise", "lr", "a", f"{2 * record.workers} workers", "lr", "c"]]
    rows[0] += ["unlike data", "lr", "b"]
    for points in zip_longest(*record.series.values(), fillvalue=None):
        steps = max(point.steps for point in points if point)
        rows.append([str(steps), *(cell for point in points for cell in _cells(point))])

    if proved := record.proved:
        fractions = (Fraction(x).limit_denominator(12) for x in (proved.a, proved.c, proved.b))
        rows.append(["proved", *(cell for power in fractions for cell in ("", "", str(power)))])
    return rows


def _cells(point: Point | None) -> tuple[str, str, str]:
    if point is None:
        return "", "", ""
    if point.error is None or point.step_size is None:
        return "diverges", "", ""
    power = "" if point.power is None else f"{point.power:z.2f}"
    return f"{point.error:#.3g}", f"{point.step_size:.2g}", power


def summary(record: VariantRates) -> str:
    """Return one sentence on what the last doubling of T, and that of the workers, have shown."""
    noise, doubled, unlike_data = record.last_points

    speedup = ""
    if noise.shows_rate and noise.power and doubled.power is not None:
        excess = doubled.power / noise.power - 1
        kind = "about" if abs(excess) <= LINEAR_TOLERANCE else "below" if excess < 0 else "above"
        workers = f"from {record.workers} to {2 * record.workers} workers"
        speedup = f", where the speed-up {workers} is {kind} linear,"

    with_noise = f"{_trend(noise)} with noise{speedup}"
    return f"At T = {noise.steps}, the error {with_noise} and {_trend(unlike_data)} on unlike data."


def _trend(point: Point) -> str:
    if point.power is None:
        return "diverges at every step size tried"
    if point.shows_rate:
        return f"falls as 1/T^{point.power:.2f}"
    return "stalls" if point.power < STALL_POWER else "is still too large to show a rate"


def notes(record: VariantRates) -> Iterator[str]:
    """Yield what a reader must know beside the numbers."""
    if record.proved:
        row = record.proved.row
        yield f'The proved powers are the worst case of the row "{row}", if its theorem applies.'
    if record.lead_steps is not None:
        yield (
            "The variant has no limit on the lead. These runs set one: no worker is more than "
            f"{count(record.lead_steps, 'step')} ahead of another."
        )
    if not record.doubled_workers:
        yield f"It cannot run on {2 * record.workers} workers, so no speed-up is measured."
    if record.diverged_runs:
        yield f"Runs that diverged, and whose step size is skipped: {record.diverged_runs}."

    if where := _where(record, lambda point: point.at_grid_edge):
        yield f"The best step size is at the end of the grid {where}. Another may do better."
    if where := _where(record, lambda point: point.on_plateau):
        yield (
            f"The error is mostly on the function's plateau {where}. Far from the minimum, it is "
            f"{PLATEAU_ERROR} for any method, even one that runs away."
        )
    noise, _, unlike_data = record.last_points
    if any(point.power is not None and not point.shows_rate for point in (noise, unlike_data)):
        yield "More --steps can tell a slow start from a stall."
    yield from (f"warning: {warning}" for warning in record.warnings)


def _where(record: VariantRates, applies: Callable[[Point], bool]) -> str:
    """Name the points to which something applies, as in "with noise at T = 128, 256"."""
    places = []
    for name, points in record.series.items():
        if steps := [str(point.steps) for point in points if applies(point)]:
            at = "every T" if len(steps) == len(points) else f"T = {', '.join(steps)}"
            places.append(f"{name} at {at}")
    return ", and ".join(places)


def print_rates(console: Console, record: VariantRates) -> None:
    """Print a variant's table, its sentence and its notes."""
    header, *rows = table_rows(record)
    table = plain_table(*header, ruled=False)
    for row in rows:
        table.add_row(*row)

    title = f"{record.variant}, on {record.workers} workers"
    console.print(title, style="bold", markup=False, soft_wrap=True)
    print_table(console, table)
    for text in summary(record), *notes(record):
        console.print(text, markup=False, soft_wrap=True)
