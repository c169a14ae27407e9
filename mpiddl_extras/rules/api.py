"""`mpiddl.analyse_rule`, `compare_rules` and `compare_curves`: commands as calls, without MPI."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import cast

from bench.harness.sweep import round_up
from bench.harness.variants import parse_spec, resolve_auto_density
from bench.options.arguments import (
    Data,
    DataFormat,
    checked_count,
    data_source,
    given_step_size,
    require_one_step_size,
)
from bench.options.values import MAX_SEEDS, MAX_STEPS
from bench.output.status import Status
from bench.perfmodel.cluster import named_network
from bench.predictions import tables
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem
from mpiddl.problems.attributes import NEEDED_TO_TRAIN, require_attributes
from mpiddl.stragglers import parse as parse_stragglers
from mpiddl.system.validation import (
    MAX_SIMULATED_RANKS,
    require_integer,
    require_number,
)
from mpiddl.variant import Variant
from mpiddl_extras.rules.runs.budget import Budget
from mpiddl_extras.rules.runs.candidates import candidates, function_of, name_of, swept_workers
from mpiddl_extras.rules.runs.choices import FULL_BATCH, MAX_BATCH, MIN_RUNS
from mpiddl_extras.rules.runs.curves import CurveComparison, compare
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.loading import Graphs, bsp_rule, make_rule, require_valid
from mpiddl_extras.rules.runs.named import (
    NamedRule,
    named_rule_on,
    names_variant,
    require_own_parts,
    shipped_name,
)
from mpiddl_extras.rules.runs.ranking import RuleComparison, rank
from mpiddl_extras.rules.runs.result import RuleAnalysis, analyse
from mpiddl_extras.rules.runs.setting import (
    STEPS,
    Setting,
    Shards,
    chosen_options,
    default_workers,
    usual_step_size,
)
from mpiddl_extras.rules.runs.sweep_check import require_used_sweep
from mpiddl_extras.rules.runs.training import train
from mpiddl_extras.rules.runtime.isolation import RuleFunction


def analyse_rule(
    rule: RuleFunction | str,
    problem: Data | Problem = "breast_cancer",
    *,
    workers: int | None = None,
    step_size: float | None = None,
    lr: float | None = None,
    steps: int | None = None,
    sharding: str | Shards | None = None,
    batch: int | str | None = None,
    ridge: float | None = None,
    penalty: str | None = None,
    seed: int | None = None,
    graph: str = "ring,gamma=0.5",
    compressor: str = "topk:0.25",
    loss: str | None = None,
    label: str | None = None,
    missing: str | None = None,
    ignore_column: Sequence[str] = (),
    features: str | None = None,
    budget: float | None = None,
) -> RuleAnalysis:
    """Run and analyse an algorithm that is written as one round, as `bench rule` does.

    >>> def sgd(worker, state, lr):
    ...     state.x -= lr * worker.mean(worker.grad(state.x))
    >>> result = mpiddl.analyse_rule(sgd, workers=2, steps=16)
    >>> result.curve["loss"][[0, -1]].round(2)
    array([0.69, 0.14])
    >>> result.formulas.noise_floor
    lr*sigma**2/(4*n)

    The result has `rule`, `workers`, `step_size`, `verdict`, `failed`, `bytes_per_round`,
    `mpi_error`, `curve_error` and `curve_confirmed`. `max_step_size`, `bias`, `noise_floor` and
    `speedup` hold the prediction, else the measurement, else NaN; `properties` has `predicted`,
    `measured` and `confirmed` under each of these names. `formulas` has SymPy expressions, such as
    `formulas.noise_floor`. `not_predicted` is why the curve is only measured, or empty.
    `constants` has the data's h, sigma, zeta, c and x_star, by eigenvector of the Hessian.
    `formulas.latex` has the formulas as LaTeX. `formulas.rate` is the decay per round, and
    `formulas.rate_per_gradient` suits any period.

    Its `curve` is a dict of arrays: round, step, bytes, loss and accuracy of one run, whose final
    model is `x`. On a linear model or a quadratic it also has f - f*: gap in that run, and
    measured_gap and predicted_gap in the mean. Except on a linear model with sampled batches,
    `baseline` is the curve of BSP. `plot()` returns a Matplotlib figure, and `as_dict()` the entry
    of rules.json.

    Parameters
    ----------
    rule : callable or str
        A function `rule(worker, state, lr)`, or the name of one in `mpiddl.rules`.
        `functools.partial` sets its options, and so does a name such as "fedavg:fraction=0.25". A
        recipe or a variant string, such as "recipe:fedavg" or "local:8 / gossip:ring", brings its
        own graph and compressor, and any step size in it.
    problem : str, path, tuple or Problem
        The name of a problem, a data file, the arrays (features, labels), or a problem such as a
        `TorchProblem`, which has its own workers and sharding.
    workers : int
        The number of simulated workers; by default 4.
    step_size, lr : float
        Two names for the step size; by default about 1 / L.
    steps : int
        Gradients per worker on the curve; by default 128.
    sharding : str or list
        "sorted" by label (the default), "iid", "replicated", "dirichlet:ALPHA", or the row numbers
        of each worker.
    batch : int or "full"
        Rows per gradient; for a linear model by default 4. "full" gives exact gradients.
    ridge : float
        The weight of the penalty; by default the problem's own, which is 0.01 for a file.
    penalty : str
        "ridge" for ridge / 2 |x|^2, or "nonconvex" for ridge sum x_j^2 / (1 + x_j^2), where `ridge`
        is 0.1 by default.
    seed : int
        Of the shards, batches, coins and compressors; by default 0.
    graph, compressor : str
        For calls of `worker.mix` and `worker.compress` that name none.
    loss : str
        For a file or arrays: "logistic" (the default), "least_squares" or "softmax".
    features : str
        For a file or arrays: "standardised" (the default), or "raw" to keep them as they are.
    label, missing, ignore_column
        For a file, as the command's options of these names.
    budget : float
        CPU seconds; by default 9 per worker, and at least 36. The result's `not_measured` names
        what did not fit.

    Raises
    ------
    ConfigurationError
        If an argument is invalid, the rule raises, or its workers reach different collectives.
    """
    step_size = given_step_size(step_size, lr)
    steps = checked_count("steps", steps, STEPS, MAX_STEPS)

    data = DataFormat(loss, label, missing, ignore_column, features)
    instance = _problems(problem, data, sharding, batch, ridge, penalty, seed)(workers)
    name = rule if isinstance(rule, str) else name_of(rule)
    notes: tuple[str, ...] = ()
    if isinstance(rule, str):
        named = named_rule_on(instance, rule, graph, compressor)
        require_own_parts([named], graph, compressor)
        rule = named.function
        notes = named.notes_at(step_size)
        step_size = step_size or named.step_size
    if description := getattr(instance, "data_description", ""):
        notes = (*notes, description)

    setting = Setting(instance, step_size or usual_step_size(instance), steps, seed=seed or 0)
    user_rule = make_rule(name, function_of(rule), setting, Graphs(graph), compressor)

    seconds = None if budget is None else require_number("budget", budget, strict=True)
    with Status(user_rule.name) as status:
        allowed = Budget(instance.workers, seconds, status)
        require_valid(user_rule, setting)
        baseline = None if setting.task else train(bsp_rule(setting), setting)
        return replace(analyse(user_rule, setting, None, baseline, allowed), notes=notes)


def compare_rules(
    rules: Sequence[RuleFunction | str] | Mapping[str, RuleFunction | str],
    problem: Data | Problem = "breast_cancer",
    *,
    sweep: Mapping[str, Collection[object]] | None = None,
    metric: str = "gap",
    target: float | None = None,
    cost: str = "steps",
    rank_by: str = "target",
    weighting: str = "loss",
    steps: int | None = None,
    runs: int | None = None,
    workers: int | None = None,
    sharding: str | Shards | None = None,
    batch: int | str | None = None,
    ridge: float | None = None,
    penalty: str | None = None,
    seed: int | None = None,
    graph: str = "ring,gamma=0.5",
    compressor: str = "topk:0.25",
    loss: str | None = None,
    label: str | None = None,
    missing: str | None = None,
    ignore_column: Sequence[str] = (),
    features: str | None = None,
) -> RuleComparison:
    """Compare rules, each at its best step size, as `bench rule FILE --against` does.

    >>> comparison = mpiddl.compare_rules(["sgd", "local_sgd"], cost="rounds", steps=32, runs=4)
    >>> for row in comparison.rows:
    ...     print(row["rule"], round(row["rounds_to_target"]))
    sgd 3
    local_sgd 1

    The result's `rows` has a dict for each rule, with `rule`, `step_size`, `options`, `workers`,
    `runs`, and the metric at the end as `final_gap`. The costs are `steps_to_target`,
    `rounds_to_target`, `upload_to_target` and `bytes_to_target`; a target that is not reached costs
    infinity. Each has a 95 % interval, such as `steps_interval`, and the rules that tie, such as
    `steps_ties`. A row that gossips on another graph than the setting's has `graph`.

    `curves` has arrays by rule: step, rounds, upload, bytes, the metric as gap, and
    its band from low to high. There are also `verdict`, `target` and `setting`. `plot()` returns a
    Matplotlib figure, and `plot("upload")` one with that axis alone. `as_dict()` and `as_csv()`
    return what comparison.json and comparison.csv hold.

    Parameters
    ----------
    rules : list or dict
        Functions `rule(worker, state, lr)` and names as in `analyse_rule`, such as "local_sgd" or
        "slowmo:period=8". The keys of a dict name the rows.
    problem, workers, sharding, batch, ridge, penalty, seed, graph, compressor
        As in `analyse_rule`.
    loss, features, label, missing, ignore_column
        For a file or arrays, as in `analyse_rule`.
    sweep : dict
        The values of options, as in {"period": [1, 4, 16]}, for all rules that have them.
        "workers" sweeps the number of workers. "lr" gives step sizes in place of the search.
        A key such as "sgd.lr" or "local_sgd.period" is for one rule, and may also name its
        "compressor" or "graph". Several values of an unused option are refused.
    metric : str
        "gap" for f - f*, or the loss if f* is unknown; "gradient" for |grad f|^2; "distance" for
        |x - x*|^2; or "accuracy", on held-out data if the problem has any.
    target : float
        The value of the metric to reach. By default 1 % of the initial error or, if that is higher,
        what tuned SGD reaches in a quarter of the steps.
    cost : str
        What the step sizes are tuned for and the rules ranked by: "steps", "rounds" of
        communication, one worker's "upload", or the "bytes" of all workers.
    rank_by : str
        "target" tunes and ranks by that cost. "final" does so by the metric after `steps`, which
        suits networks. Rows then also have `final_interval` and `final_ties`, and the default
        target is the worst result of a rule that trains.
    weighting : str
        Where a shard's size enters. With "loss", it scales the worker's loss. With "average", as
        in FedAvg, a worker has its own mean loss, and `worker.mean` and `sum` weigh by rows.
    steps : int
        Gradients per worker in a run; by default 128.
    runs : int
        The number of reported runs of each rule; by default 16, and on a network 8.

    Raises
    ------
    ConfigurationError
        If an argument is invalid, a rule raises, or its workers reach different collectives.
    """
    if isinstance(rules, str) or not isinstance(rules, Collection) or not rules:
        raise ConfigurationError(f'expected a list of rules, as in [mine, "sgd"]; got {rules!r}')
    named = rules.items() if isinstance(rules, Mapping) else [(None, rule) for rule in rules]
    sweep = _sweep(sweep or {})

    steps = checked_count("steps", steps, STEPS, MAX_STEPS)
    if runs is not None:
        runs = checked_count("runs", runs, 0, MAX_SEEDS, MIN_RUNS)
    if target is not None:
        target = require_number("target", target, strict=True)

    data = DataFormat(loss, label, missing, ignore_column, features)
    problem_for = _problems(problem, data, sharding, batch, ridge, penalty, seed)

    def resolved(name: str) -> NamedRule:
        if not names_variant(name):
            return shipped_name(name, graph, compressor)
        counts = swept_workers(sweep)
        return named_rule_on(
            problem_for(counts[0] if counts else workers), name, graph, compressor, counts
        )

    entries = [(key, resolved(rule) if isinstance(rule, str) else rule) for key, rule in named]
    require_own_parts([rule for _, rule in entries], graph, compressor)
    rows = candidates(entries, sweep)
    if workers is not None and rows[0].workers:
        raise ConfigurationError("the sweep sets the number of workers: leave out workers")

    instance = problem_for(rows[0].workers or workers)
    step_size = usual_step_size(instance)
    setting = Setting(
        instance,
        step_size,
        steps,
        metric=metric,
        cost=cost,
        seed=seed or 0,
        rank_by=rank_by,
        weighting=weighting,
    )
    experiment = Experiment.of(rows, setting, problem_for, runs, Graphs(graph), compressor)
    experiment.require_runnable()

    with Status("comparison") as status:
        status("choosing the target")
        gap = experiment.target_gap(target)
        require_used_sweep(experiment, gap)
        curves = [experiment.tuned_curves(index, gap, status) for index in range(len(rows))]
    return rank(experiment, curves, gap)


def compare_curves(
    variant: str | Variant,
    problem: Data = "breast_cancer",
    *,
    workers: int | None = None,
    step_size: float | None = None,
    lr: float | None = None,
    steps: int | None = None,
    sharding: str | None = None,
    seed: int = 0,
    network: str = "10gbe",
    stragglers: str = "lognormal:1e-3,sigma=1",
    loss: str | None = None,
    label: str | None = None,
    missing: str | None = None,
    ignore_column: Sequence[str] = (),
    features: str | None = None,
) -> CurveComparison:
    """Return the measured and the predicted loss curve of a variant, as in a row of the bench.

    >>> result = mpiddl.compare_curves("local-4", sharding="iid", steps=32)
    >>> result.curve["measured_gap"][[0, -1]].round(2)
    array([0.59, 0.02])
    >>> result.curve["predicted_gap"][[0, -1]].round(2)
    array([0.59, 0.02])

    The result has `variant` and, like that of `analyse_rule`, `workers`, `step_size`, `verdict`,
    `not_predicted`, `curve_error`, `curve_confirmed`, `plot()` and `curve`. That also has simulated
    seconds, and its measured_gap is the mean of `runs` runs. An unknown f* counts as 0.
    `is_sampled` says that the model is too large for a formula, so samples predict its curve.

    Parameters
    ----------
    variant : str or Variant
        A name from `bench list`, such as "local-4", or a variant string.
    problem : str, path or tuple
        The name of a problem, a data file, or the arrays (features, labels).
    workers, step_size, lr, steps, sharding, loss, features, label, missing, ignore_column
        As in `analyse_rule`. Servers come on top of the workers, and a network takes 32 steps.
    seed : int
        Of the shards, the batches and the times of gradients.
    network, stragglers : str
        The simulated link and the time of a gradient, as the bench's options of these names.

    Raises
    ------
    ConfigurationError
        If an argument is invalid.
    """
    spec = parse_spec(str(variant))
    step_size = given_step_size(step_size, lr)
    require_one_step_size(spec, step_size)

    workers = checked_count("workers", workers, default_workers(sharding), MAX_SIMULATED_RANKS)
    source = data_source(problem, DataFormat(loss, label, missing, ignore_column, features))
    table = tables.ProblemTable(
        source=source,
        options=chosen_options(source, workers, sharding, None),
        ranks=workers,
        seed=require_integer("seed", seed, 0),
        network=named_network(network).network,
        compute_times=parse_stragglers(stragglers, seed),
        step_size=step_size,
    )

    # The variant's density, its steps and its servers depend on the problem and the network.
    seconds = table.compute_times.model.mean
    (spec,) = resolve_auto_density((spec,), table.problem(), seconds, table.network)
    steps = checked_count("steps", steps, tables.default_steps(table.is_linear, False), MAX_STEPS)
    ranks = workers + spec.parsed.architecture.servers
    table = replace(table, ranks=ranks, steps=round_up(steps, [spec]))

    tables.require_runnable(table, spec)
    return compare(table, spec)


def _problems(
    problem: Data | Problem,
    data: DataFormat,
    sharding: str | Shards | None,
    batch: int | str | None,
    ridge: float | None,
    penalty: str | None,
    seed: int | None,
) -> Callable[[int | None], Problem]:
    """Return a function that builds the problem of a rule for a number of workers."""
    if hasattr(problem, "gradient"):
        require_attributes(problem, ["name", *NEEDED_TO_TRAIN])
        instance = cast(Problem, problem)
        if hasattr(instance.start(), "__cuda_array_interface__"):
            raise ConfigurationError(
                "this problem is on a GPU, and rules are analysed and compared on the CPU: build "
                'it with device="cpu", or pass mpiddl.problems.to_device(problem, "cpu")'
            )
        given = [option is not None for option in (sharding, ridge, penalty, seed)]

        def unchanged(workers: int | None) -> Problem:
            if workers not in (None, instance.workers) or any((*given, batch, *data)):
                raise ConfigurationError(
                    f"this problem already has its data, sharding, penalty, seed and "
                    f"{instance.workers} workers: set them where it is built"
                )
            return instance

        return unchanged

    if isinstance(batch, str):
        if batch != FULL_BATCH:
            raise ConfigurationError(f'batch = {batch!r}: must be a number of rows, or "full"')
    elif batch is not None:
        batch = checked_count("batch", batch, 0, MAX_BATCH)
    source = data_source(problem, data, stacklevel=4)

    def built(workers: int | None) -> Problem:
        if isinstance(workers, list | tuple | range):
            raise ConfigurationError(
                'workers is one number: compare several by sweep={"workers": ..}'
            )
        workers = checked_count("workers", workers, default_workers(sharding), MAX_SIMULATED_RANKS)
        options = chosen_options(source, workers, sharding, batch, ridge, penalty)
        return tables.build_problem(source, workers, 0 if seed is None else seed, **options)

    return built


def _sweep(sweep: Mapping[str, Collection[object]]) -> Mapping[str, Collection[object]]:
    def is_list(values: object) -> bool:
        return isinstance(values, Collection) and not isinstance(values, str) and len(values) > 0

    if isinstance(sweep, Mapping) and all(map(is_list, sweep.values())):
        return sweep
    raise ConfigurationError(f'expected a sweep as in {{"period": [1, 4, 16]}}; got {sweep!r}')
