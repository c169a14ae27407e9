"""The setting that `--only fastest` asks for, and the caption of a setting. For rank 0."""

import warnings
from dataclasses import replace
from math import isclose

import numpy as np

from bench.commands.run.curves.terminal import SHARDING_DESCRIPTIONS
from bench.commands.run.fastest.runs import round_time
from bench.commands.run.fastest.setting import (
    BASELINE,
    COSTLY_MESSAGES,
    LOW_BANDWIDTH,
    METHODS,
    NOTHING_SLOW,
    ONE_WORKER,
    PROBLEM,
    RANKS,
    SHARDING,
    UNEVEN_WORKERS,
    Method,
    Setting,
    Trial,
    default_setting,
)
from bench.harness.variants import AUTO_TOPK, group_notices, step_size_grid
from bench.inputs.dataset import Dataset
from bench.options import Options
from bench.output.numbers import count
from mpiddl.architecture.shared import Shared
from mpiddl.errors import ConfigurationError

LOSS_ROUNDING = 1e-5  # relative; a loss in float32 may sum its terms in another order


def select_setting(options: Options, source: str | Dataset) -> Setting:
    """Return the setting for `source`; raise ConfigurationError if a requested row cannot run."""
    setting = default_setting(options.quick)
    setting = replace(setting, source=source, steps=options.steps or setting.steps)
    setting = _with_data_options(setting, options.sharding)
    if options.grid:
        setting = replace(setting, grid=options.grid, tunes_each_row=True)
    elif source != PROBLEM:
        setting = replace(setting, grid=step_size_grid(setting.problem(RANKS, options.seed)))

    requested = [METHODS.get(spec.name, Method(spec.name, spec)) for spec in options.variant_specs]
    candidates = (BASELINE, *requested, ONE_WORKER) if requested else setting.methods
    notices = [] if isinstance(source, str) else [source.description, *source.notices]
    methods = []
    for method in dict.fromkeys(candidates):
        try:
            _require_comparable(Trial(method, options.seed, setting=setting))
            methods.append(method)
        except ConfigurationError as error:
            if method in (BASELINE, *requested):
                raise
            notices.append(f"left out: {method.title}: {error}")

    notices += group_notices(method.spec for method in methods)
    return replace(setting, methods=tuple(methods), notices=tuple(notices))


def _with_data_options(setting: Setting, sharding: str | None) -> Setting:
    """Return the setting with a sharding and a batch size, as far as its problem has these."""
    plain = replace(setting, sharding=None, batch=None)
    plain.problem(RANKS, seed=0)

    for batch in (setting.batch, None):
        candidate = replace(setting, sharding=sharding or SHARDING, batch=batch)
        try:
            candidate.problem(RANKS, seed=0)
        except ConfigurationError as error:
            reason = str(error)
        else:
            return candidate
    if sharding is not None:
        raise ConfigurationError(f"{reason}; leave out --sharding")
    return plain


def _require_comparable(trial: Trial) -> None:
    """Raise ConfigurationError unless the trial can run, and minimizes the baseline's loss."""
    spec = trial.method.spec
    if AUTO_TOPK in spec.text:
        raise ConfigurationError(
            f"{AUTO_TOPK} would be another method on each cluster: use a number, such as topk:0.01"
        )
    if spec.parsed.architecture.servers >= RANKS:
        raise ConfigurationError(
            f"{spec.name} leaves no worker among the {RANKS} simulated ranks: use fewer servers"
        )
    if isinstance(spec.parsed.architecture, Shared):
        raise ConfigurationError(
            f"{spec.name} needs all ranks on one host, but each has its own here: use allreduce"
        )
    run = trial.run_on(NOTHING_SLOW)
    run.check(run.ranks)
    if trial.method.spec.name not in METHODS:  # some variants are refused only once they run
        with warnings.catch_warnings(action="ignore"):  # training gives these again
            round_time(trial, NOTHING_SLOW, rounds=1)

    # At the start, which is often zero, different data may well have the same loss.
    baseline = trial.setting.problem(RANKS, trial.seed)
    point = baseline.start() + np.linspace(0, 1, baseline.layout.size, dtype=baseline.dtype)
    if not isclose(run.problem.loss(point), baseline.loss(point), rel_tol=LOSS_ROUNDING):
        raise ConfigurationError(
            f"the loss of {baseline.name} depends on the number of workers: only variants with "
            f"{RANKS} workers and no dedicated servers can be compared"
        )


def describe(setting: Setting) -> str:
    """Return what the table compares, and what its clusters are."""
    name = setting.source if isinstance(setting.source, str) else setting.source.name
    title = (
        f"{name} on {RANKS} simulated ranks: speed-up to the loss of synchronous SGD after "
        f"{count(setting.steps, 'step')}"
    )

    facts = [np.dtype(setting.problem(RANKS, seed=0).dtype).name]
    if setting.sharding:
        facts.append(SHARDING_DESCRIPTIONS[setting.sharding])
    if setting.batch:
        facts.append(f"batch {setting.batch}")

    specs = [method.spec for method in setting.methods]
    compressed = [spec for spec in specs if spec.compressed]
    if compressed and all(" ef+" in spec.text for spec in compressed):
        facts.append("compression with error feedback")
    if servers := sorted({spec.parsed.architecture.servers for spec in specs} - {0}):
        facts.append(f"dedicated servers: {' or '.join(map(str, servers))}")

    conditions = (
        f"{', '.join(facts).capitalize()}. "
        f"Sending takes {NOTHING_SLOW.message_time:g} of a gradient's time per message "
        f"({COSTLY_MESSAGES.name}: {COSTLY_MESSAGES.message_time:g}), plus "
        f"{NOTHING_SLOW.model_time:g} per model "
        f"({LOW_BANDWIDTH.name}: {LOW_BANDWIDTH.model_time:g}). "
        f"Uneven workers have log-normal times, with sigma {UNEVEN_WORKERS.sigma:g}. "
        "Encoding is free."
    )
    if len(setting.grid) > 1:
        grid = ", ".join(f"{step_size:g}" for step_size in setting.grid)
        chosen_for = "each row" if setting.tunes_each_row else "synchronous SGD"
        conditions += f" The step size is the best for {chosen_for} among {grid}."

    # The facts above describe the default rows. Beside others, each short name is spelled out.
    meanings = []
    if any(spec.name not in METHODS for spec in specs):
        for method in setting.methods:
            if method.spec != BASELINE.spec and method.title != method.spec.short_text:
                meanings.append(f"{method.title}: {method.spec.short_text}")
    return "\n".join([title, *setting.notices, *meanings, conditions])
