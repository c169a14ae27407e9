"""The tables of a sweep, in the terminal and as sweep.json and sweep.csv."""

import csv
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, fields
from io import StringIO
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.compare.sweep.options import SHARDINGS
from bench.output.files import write, write_text
from bench.output.numbers import count, format_plain, percent, seconds, size
from bench.output.schema import TEST_ACCURACY, SweepRecord, SweepRow
from bench.output.tables import plain_table, print_table
from mpiddl.system.inputs.errors import csv_text

HEADERS = (
    "\nvariant",
    "\nworkers",
    "step \nsize ",  # the spaces stand above the mark "!"
    "{metric}",
    "bytes\nsent",
    "time to\ntarget",
    "bytes to\ntarget",
)
TRIAL_COLUMNS = "problem sharding name workers seed step_size loss score metric".split()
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


def _score(row: SweepRow, score: float | None) -> str:
    if score is None:
        return "diverged"
    return f"{100 * score:.1f}" if row.metric == TEST_ACCURACY else f"{score:#.4g}"


def _cost(row: SweepRow, text: str, mean: float | None, deviation: float | None) -> str:
    if row.cost_is_unknown:
        return "?"
    return f"{text} ± {100 * deviation / mean:2.0f} %" if mean and deviation is not None else text


def _cells(row: SweepRow) -> list[str]:
    score = _score(row, row.score)
    if row.score_std is not None:
        is_accuracy = row.metric == TEST_ACCURACY
        score += f" ± {100 * row.score_std:4.1f}" if is_accuracy else f" ± {row.score_std:.2g}"

    step_size = "untuned" if row.step_size is None else format_plain(row.step_size)
    step_size += "!" if row.edge else " "

    time, sent = row.seconds_to_target, row.bytes_to_target
    costs = (
        _cost(row, seconds(time), time, row.seconds_to_target_std),
        _cost(row, size(sent), sent, row.bytes_to_target_std),
    )
    return [row.name, str(row.workers), step_size, score, size(row.bytes), *costs]


def _step_size_tables(rows: Sequence[SweepRow]) -> Iterator[Table]:
    """Yield the first seed's score of each method at each step size: one table for each grid."""
    tables: dict[tuple[float | None, ...], Table] = {}
    for row in rows:
        grid = tuple(trial.step_size for trial in row.trials)
        if len(grid) == 1:
            continue
        if grid not in tables:
            tables[grid] = plain_table("variant", "workers", *(f"{format_plain(x)} " for x in grid))
        scores = (
            _score(row, trial.score) + ("*" if trial.step_size == row.step_size else " ")
            for trial in row.trials
        )
        tables[grid].add_row(*map(Text, (row.name, str(row.workers), *scores)))
    yield from tables.values()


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
        "bytes      of all ranks",
        "to target  in whole rounds, located to an eighth; a dash if a seed misses the --target",
    ]

    if len(summary.seeds) == 1:
        lines.append("1 seed     so a difference may be chance: more --seeds show the spread")
    if any(row.cost_is_unknown for row in summary.rows):
        lines.append("?          an earlier version saved too few points: a new --out measures it")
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

        for table in _step_size_tables(rows):
            subject = f"{metric_label(rows[0])} at each step size"
            console.print(Text(f"\n{subject}; seed {summary.seeds[0]} alone, * selected"))
            print_table(console, table)

    console.print(Text("\n" + "\n".join(_legend(summary))))


def save(folder: Path, summary: SweepRecord) -> list[str]:
    """Write the summary, and return the names of the files."""
    contents = asdict(summary)
    for key in "run", "stages", "peak_mb":  # only a run of the questions has these
        del contents["machine"][key]
    write(folder / "sweep.json", contents)

    rows = contents["rows"]
    columns = [field.name for field in fields(SweepRow) if field.name not in ("trials", "curve")]
    _write_csv(folder / "sweep.csv", columns, rows)

    trials = (row | trial | {"seed": summary.seeds[0]} for row in rows for trial in row["trials"])
    _write_csv(folder / "step-sizes.csv", TRIAL_COLUMNS, trials)
    return ["sweep.json", "sweep.csv", "step-sizes.csv"]


def _write_csv(path: Path, columns: Sequence[str], rows: Iterable[Mapping[str, Any]]) -> None:
    text = StringIO()
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    for row in rows:
        writer.writerow({**row, "problem": csv_text(row["problem"]), "name": csv_text(row["name"])})
    write_text(path, text.getvalue())
