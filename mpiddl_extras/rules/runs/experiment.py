"""A whole comparison, as `compare_rules` and the command both set it up, and its description.

With any shards, f is the mean over all rows. A worker's *weight* is the size of its shard over the
mean size. The weighting says where it enters:

    loss     `worker.grad` is that of the worker's mean loss times its weight, plus the penalty.
             `mean` and `sum` treat all workers alike.
    average  `worker.grad` is that of the worker's mean loss, plus the penalty. `mean` and `sum`
             multiply each worker's value by its weight. On unequal shards, `mix` is refused.

Both give the same synchronous SGD. With local steps, a large shard takes larger ones under `loss`.
Under `average` with unequal shards, `worker.sample` also sets the drawn workers' total weight. For
a mean over them, divide their sum by `getattr(worker, "sampled_weight", m)`, as `fedavg` does.

The sharding `dirichlet:ALPHA` divides each class in proportions from a Dirichlet distribution. A
small alpha gives each worker few classes, and very unequal shards. A worker that draws no row takes
one from the largest shard. A regression has no classes, and is refused.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem
from mpiddl.problems.finite_sum import FiniteSum
from mpiddl.problems.penalty import NonconvexPenalty
from mpiddl.problems.sampling import SampledProblem
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.registry import unknown_message
from mpiddl_extras.rules.runs import comparison
from mpiddl_extras.rules.runs.candidates import Candidate
from mpiddl_extras.rules.runs.choices import COST_UNITS, FULL_BATCH, RANKINGS, WEIGHTINGS
from mpiddl_extras.rules.runs.loading import Graphs, make_rule, require_runnable
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting, usual_step_size
from mpiddl_extras.rules.runtime.execution import UserRule

MAX_SHOWN_ENTRIES = 1000  # of an array among the options; a larger one is data


@dataclass(frozen=True)
class Experiment:
    """The rules of a comparison, and what they share. `settings` has one for each rule."""

    candidates: Sequence[Candidate]
    rules: Sequence[UserRule]
    settings: Sequence[Setting]
    runs: int
    graph: str
    compressor: str

    @classmethod
    def of(
        cls,
        candidates: Sequence[Candidate],
        setting: Setting,
        problem_for: Callable[[int], Problem],
        runs: int | None,
        graphs: Graphs,
        compressor: str,
    ) -> Experiment:
        """Return the experiment; `problem_for` divides the problem among another number of workers.

        Raises ConfigurationError if the setting's metric or cost does not apply.
        """
        for name, value, choices in (
            ("cost", setting.cost, COST_UNITS),
            ("rank_by", setting.rank_by, RANKINGS),
            ("weighting", setting.weighting, WEIGHTINGS),
        ):
            if value not in choices:
                raise ConfigurationError(unknown_message(name, str(value), choices))

        by_workers: dict[int | None, Setting] = {None: setting}
        for workers in sorted({candidate.workers for candidate in candidates if candidate.workers}):
            problem = problem_for(workers)
            step_size = usual_step_size(problem)
            by_workers[workers] = replace(setting, problem=problem, step_size=step_size)
        settings = [by_workers[candidate.workers] for candidate in candidates]
        if setting.cost != "steps" and all(own.problem.workers == 1 for own in settings):
            raise ConfigurationError("one worker sends nothing: use more, or the cost steps")

        rules = []
        for candidate, own_setting in zip(candidates, settings, strict=True):
            rule = make_rule(
                name=candidate.name,
                function=candidate.function,
                setting=own_setting,
                graphs=Graphs(candidate.graph) if candidate.graph else graphs,
                compressor=candidate.compressor or compressor,
            )
            rules.append(rule)
        runs = runs or comparison.default_runs(setting)
        return cls(candidates, rules, settings, runs, graphs.default, compressor)

    @property
    def setting(self) -> Setting:
        """The setting with the fewest workers. The others differ only in their number."""
        return min(self.settings, key=lambda setting: setting.problem.workers)

    def require_runnable(self) -> None:
        """Raise ConfigurationError if a rule fails, so that none is tuned in vain."""
        for rule, setting, row in zip(self.rules, self.settings, self.candidates, strict=True):
            require_runnable(rule, setting, row.step_size)

    def target_gap(self, target: float | None) -> float:
        """Return the gap that all rules are to reach, given the user's target if there is one."""
        return comparison.chosen_target(self.setting, self.runs, target)

    def tuned_curves(self, index: int, gap: float, show: Callable[[str], object]) -> Curves:
        """Return the runs of rule number `index` at its best step size, or at a given one."""
        rule = self.rules[index]

        def show_rule(activity: str) -> None:
            show(f"{rule.name}, {index + 1} of {len(self.rules)}: {activity}")

        setting = self.settings[index]
        step_size = self.candidates[index].step_size
        return comparison.tuned_curves(rule, setting, gap, self.runs, show_rule, step_size)

    def description(self) -> dict[str, Any]:
        """Return the whole setting as plain values."""
        setting = self.setting
        problem = setting.problem
        workers = sorted({own.problem.workers for own in self.settings})
        sweeps_workers = bool(self.candidates[0].workers)

        described = {
            "problem": problem.name,
            "parameters": problem.layout.size,
            "workers": workers if sweeps_workers else workers[0],
            "problem_options": plain(_problem_options(problem)),
            "seed": problem.seed,
            "graph": plain(self.graph),
            "compressor": self.compressor,
            "metric": setting.metric,
            "cost": setting.cost,
            "rank_by": setting.rank_by,
            "weighting": setting.weighting,
            "steps": setting.steps,
            "runs": self.runs,
        }
        if data := getattr(problem, "data_description", ""):
            described["data_description"] = data
        return described


def _problem_options(problem: Problem) -> dict[str, object]:
    """Return the options that were given and the defaults, under the names of `compare_rules`."""
    given = dict(getattr(problem, "options", {}))
    options: dict[str, object] = {}

    # The problem itself knows its defaults, so its values replace the given ones.
    if isinstance(problem, SampledProblem):
        sharding = given.pop("sharding", "replicated" if problem._shards.is_replicated else "own")
        if isinstance(sharding, str) and sharding == "disjoint":
            sharding = "sorted" if given.get("sort") else "iid"
        options["sharding"] = sharding
        options["batch"] = problem._batch_size or FULL_BATCH
        for name in ("sort", "batch", "lam", "penalty"):
            given.pop(name, None)
        if "labels" in given:  # the arrays of `from_arrays`
            given.pop("features", None)
            del given["labels"]

    if isinstance(problem, FiniteSum):
        penalty = problem._penalty
        if isinstance(penalty, NonconvexPenalty):
            options |= {"penalty": "nonconvex", "ridge": penalty.alpha}
        else:
            options["ridge"] = penalty.lam

    if isinstance(problem, SyntheticProblem):
        constants = problem.constants
        options = {name: getattr(constants, name) for name in ("L", "mu", "sigma2", "zeta2")}

    # Other entries, such as the hash of a module, are no arguments.
    return options | {name: value for name, value in given.items() if name.isidentifier()}


def plain(value: object) -> Any:
    """Return an option as numbers, text, lists and dicts; another object becomes its name."""
    if isinstance(value, np.ndarray) and value.size > MAX_SHOWN_ENTRIES and value.ndim > 1:
        return f"array {value.shape}"
    if isinstance(value, np.ndarray | np.generic):
        return plain(value.tolist())
    if isinstance(value, Mapping):
        return {str(name): plain(entry) for name, entry in value.items()}
    if isinstance(value, list | tuple | range):
        return [plain(entry) for entry in value]
    if value is None or isinstance(value, str | int | float):
        return value
    return getattr(value, "__name__", type(value).__name__)
