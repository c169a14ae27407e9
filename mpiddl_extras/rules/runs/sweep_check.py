"""Refuse a swept option that a rule never uses, since its rows would differ only in their names.

The rule runs with a value that raises an error when it is used. If it still ends at the same
models, the option is unused. That is only a warning if the option has one value, or if another rule
uses it, as in an ablation. A rule that names its own graph or compressor is always refused, since
its row would name one that it does not use.
"""

import warnings
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import NoReturn

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import escaped
from mpiddl_extras.rules.runs.candidates import options_of
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.loading import Graphs
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.training import MAX_ROUNDS_PER_STEP
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly

UNKNOWN_NAME = "?"  # of a compressor or a graph
REMEDIES = {
    "compressor": "It applies to calls of worker.compress that name none",
    "graph": "It applies to calls of worker.mix that name none",
}


class _Unusable:
    """Supports no arithmetic, and not even what any other object does."""

    def _refuse(self, *_: object) -> NoReturn:
        raise RuntimeError("the option is used")

    __bool__ = __eq__ = __repr__ = _refuse


@np.errstate(all="ignore")
def require_used_sweep(experiment: Experiment, target: float) -> None:
    """Warn or raise ConfigurationError if no reported run would use one of the swept options."""
    rows_by_option: dict[tuple[str, str], list[int]] = {}
    for index, candidate in enumerate(experiment.candidates):
        for option in candidate.swept:
            if option in REMEDIES or option in options_of(candidate.function):
                rows_by_option.setdefault((candidate.family, option), []).append(index)

    used_options: set[str] = set()
    unused = []
    for (family, option), rows in rows_by_option.items():
        if any(_uses(experiment, row, option, target) for row in rows):
            used_options.add(option)
        else:
            unused.append((family, option, rows))

    steps = experiment.setting.steps
    for family, option, rows in unused:
        candidates = [experiment.candidates[row] for row in rows]
        if option in options_of(candidates[0].function):
            values = {repr(options_of(candidate.function)[option]) for candidate in candidates}
            remedy = "Allow more steps if it needs it later, or write RULE.OPTION for another rule"
            is_misnamed = False
        else:
            values = {getattr(candidate, option) for candidate in candidates}
            remedy = REMEDIES[option]
            is_misnamed = _has_any(experiment, rows[0], option)

        cause = f"{escaped(family)} never uses the swept {option} in {steps:,} steps"
        repeats_rows = len(values) > 1
        if is_misnamed or (repeats_rows and option not in used_options):
            raise ConfigurationError(f"{cause}: leave it out of the sweep. {remedy}")
        if repeats_rows or option not in used_options:
            warnings.warn(f"{cause}, so its rows do not depend on it. {remedy}", stacklevel=1)


def _has_any(experiment: Experiment, row: int, option: str) -> bool:
    """Return whether a run of a row has any "graph", or any "compressor"."""
    setting = experiment.settings[row]
    rounds = run_directly(experiment.rules[row], setting.workload, setting.step_size)
    for result in islice(rounds, MAX_ROUNDS_PER_STEP * setting.steps):
        if result.gradients >= setting.steps:
            break
    return any(log.mixed_entries if option == "graph" else log.compressors for log in result.logs)


def _uses(experiment: Experiment, row: int, option: str, target: float) -> bool:
    rule = experiment.rules[row]
    setting = experiment.settings[row]
    if option in options_of(rule.function):
        values = _Unusable(), None, True, False  # no object notices a test such as `is None`
        functions = [partial(rule.function, **{option: value}) for value in values]
        probes = [replace(rule, function=function) for function in functions]
    elif option == "graph":
        probes = [replace(rule, graph=Graphs(UNKNOWN_NAME))]
    else:
        probes = [replace(rule, default_compressor=UNKNOWN_NAME)]

    def final_models(of_rule: UserRule, step_size: float, run: int) -> bytes:
        for number, end in enumerate(PairedRuns(of_rule, setting).direct(step_size, run), 1):
            if max(end.gradients[0], number / MAX_ROUNDS_PER_STEP) >= setting.steps:
                break
        return bytes(end.models.tobytes())

    def differs(probe: UserRule, step_size: float, run: int) -> bool:
        try:
            return final_models(probe, step_size, run) != final_models(rule, step_size, run)
        except ConfigurationError:
            return True

    # Most options are used at once. Others depend on a rare coin, or on how far a run gets.
    if any(differs(probe, setting.step_size, 0) for probe in probes):
        return True
    step_size = experiment.candidates[row].step_size
    step_size = step_size or experiment.tuned_curves(row, target, str).step_size
    reported_runs = range(experiment.runs, 2 * experiment.runs)
    return any(differs(probes[0], step_size, run) for run in reported_runs)
