"""The tables of a sweep, in the terminal and as sweep.json and sweep.csv."""

import csv
from dataclasses import asdict, fields
from io import StringIO
from pathlib import Path

from rich.console import Console
from rich.text import Text

from bench.commands.sweep.options import SHARDINGS
from bench.output.files import write, write_text
from bench.output.numbers import count, format_plain, percent, seconds, size
from bench.output.schema import TEST_ACCURACY, SweepRecord, SweepRow
from bench.output.tables import plain_table, print_table
from mpiddl.inputs.errors import csv_text

HEADERS = (
    "\nvariant",
    "\nworkers",
    "step \nsize ",  # the spaces stand above the mark "!"
    "{metric}",
    "bytes\nsent",
    "time to\ntarget",
    "bytes to\ntarget",
)
UNEQUAL_WEIGHT = 1.01  # the legend ignores smaller weights, which a remainder of samples causes


def rows_by_setting(summary: SweepRecord) -> dict[str, list[SweepRow]]:
    """Return the rows of each problem and sharding, by title."""
    groups: dict[str, list[SweepRow]] = {}
    for row in summary.rows:
        sharding = SHARDINGS.get(row.sharding, row.sharding)
        groups.setdefault(f"{row.problem}, {sharding}", []).append(row)
    return groups


def metric_label(row: SweepRow) -> str:
    """Return the name of the row's metric, with its unit."""
    return f"{row.metric}, %" if row.metric == TEST_ACCURACY else row.metric


def _cells(row: SweepRow) -> list[str]:
    is_accuracy = row.metric == TEST_ACCURACY
    score = "diverged"
    if row.score is not None:
        score = f"{100 * row.score:.1f}" if is_accuracy else f"{row.score:#.4g}"
    if row.score_std is not None:
        score += f" ± {100 * row.score_std:4.1f}" if is_accuracy else f" ± {row.score_std:.2g}"

    step_size = "untuned" if row.step_size is None else format_plain(row.step_size)
    step_size += "!" if row.edge else " "

    costs = size(row.bytes), seconds(row.seconds_to_target), size(row.bytes_to_target)
    return [row.name, str(row.workers), step_size, score, *costs]


def _legend(summary: SweepRecord) -> list[str]:
    network = summary.network
    longest = max(row.epochs for row in summary.rows)
    score = "accuracy" if all(row.metric == TEST_ACCURACY for row in summary.rows) else "metric"
    lines = [
        f"{count(summary.epochs, 'epoch')} (up to {longest:.3g} in whole rounds), "
        f"{count(summary.batch, 'sample')} per worker and gradient",
        f"step size  lowest final training loss with seed {summary.seeds[0]}; ! edge of the grid",
        f"{score:10} of the averaged or server model; mean ± standard deviation, "
        f"{count(len(summary.seeds), 'seed')}",
        f"time       simulated: {network.alpha:.3g} s per message, {network.beta:.3g} s per byte, "
        f"gradients {summary.stragglers}",
        "bytes      of all ranks; a dash means that the --target was not reached",
    ]

    if network.ranks_per_host > 1:
        lines.append(f"hosts      of {network.ranks_per_host} ranks, which share a link")
    if (weight := max(row.largest_weight for row in summary.rows)) >= UNEQUAL_WEIGHT:
        lines.append(
            f"shards     unequal: sizes weight the gradients, by up to {weight:.3g}, and models\n"
            "           are averaged equally. The published FedAvg weights the average instead"
        )
    if any(row.sharding == "replicated" for row in summary.rows):
        lines.append("replicated no shards: every worker draws from all samples")
    if any(row.step_size is None for row in summary.rows):
        lines.append("untuned    has its own step size, not --grid; --scales 0.3,1,3 tunes it")
    if any(row.seconds_to_target == 0 for row in summary.rows):
        lines.append("0 s        the untrained model meets the target: change --target or --epochs")
    return lines + [f"left out: {reason}" for reason in summary.left_out]


def _target(row: SweepRow) -> str:
    if row.metric == TEST_ACCURACY:
        return f"accuracy {percent(row.target, 1)}"
    value = "-" if row.target is None else f"{row.target:.4g}"
    return f"{row.metric} {value} or {'higher' if row.higher_is_better else 'lower'}"


def show(console: Console, summary: SweepRecord) -> None:
    """Print one table per problem and sharding, and a legend."""
    for title, rows in rows_by_setting(summary).items():
        metric = metric_label(rows[0]).replace(" ", "\n", 1)
        table = plain_table(*(header.format(metric=metric) for header in HEADERS))
        for row in rows:
            table.add_row(*map(Text, _cells(row)))
        heading = f"\n{title}; target {_target(rows[0])}"
        console.print(Text(heading, "bold"))
        print_table(console, table)

    console.print(Text("\n" + "\n".join(_legend(summary))))


def save(folder: Path, summary: SweepRecord) -> list[str]:
    """Write the summary, and return the names of the files."""
    contents = asdict(summary)
    write(folder / "sweep.json", contents)

    text = StringIO()
    columns = [field.name for field in fields(SweepRow) if field.name not in ("trials", "curve")]
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    for row in contents["rows"]:
        writer.writerow(row | {"problem": csv_text(row["problem"]), "name": csv_text(row["name"])})
    write_text(folder / "sweep.csv", text.getvalue())
    return ["sweep.json", "sweep.csv"]
