"""Save the rules that have ended, so that an interrupted command loses only the running ones.

The files have names of their own. They never replace a complete result, nor pass for one.

Under mpirun, a rule is saved only once those that run beside it have finished too.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from time import monotonic

from bench.output.files import write, write_text
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import escaped
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.ranking import rank
from mpiddl_extras.rules.runs.scoring import Curves
lazy from mpiddl_extras.rules.runs.result import RuleAnalysis

COMPARISON_JSON = "comparison.incomplete.json"
COMPARISON_CSV = "comparison.incomplete.csv"
RULES_JSON = "rules.incomplete.json"
# Ranking takes quadratic time, so the later rows of a long sweep are saved only at intervals.
ALWAYS_SAVED_ROWS = 50
SAVE_INTERVAL = 60.0  # seconds


def collect[T](results: Iterable[T], save: Callable[[list[T]], Path]) -> list[T]:
    """Return all `results`, and `save` those so far as they arrive and if the rest fails."""
    finished: list[T] = []
    saved_at = monotonic()
    try:
        for result in results:
            finished.append(result)
            if len(finished) <= ALWAYS_SAVED_ROWS or monotonic() > saved_at + SAVE_INTERVAL:
                with suppress(OSError):  # the last save reports it, after the table is printed
                    save(finished)
                saved_at = monotonic()
    except KeyboardInterrupt, ConfigurationError:
        if finished:
            with suppress(OSError):  # a full disk must not hide why the command ended
                print(escaped(f"the finished rules are in {save(finished)}"), file=sys.stderr)
        raise
    return finished


def save_comparison(
    out: Path, experiment: Experiment, target: float, curves: Sequence[Curves]
) -> Path:
    """Write the comparison of the first rules, whose `curves` are given."""
    count = len(curves)
    finished = replace(
        experiment,
        candidates=experiment.candidates[:count],
        rules=experiment.rules[:count],
        settings=experiment.settings[:count],
    )
    result = rank(finished, curves, target)
    result.verdict = f"INCOMPLETE: {count} of {len(experiment.rules)} rules.\n{result.verdict}"

    missing = [rule.name for rule in experiment.rules[count:]]
    write(out / COMPARISON_JSON, result.as_dict() | {"incomplete": True, "missing": missing})
    write_text(out / COMPARISON_CSV, result.as_csv())
    return out / COMPARISON_JSON


def save_analyses(out: Path, analyses: Iterable[RuleAnalysis]) -> Path:
    """Write the first entries of rules.json."""
    write(out / RULES_JSON, [analysis.as_dict() for analysis in analyses])
    return out / RULES_JSON
