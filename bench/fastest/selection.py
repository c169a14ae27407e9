"""The setting that `--only fastest` asks for. For rank 0.

If no step size lowers the loss of a user's problem with all eight seeds, the first three are tried.
With --grid, a recipe tries those step sizes beside its default, unless its `rate` is given.
"""

import warnings
from dataclasses import replace
from math import isclose

import numpy as np

from bench.compare.sweep.recipes import RecipeSpec, with_recipe
from bench.fastest.runs import first_round_bytes, round_time
from bench.fastest.setting import (
    BASELINE,
    METHODS,
    NOTHING_SLOW,
    ONE_WORKER,
    PROBLEM,
    RANKS,
    SHARDING,
    Method,
    Setting,
    Trial,
    default_setting,
)
from bench.harness.variants import AUTO_TOPK, step_size_grid
from bench.inputs.dataset import Dataset
from bench.options.questions import PART_OPTIONS, QuestionOptions
from bench.output.numbers import count
from mpiddl.architecture.allreduce import group_size
from mpiddl.architecture.shared import Shared
from mpiddl.errors import ConfigurationError

LOSS_ROUNDING = 1e-5  # relative; a loss in float32 may sum its terms in another order
POOR_COMPRESSION = 0.75  # of the dense bytes; well above the half that fp16 leaves of float32


def select_setting(options: QuestionOptions, source: str | Dataset) -> Setting:
    """Return the setting for `source`; raise ConfigurationError if a requested row cannot run."""
    setting = default_setting(options.quick)
    setting = replace(setting, source=source, steps=options.steps or setting.steps)
    setting = _with_data_options(setting, options.sharding)
    if options.grid:
        setting = replace(setting, grid=options.grid, tunes_each_row=True)
    elif source != PROBLEM:
        setting = replace(setting, grid=step_size_grid(setting.problem(RANKS, options.seed)))

    if options.speedup_seeds:
        setting = replace(setting, seeds=options.speedup_seeds)
    elif source != PROBLEM:  # on other problems, three seeds often do not separate the rows
        setting = replace(setting, seeds=options.seeds, fallback_seeds=setting.seeds)

    requested = _requested_methods(options)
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

    # Each size divides `RANKS`, a power of two, so smaller groups also lie within these hosts.
    largest_group = max(group_size(method.spec.parsed.architecture) for method in methods)
    setting = replace(setting, methods=tuple(methods), ranks_per_host=largest_group)

    if source != PROBLEM:
        notices += _compression_notices(setting, options.seed)
    for flag, (field, parts) in PART_OPTIONS.items():
        if "fastest" not in parts and getattr(options, field) != getattr(QuestionOptions, field):
            notices.append(f"{flag} does not apply to this table.")
    return replace(setting, notices=tuple(notices))


def _requested_methods(options: QuestionOptions) -> list[Method]:
    """Return a row for each --variant. A recipe keeps the name that was typed."""
    methods = []
    for spec in options.variant_specs:
        texts = [text for text, parsed in options.typed_variants.items() if parsed == spec]
        for text in texts or [spec.text]:
            recipe = with_recipe(spec, text)
            if isinstance(recipe, RecipeSpec):
                default = recipe.default_step_size if options.grid else None
                methods.append(Method(recipe.name, recipe, default_step_size=default))
            else:
                methods.append(METHODS.get(spec.name, Method(spec.name, spec)))
    return methods


def _compression_notices(setting: Setting, seed: int) -> list[str]:
    """Return a notice of the compressed rows that save few bytes or none, if there are any."""
    dense_bytes = first_round_bytes(Trial(BASELINE, seed, setting=setting))
    shares = []
    for method in setting.methods:
        # Most bytes of a grouped row are dense by design, and stay within a host.
        if method.spec.compressed and group_size(method.spec.parsed.architecture) == 1:
            with warnings.catch_warnings(action="ignore"):  # training gives these again
                share = first_round_bytes(Trial(method, seed, setting=setting)) / dense_bytes
            if share > POOR_COMPRESSION:
                shares.append(f"'{method.title}' sends {share:.0%}")

    if not shares:
        return []
    parameters = count(setting.problem(RANKS, seed).layout.size, "parameter")
    return [
        f"Of the bytes of synchronous SGD in the first round, {', '.join(shares)}. This model of "
        f"{parameters} may be too small to compress in that way. Other possible causes are a dense "
        "warm-up, or that every rank receives every message."
    ]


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
            f"{spec.name} needs all ranks on one host, but this table has a network: use allreduce"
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
