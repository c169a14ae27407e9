"""Results of the `compressors` command, one row per compressor; imported on rank 0 only.

`show` prints two tables and a recommendation, and `save` writes compressors.json and a plot of loss
against bytes. `LEGENDS` defines the measured quantities.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from rich.console import Console
from rich.text import Text

from bench.compare.compressors import guarantees
from bench.compare.compressors.costs import ALLGATHER, RANKS, AveragingCost, measure_average
from bench.compare.compressors.runs import IDENTITY, WORKERS, TrainingCurve
from bench.compare.compressors.timer import CompressorTimer
from bench.harness.variants import DEFAULT_PROBLEMS
from bench.output.files import write, write_text
from bench.output.numbers import format_short
from bench.output.tables import plain_table, print_table
from bench.report.markup import Markup
from bench.report.pictures import Axes, PlotLine, can_draw, panel, standalone_svg
from mpiddl.architecture.scatter import uses_scatter
from mpiddl.arrays import Array
from mpiddl.compression import Compressor, compressors

ENTRIES = 2**20
VECTORS = 12
REPETITIONS = 9  # of each timing, whose median counts
QUICK_REPETITIONS = 5


@dataclass(frozen=True)
class CompressorResult:
    """The measurements of one compressor; bits are per entry, and curves by problem."""

    text: str  # as written in a variant string
    kind: str  # see `guarantee_kind`
    constant_stated: float | None
    constant_measured: float
    bits_stated: float | None
    bits_measured: float
    entropy_bits: float | None
    encode_copies: float  # time, relative to a memory copy of the vector
    decode_copies: float
    cost: AveragingCost
    curves: Mapping[str, TrainingCurve | None]

    def as_dict(self) -> dict[str, Any]:
        """Return the record for compressors.json."""
        scalars = {key: value for key, value in vars(self).items() if key not in ("cost", "curves")}
        curves = {name: curve and vars(curve) for name, curve in self.curves.items()}
        return scalars | {
            "name": compressors.parse(self.text).name,
            "sums": self.cost.summable,
            "scatters": {str(n): n in self.cost.sharded_bytes for n in RANKS},
            "bytes_over_float32": {str(n): self.cost.ratio(n) for n in RANKS},
            "breakeven_gbps": {str(n): self.cost.breakeven(n) for n in RANKS},
            "loss_at_equal_bytes": {
                name: curve and curve.loss[-1] for name, curve in self.curves.items()
            },
            "curves": curves,
        }


def measure_all(
    texts: Sequence[str], curves: Mapping[tuple[str, str], TrainingCurve], quick: bool
) -> Iterator[CompressorResult]:
    """Measure each compressor in turn, on this rank only."""
    timer = CompressorTimer(ENTRIES, VECTORS)
    copy_seconds = timer.copy_seconds(5 * VECTORS)
    vector = timer.vectors[0]
    repetitions = QUICK_REPETITIONS if quick else REPETITIONS

    for text in texts:
        compressor = compressors.parse(text)
        decoded, payload = guarantees.round_trip(compressor, vector)
        predicted = guarantees.predicted_bytes(compressor, decoded, payload)
        timings = timer.time_compressor(text, repetitions)
        encode_copies, decode_copies = np.median(timings, axis=0).tolist()

        # Payloads are all-gathered, unless they can be summed: then an average is simulated.
        sent: float = payload.size
        cost = AveragingCost(
            dense_bytes=vector.nbytes,
            payload_bytes={ALLGATHER: payload.size},
            encode_seconds=encode_copies * copy_seconds,
            decode_seconds=decode_copies * copy_seconds,
            sharded_bytes=_sharded_bytes(compressor, vector),
        )
        if compressor.allreducible:
            averaging = measure_average(compressor, vector)
            sent = averaging.bytes
            cost = AveragingCost(vector.nbytes, averaging.pattern_bytes, averaging.seconds, 0)

        yield CompressorResult(
            text=text,
            kind=guarantees.guarantee_kind(compressor),
            constant_stated=guarantees.stated_constant(compressor),
            constant_measured=guarantees.measured_constant(compressor),
            bits_stated=None if predicted is None else 8 * predicted / vector.size,
            bits_measured=8 * sent / vector.size,
            entropy_bits=guarantees.entropy(decoded, sent),
            encode_copies=encode_copies,
            decode_copies=decode_copies,
            cost=cost,
            curves={problem: curves.get((problem, text)) for problem in DEFAULT_PROBLEMS},
        )


def _sharded_bytes(compressor: Compressor, vector: Array) -> dict[int, float]:
    """Return the payload bytes of all shards, from the first, for each n at which `auto` shards."""
    sizes: dict[int, float] = {}
    for n in RANKS:
        if uses_scatter("auto", compressor, (), vector.size, vector.dtype, n):
            _, payload = guarantees.round_trip(compressor, vector[: vector.size // n])
            sizes[n] = n * payload.size
    return sizes


COLOURS = ("blue", "green", "orange", "purple", "red")
LABELLED_CURVES = len(COLOURS)  # besides the uncompressed one


def save(folder: Path, rows: Sequence[CompressorResult]) -> list[str]:
    """Write and plot the results; return the file names."""
    write(folder / "compressors.json", [row.as_dict() for row in rows])
    names = ["compressors.json"]
    if can_draw():
        write_text(folder / "compressors.svg", plot_svg(rows))
        names.append("compressors.svg")
    return names


def plot_svg(rows: Sequence[CompressorResult]) -> str:
    """Return an SVG document with one panel per problem."""
    caption = f"{WORKERS} workers; numbered: uncompressed and the best compressors"
    return standalone_svg(_panels(rows), caption)


def _panels(rows: Sequence[CompressorResult]) -> Iterator[tuple[str, Markup, list[PlotLine]]]:
    for problem in DEFAULT_PROBLEMS:
        curves = {row.text: curve for row in rows if (curve := row.curves[problem])}
        ranked = sorted(curves, key=lambda name: curves[name].loss[-1])
        ranked.remove(IDENTITY)

        # The best compressors get a colour and a number, and the others a thin grey line.
        colours = {IDENTITY: "ink", **dict(zip(ranked[:LABELLED_CURVES], COLOURS, strict=False))}
        lines = [
            PlotLine("", curves[name].bytes, curves[name].loss, "muted", thin=True)
            for name in ranked[LABELLED_CURVES:]
        ]
        lines += [
            PlotLine(name, curves[name].bytes, curves[name].loss, colour, number=number)
            for number, (name, colour) in enumerate(colours.items(), 1)
        ]

        y_label = "f - f*" if problem == DEFAULT_PROBLEMS[0] else "loss"
        axes = Axes("bytes sent, all ranks", y_label, log_y=True, x_unit="bytes")
        alt = f"{problem}: loss against bytes; lowest loss: {ranked[0]}"
        yield problem, panel(lines, axes, alt), lines


BANDWIDTH = 10.0  # Gbit/s that the recommendation assumes
LEGENDS = (
    """
constant: omega (unbiased) or delta (contraction) of one rank's message, for 100 entries
measured: the worst value over adversarial vectors
bits, counted, at least: bits per entry of 2^20 Gaussian float32 values, by formula (given the
selected entries), as counted, and by entropy; for summed messages, the size of a vector whose
all-reduce causes the same traffic
encode, decode: time for one rank's message, in multiples of the time to copy the vector
""",
    """
messages, bytes: on 32 ranks, the form that allreduce:auto takes and its bytes / dense float32
n=..: break-even bandwidth in Gbit/s on n ranks; compression saves time only below it
breast_cancer: f - f*, digits_mlp: f, both at equal bytes on 4 workers; * marks the lowest
each loss is at the compressor's best step size, with error feedback or sign descent where that
is needed or better; compressors.json has the variant strings
""",
)


def show(console: Console, rows: Sequence[CompressorResult]) -> None:
    """Print constants, sizes and coding times, then break-even bandwidths and losses."""
    quantities = "constant", "measured", "bits", "counted", "at least", "encode", "decode"
    table = plain_table("compressor", "kind", *quantities)
    for row in rows:
        constants = row.constant_stated, row.constant_measured
        bits = row.bits_stated, row.bits_measured, row.entropy_bits
        times = row.encode_copies, row.decode_copies
        table.add_row(Text(row.text), row.kind, *map(format_short, (*constants, *bits, *times)))
    console.print()
    print_table(console, table)
    console.print(LEGENDS[0])

    rank_titles = (f"n={n:,}" for n in RANKS)
    cost_table = plain_table("compressor", "messages", "bytes", *rank_titles, *DEFAULT_PROBLEMS)
    best = {name: min(_loss(row, name) for row in rows) for name in DEFAULT_PROBLEMS}
    for row in rows:
        breakevens = map(row.cost.breakeven, RANKS)
        form = "sharded" if 32 in row.cost.sharded_bytes else "gathered"
        cost_table.add_row(
            Text(row.text),
            "summed" if row.cost.summable else form,
            format_short(row.cost.ratio(32)),
            *("never" if gbps is None else format_short(gbps) for gbps in breakevens),
            *(_loss_cell(_loss(row, name), best[name]) for name in DEFAULT_PROBLEMS),
        )
    print_table(console, cost_table)
    console.print(LEGENDS[1])

    for line in advice(rows):
        console.print(line, markup=False)


def _loss_cell(loss: float, best: float) -> str:
    return "-" if loss == float("inf") else f"{'* ' if loss == best else ''}{loss:.2e}"


def _loss(row: CompressorResult, problem: str) -> float:
    curve = row.curves[problem]
    return curve.loss[-1] if curve else float("inf")


def advice(rows: Sequence[CompressorResult]) -> Iterator[str]:
    """Yield, for each number of ranks, which compressors save time and which never do."""
    for n in RANKS:
        breakeven = {row.text: row.cost.breakeven(n) or 0.0 for row in rows if row.text != IDENTITY}
        ranked = sorted(breakeven, key=lambda name: -breakeven[name])
        faster = [name for name in ranked if breakeven[name] > BANDWIDTH]
        never = [name for name in breakeven if not breakeven[name]]
        yield (
            f"{n:,} ranks, {BANDWIDTH:g} Gbit/s: compress with {', '.join(faster) or 'nothing'}; "
            "all others are slower than no compression"
        )
        if never:
            yield f"{n:,} ranks, any network: no time is saved by {', '.join(never)}"
