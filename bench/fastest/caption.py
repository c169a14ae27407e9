"""The caption of the table of speed-ups: a title, and then one line for each topic. For rank 0."""

import numpy as np

from bench.fastest.setting import (
    BASELINE,
    COSTLY_MESSAGES,
    LOW_BANDWIDTH,
    METHODS,
    NOTHING_SLOW,
    ONE_WORKER,
    RANKS,
    UNEVEN_WORKERS,
    Setting,
)
from bench.output.numbers import count
from bench.predictions.tables import SHARDING_DESCRIPTIONS


def describe(setting: Setting) -> str:
    """Return what the table compares, and what its clusters are."""
    name = setting.source if isinstance(setting.source, str) else setting.source.name
    title = (
        f"{name} on {RANKS} simulated ranks: speed-up to the loss of synchronous SGD after "
        f"{count(setting.steps, 'step')}"
    )
    lines = [
        title,
        *setting.notices,
        *_variant_strings(setting),
        _training(setting),
        *_clusters(setting.ranks_per_host),
        _step_sizes(setting),
    ]
    return "\n".join(lines)


def _variant_strings(setting: Setting) -> list[str]:
    """Spell out each short name, unless the table has only default rows."""
    if all(method.spec.name in METHODS for method in setting.methods):
        return []

    lines = []
    for method in setting.methods:
        if method.spec != BASELINE.spec and method.title != method.spec.short_text:
            remark = ", or with a step size from the grid" if method.default_step_size else ""
            lines.append(f"{method.title}: {method.spec.short_text}{remark}")
    return lines


def _training(setting: Setting) -> str:
    """Describe the model, the data, and what the titles of the rows leave out."""
    problem = setting.problem(RANKS, seed=0)
    parameters = count(problem.layout.size, "parameter")
    data = f", with {SHARDING_DESCRIPTIONS[setting.sharding]}" if setting.sharding else ""
    sentences = [f"The workers train {parameters} in {np.dtype(problem.dtype).name}{data}."]
    if setting.batch:
        sentences.append(f"A gradient uses {count(setting.batch, 'sample')}.")

    specs = [method.spec for method in setting.methods]
    if compressed := [spec for spec in specs if spec.compressed]:
        has_feedback = all(" ef+" in spec.text for spec in compressed)
        feedback = "uses error feedback, and " if has_feedback else ""
        sentences.append(f"Compression {feedback}is assumed to take no time.")
    if servers := sorted({spec.parsed.architecture.servers for spec in specs} - {0}):
        sentences.append(f"Dedicated servers take {' or '.join(map(str, servers))} of the ranks.")
    return " ".join(sentences)


def _clusters(ranks_per_host: int) -> list[str]:
    """Describe the columns. Only ratios of times matter, so any unit can serve as an example."""
    lines = [
        "There are four clusters. If computing a gradient takes 1 s, they are:",
        f"  {NOTHING_SLOW.name}: starting a message takes {NOTHING_SLOW.message_time:g} s, and "
        f"sending a whole model {NOTHING_SLOW.model_time:g} s",
        f"  {UNEVEN_WORKERS.name}: the same, but each gradient takes a random time (log-normal, "
        f"sigma {UNEVEN_WORKERS.sigma:g})",
        f"  {LOW_BANDWIDTH.name}: sending a whole model takes {LOW_BANDWIDTH.model_time:g} s",
        f"  {COSTLY_MESSAGES.name}: starting a message takes {COSTLY_MESSAGES.message_time:g} s",
    ]
    if ranks_per_host > 1:
        lines.append(
            f"All rows run on {count(RANKS // ranks_per_host, 'host')} of {ranks_per_host} ranks, "
            "the size of the largest group. The ranks of a host share one link, and messages "
            "between them take no time."
        )
    return lines


def _step_sizes(setting: Setting) -> str:
    """Describe how the step size of each row was chosen."""
    if len(setting.grid) == 1:
        sentences = ["The rows share one step size (lr)."]
    else:
        grid = ", ".join(f"{step_size:g}" for step_size in setting.grid)
        chosen_for = "each row" if setting.tunes_each_row else "synchronous SGD"
        sentences = [f"The step size (lr) is the best for {chosen_for} among {grid}."]

    if fixed := [f"'{method.title}'" for method in setting.methods if method.keeps_step_size]:
        sentences.append(f"These rows keep their own instead: {', '.join(fixed)}.")
    if ONE_WORKER in setting.methods:
        sentences.append(f"'{ONE_WORKER.title}' is tuned separately.")
    return " ".join(sentences)
