"""Compute what is known of a rule: predictions where it can be traced, and measurements by runs.

Nothing is judged here. NaN stands for a number that is not known.

Linear models and the quadratics het, spec and iso get the whole analysis. A linear rule is traced,
and the trace must reproduce the run of the function itself. Its curve is then predicted. So are its
other properties, if its rounds are equal after at most 300. With coins, samples, a schedule, a
counter or a time-varying graph, those are measured. The predicted compressors are topk, sign, fp16,
identity, randk and qsgd. `worker.grads` is not predicted for softmax.

    property      predicted by                           measured by
    curve         the Gaussian moments of a round        the mean of at least 256 runs
    largest step  a round's eigenvalues at the optimum   runs from near the optimum, without noise
                                                         and heterogeneity
    bias          the moments' fixed point with exact    runs with exact gradients, until they
                  gradients                              settle
    noise floor   the same with stochastic gradients     the same, with about 100 runs
    speed-up      n^k, if 2 n workers on the same        the same ratio of runs
                  shards have 2^-k of the noise

Coins, samples and compressors stay random with exact gradients, so their variance counts as bias.
With a full batch, the noise floor is the bias. One worker has neither bias nor speed-up. The
largest step of a rule that compresses is only measured, and so are bias and speed-up with top-k,
sign or fp16. The MPI run must equal its replay to 1e-8; its bytes are those of its second half.

The largest step is local: far from the optimum, or with noise, a smaller step can diverge, and Adam
trains far above it. The search goes 4,096 times beyond both the step size and 1 / L, and gives inf
if it finds no limit. It assumes that every step below a stable one is stable, and sees only the
first 500 gradients of a schedule.

A linear rule with equal rounds runs for at most 32,768 gradients per worker. Any other runs for
8,192, or more if its rounds are long, so a later step of a schedule is not seen. Above 2,048
gradients in a round, the properties need a larger budget. Without a trace there are 16 runs for the
curve, and one for each property.

The budget is spent in this order: the first run and its checks, which are never interrupted; the
trace, the formulas and the curve; the largest step, the floor, the bias and the speed-up; and, in
the command, the proof. A rule that compresses and has no trace needs more than the default.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from math import ceil, isnan, nan
from typing import NamedTuple

import numpy as np

from bench.predictions.adapters import linear_kind
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.analysis.closure import Closure
from mpiddl_extras.rules.analysis.fixed_point import FixedPoint, find_fixed_point
from mpiddl_extras.rules.analysis.settling import (
    FinalGap,
    Outcome,
    first_window,
    is_biased,
    measured_gap,
    predicted_gap,
)
from mpiddl_extras.rules.analysis.stability import (
    measured_limit,
    predicted_limit,
    search_range,
)
from mpiddl_extras.rules.analysis.task import Task, simulate
from mpiddl_extras.rules.formulas.derivation import TIME_LIMIT, derive
from mpiddl_extras.rules.formulas.result import Formulas
from mpiddl_extras.rules.runs import checks
from mpiddl_extras.rules.runs.budget import Budget
from mpiddl_extras.rules.runs.setting import Setting, task_workload
from mpiddl_extras.rules.runs.training import Training
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.program import Program, Round
from mpiddl_extras.rules.runtime.recording import NotTraceable
from theory.curves.draws import Draws

MAX_STATE = 1500  # numbers in the state of all workers; a prediction's time grows with its cube
MAX_DOUBLED_STATE = 750  # the same on 2 n workers, where only the speed-up needs it
MAX_DATA = 1_000_000  # rows times parameters, over all workers; above it, runs are fewer too
EQUAL_ROUNDS_HORIZON = 1 << 15  # gradients per worker; such runs end as soon as they have settled
HORIZON = 1 << 13  # of all other runs, which go to the end
LONG_RUN_WORTH = 8  # such a run samples the floor as well as this many that end early
DIRECT_WORKERS = 4  # with more, direct runs are shorter in proportion
MIN_HORIZON = 1 << 10
USUAL_MIN_ROUNDS = 256  # as far as they fit EQUAL_ROUNDS_HORIZON
MIN_ROUNDS = 16  # if even these do not, the properties need a larger budget
MAX_OVERSHOOT = 2  # the factor by which whole rounds may lengthen the curve at full effort
SAME_FLOOR = 1.5  # the factor within which a few runs from the start must end at that floor
OUT_OF_TIME = "the budget ended before the curve was predicted"
PROPERTY_LABELS = "largest step", "bias", "noise floor", "speed-up"


class Runs(NamedTuple):
    """How many runs a measurement takes. Traced runs advance together, and so cost far less.

    With few parameters gaps vary more, so traced runs with `extra_parameters` in all are added.
    """

    traced: int
    direct: int
    extra_parameters: int = 0


CURVE_RUNS = Runs(traced=256, direct=16, extra_parameters=1024)
FLOOR_RUNS = Runs(traced=96, direct=1, extra_parameters=256)
EXACT_RUNS = Runs(traced=4, direct=1)  # where starts, compressors, coins and samples still vary
RANDOM_BIAS_RUNS = Runs(traced=4, direct=1, extra_parameters=384)  # if it is mostly variance
TOP_K_STARTS = Runs(traced=32, direct=1)  # whether top-k is stable depends on the start


@dataclass
class Gaps:
    """Where the gap ends."""

    predicted: FinalGap = field(default_factory=FinalGap)
    measured: FinalGap = field(default_factory=FinalGap)


@dataclass
class Evidence:
    """The numbers of a rule. On a problem that is no linear model, only the first group is set."""

    rule: str
    setting: Setting
    training: Training
    budget: Budget
    never_written: list[str] = field(default_factory=list)  # names of the state
    needs_zero_start: bool = False
    stays_apart: bool = False  # whether nothing brings the workers' models together
    formulas: Formulas = field(default_factory=Formulas)
    not_predicted: str = ""  # the reason

    constants: dict[str, Array] = field(default_factory=dict)  # of the data, as in the formulas
    mpi_error: float = nan
    is_stationary: bool = False  # whether it is linear, and all later rounds are drawn alike
    has_top_k: bool = False
    ignores_step_size: bool = False
    gaps: Array = None  # of many runs, (runs, rounds)
    predicted_gaps: Array = None  # (rounds,)
    predicted_limit: float = nan
    measured_limit: float = nan
    search_range: tuple[float, float] = (nan, nan)
    horizon: int = 0  # the most gradients per worker in a run that is to settle
    bias: Gaps = field(default_factory=Gaps)
    floor: Gaps = field(default_factory=Gaps)
    doubled_floor: Gaps = field(default_factory=Gaps)  # on 2 n workers
    errors: list[str] = field(default_factory=list)  # of longer runs, or at other step sizes

    @property
    def exceeds_limit(self) -> bool:
        """Whether the step size is above the largest one that is stable near the optimum."""
        limit = self.measured_limit if isnan(self.predicted_limit) else self.predicted_limit
        return self.setting.step_size > limit


@dataclass
class Trace:
    """The programs of a rule, which equal its run. Rounds are equal from `equal_from` on."""

    rule: UserRule
    equal_from: int | None
    first_rounds: list[Round]

    def rounds(self, task: Task, lr: float) -> Iterator[Round]:
        """Yield the rounds on the workers of `task`."""
        return self.rule.rounds(task.model.n, lr, self.equal_from)

    def repeated(self, task: Task, lr: float) -> Program | None:
        """Return the program of all later rounds; None if they differ, also by coins or samples."""
        if self.equal_from is None:
            return None
        first, *others = self.rule.branches(task.model.n, lr, self.equal_from)
        program = first.program
        samples = any(step.kind == "sample" for step in program.operations)
        return None if others or samples or not program.gradients else program

    @property
    def has_no_choices(self) -> bool:
        """Whether the first rounds toss no coins and sample no workers."""
        kinds = {step.kind for program in self.programs for step in program.operations}
        return len(self.programs) == len(self.first_rounds) and "sample" not in kinds

    @property
    def programs(self) -> list[Program]:
        """The programs of the first rounds."""
        return [branch.program for branches in self.first_rounds for branch in branches]


@np.errstate(all="ignore")  # a rule may diverge
def gather_evidence(
    rule: UserRule, setting: Setting, training: Training, budget: Budget
) -> Evidence:
    """Predict and measure a rule, given its run."""
    evidence = Evidence(rule.name, setting, training, budget, not_predicted=_why_no_task(setting))
    budget.attempt("checks of start and consensus", partial(_probe, rule, evidence))

    if setting.task is None:
        evidence.formulas = _formulas(rule, evidence, equal_from=None)
    else:
        evidence = _study_task(rule, setting.task, evidence)
        if not evidence.mpi_error <= checks.REPLAY_TOLERANCE:  # NaN if there is no trace
            evidence.mpi_error = checks.replay_error(rule, setting, training)

    evidence.never_written = sorted(training.read_as_zero - training.written - rule.usage.written)
    return evidence


def _why_no_task(setting: Setting) -> str:
    """Return why nothing is predicted, should the setting have no task."""
    problem = setting.problem
    if not linear_kind(problem):
        return f"{problem.name} is not a convex linear model"
    if problem.dtype != float:
        return f"{problem.name} is not in float64"
    return f"{problem.name} has no known, unique minimum"


def _study_task(rule: UserRule, task: Task, evidence: Evidence) -> Evidence:
    """Return the full evidence: by the rule's trace, or else by direct runs alone."""
    if task.model.d * task.model.rows.size <= MAX_DATA:
        evidence.constants = task.constants()
    before_trace = replace(evidence, errors=[])

    try:
        trace = evidence.budget.attempt("trace", partial(_checked_trace, rule, task, evidence))
        if trace is None:
            raise NotTraceable("the budget ended before the rule was traced")
        evidence.formulas = _formulas(rule, evidence, trace.equal_from)
        _Study(rule, task, evidence, trace).complete()
    except NotTraceable as error:
        # That can happen in a late round, so all that came from the trace is dropped.
        reason = str(error)
        evidence = replace(before_trace, not_predicted=reason, formulas=Formulas(reason=reason))
        _Study(rule, task, evidence, trace=None).complete()
    return evidence


def _probe(rule: UserRule, evidence: Evidence) -> None:
    setting = evidence.setting
    if evidence.training.read_as_zero:
        evidence.needs_zero_start = checks.needs_zero_start(rule, setting)
    evidence.stays_apart = checks.workers_stay_apart(rule, setting, setting.step_size)


def _formulas(rule: UserRule, evidence: Evidence, equal_from: int | None) -> Formulas:
    """Derive the formulas, which need no data: the curvature only chooses among branches."""
    setting = evidence.setting
    budget = evidence.budget
    curvature = setting.task.model.global_smoothness if setting.task else 1.0
    if evidence.constants:
        curvature = evidence.constants["h"][-1]

    budget.show("formulas")
    seconds = min(TIME_LIMIT, max(0, budget.remaining))
    formulas = derive(rule, setting.problem.workers, equal_from, float(curvature), seconds)
    if budget.remaining <= 0:
        budget.missed.append("formulas")
    return formulas


def _checked_trace(rule: UserRule, task: Task, evidence: Evidence) -> Trace:
    """Return the trace, and note what follows from it alone; else raise NotTraceable."""
    n = task.model.n
    lr = evidence.setting.step_size
    training = evidence.training

    equal_from = rule.equal_from(n, lr)
    count = max(len(training.models), (equal_from or 0) + 1)
    trace = Trace(rule, equal_from, [*islice(rule.rounds(n, lr, equal_from), count)])
    evidence.mpi_error = checks.trace_error(
        trace.first_rounds, evidence.setting, training.models, training.logs
    )

    evidence.not_predicted = _closure_obstacle(trace.programs, task, MAX_STATE)
    evidence.is_stationary = equal_from is not None
    channels = [channel for program in trace.programs for channel in program.channels.values()]
    evidence.has_top_k = any(channel.compressor == "topk" for channel in channels)
    return trace


def _closure_obstacle(programs: list[Program], task: Task, max_state: int) -> str:
    """Return why the moments of the programs are not computed, or an empty string."""
    model = task.model
    state = model.d * max(model.n, *(program.vectors for program in programs))
    data = model.d * model.rows.size
    if state > max_state:
        return f"the workers hold {state:,} numbers, and a prediction takes {max_state:,}"
    if data > MAX_DATA:
        return f"rows times parameters are {data:,}, and a prediction takes {MAX_DATA:,}"
    kinds = {step.kind for program in programs for step in program.operations}
    if "grads" in kinds and model.outputs > 1:
        return "the moments of worker.grads are not derived for softmax"
    return ""


class _Study:
    """Fills in the evidence on a linear model. Without a trace, all runs are direct."""

    def __init__(self, rule: UserRule, task: Task, evidence: Evidence, trace: Trace | None) -> None:
        self.rule = rule
        self.task = task
        self.evidence = evidence
        self.trace = trace
        self.lr = evidence.setting.step_size
        self.rounds = len(evidence.training.models)
        self.gradients = float(evidence.training.curve["step"][-1] / self.rounds)  # in a round
        self.effort = min(1, MAX_DATA / (task.model.d * task.model.rows.size))
        self.fixed_points: dict[int, FixedPoint | None] = {}  # by the number of workers
        evidence.horizon = round(self._max_rounds() * self.gradients)

    def complete(self) -> None:
        """Add the curves and the properties, as far as the budget lasts."""
        evidence = self.evidence
        budget = evidence.budget
        budget.attempt("curve", self._measure_curve)
        if self.trace is not None and not evidence.not_predicted:
            evidence.not_predicted = OUT_OF_TIME  # unless the prediction gets to its end
            budget.attempt("prediction", partial(self._predict_curve, self.trace))
        if MIN_ROUNDS * self.gradients > EQUAL_ROUNDS_HORIZON * budget.multiple_of_default:
            budget.missed += PROPERTY_LABELS
            return

        try:
            budget.attempt("largest step", self._add_limits)
        except (ConfigurationError, NotTraceable) as error:
            evidence.errors.append(f"the search for the largest step size failed: {error}")

        is_unstable = evidence.is_stationary and evidence.exceeds_limit
        if not is_unstable:
            self._add_final_gaps()

    def _add_final_gaps(self) -> None:
        """Add the noise floor, the bias, and the floor on twice the workers."""
        evidence = self.evidence
        budget = evidence.budget
        try:
            if self.task.exact:  # without noise, the runs end at the bias
                budget.attempt("bias", partial(self._settle, self.task, evidence.bias))
                evidence.floor = evidence.bias
                return
            budget.attempt("noise floor", partial(self._settle, self.task, evidence.floor))
            if self.task.model.n > 1:
                exact = replace(self.task, exact=True)
                budget.attempt("bias", partial(self._settle, exact, evidence.bias))
        except ConfigurationError as error:
            evidence.errors.append(f"a longer run failed: {error}")

        may_settle = evidence.floor.measured.outcome is Outcome.SETTLED
        if self.task.model.n > 1 and (may_settle or "noise floor" in budget.missed):
            with suppress(ConfigurationError, NotTraceable):  # it may be written for one n
                doubled = self.task.doubled()
                budget.attempt("speed-up", partial(self._settle, doubled, evidence.doubled_floor))

    def _max_rounds(self) -> int:
        """Return how long runs may take to settle."""
        horizon: float = EQUAL_ROUNDS_HORIZON if self.evidence.is_stationary else HORIZON
        if self.trace is None:
            horizon *= min(1, DIRECT_WORKERS / self.task.model.n)
        fewest = min(USUAL_MIN_ROUNDS, max(MIN_ROUNDS, int(EQUAL_ROUNDS_HORIZON / self.gradients)))
        return max(fewest, round(max(MIN_HORIZON, self.effort * horizon) / self.gradients))

    def _runs(
        self, task: Task, lr: float, counts: Runs = EXACT_RUNS, start: FixedPoint | None = None
    ) -> Iterator[Array]:
        """Yield the models (1 or n, S, d) of S runs after each round."""
        seed = counts.traced  # so that the curve and the properties are independent
        if self.trace is None:
            return self._direct_runs(task, lr, counts.direct, seed)

        count = counts.traced + counts.extra_parameters // task.model.d
        if not self.evidence.is_stationary and counts is FLOOR_RUNS:
            count //= LONG_RUN_WORTH
        draws = Draws(ceil(self.effort * count), seed)

        rounds = self.trace.rounds(task, lr)
        if start is None:
            return simulate(rounds, task, draws)
        equal_rounds = islice(rounds, self.trace.equal_from, None)
        return simulate(equal_rounds, task, draws, start=start.state)

    def _direct_runs(self, task: Task, lr: float, count: int, seed: int) -> Iterator[Array]:
        given = self.evidence.setting.workload
        runs = []
        for index in range(ceil(self.effort * count)):
            workload = replace(task_workload(task, given.shapes, seed, index), delays=given.delays)
            runs.append(run_directly(self.rule, workload, lr))
        return (np.stack([run.models for run in ends], axis=1) for ends in zip(*runs, strict=True))

    def _measure_curve(self) -> None:
        evidence = self.evidence
        # Rounds that are far longer than the steps that were asked for get fewer direct runs.
        share = min(1, MAX_OVERSHOOT * evidence.setting.steps / (self.rounds * self.gradients))
        counts = CURVE_RUNS._replace(direct=ceil(share * CURVE_RUNS.direct))
        if self.task.exact and self.trace and self.trace.has_no_choices:
            if not any(program.channels for program in self.trace.programs):
                counts = EXACT_RUNS  # they are all the same

        runs = islice(self._runs(self.task, self.lr, counts), self.rounds)
        evidence.gaps = np.transpose([*map(self.task.gaps, runs)])

    def _predict_curve(self, trace: Trace) -> None:
        evidence = self.evidence
        if evidence.gaps is None:  # there is nothing to compare it with
            return
        try:
            closure = Closure(trace.first_rounds, self.task)
            evidence.predicted_gaps = np.array([closure.advance() for _ in range(self.rounds)])
            evidence.not_predicted = ""
        except MemoryError:
            evidence.not_predicted = "a round holds too many vectors at once for a prediction"

    def _add_limits(self) -> None:
        evidence = self.evidence
        task = self.task

        # A rule ignores its step size if half of it gives the same models.
        pairs = zip(self._runs(task, self.lr), self._runs(task, self.lr / 2), strict=True)
        if all(np.array_equal(*pair) for pair in islice(pairs, self.rounds)):
            evidence.ignores_step_size = True
            return

        evidence.search_range = search_range(task, self.lr)
        run = partial(self._runs, counts=TOP_K_STARTS if evidence.has_top_k else EXACT_RUNS)
        evidence.measured_limit = measured_limit(run, self.gradients, task, self.lr)

        # The prediction linearizes a round at the optimum, where a compressor has no derivative.
        program = self._predictable(task)
        if self.trace and program and not program.channels:
            equal_from = self.trace.equal_from or 0
            evidence.predicted_limit = predicted_limit(
                lambda lr: self.rule.trace(task.model.n, lr, equal_from), task, self.lr
            )

    def _predictable(self, task: Task) -> Program | None:
        """Return the repeated program, if the properties on `task` can be predicted from it."""
        if self.trace is None or self.evidence.not_predicted:
            return None
        program = self.trace.repeated(task, self.lr)
        if program and task.model.n > self.task.model.n:
            is_slow = is_biased(program, task.model.d)
            if is_slow or _closure_obstacle([program], task, MAX_DOUBLED_STATE):
                return None
        return program

    def _fixed_point(self, task: Task) -> FixedPoint | None:
        """Return where runs that are to settle on `task` may start."""
        trace = self.trace
        if trace is None or trace.repeated(task, self.lr) is None or not trace.has_no_choices:
            return None
        if task.exact and any(program.channels for program in trace.programs):
            return None  # its bias depends on what the compressor leaves out on the way
        if any(is_biased(program, task.model.d) for program in trace.programs):
            return None  # it may leave that point so slowly that the runs seem to have settled

        n = task.model.n
        if n not in self.fixed_points:
            rounds = trace.rounds(task, self.lr)
            self.fixed_points[n] = find_fixed_point(
                rounds, trace.equal_from or 0, task, self._max_rounds()
            )
        return self.fixed_points[n]

    def _settle(self, task: Task, gaps: Gaps) -> None:
        """Fill in `gaps`, from the fixed point unless a few runs from the start end elsewhere."""
        start = self._fixed_point(task)
        self._settle_from(start, task, gaps)
        if start is not None and task is self.task and not task.exact:
            few = measured_gap(self._runs(task, self.lr), task, 2 * start.rounds, False)
            ratio = few.samples.mean() / gaps.measured.samples.mean()
            if not 1 / SAME_FLOOR < ratio < SAME_FLOOR:
                self.fixed_points = dict.fromkeys((task.model.n, 2 * task.model.n))
                self._settle_from(None, task, gaps)

    def _settle_from(self, start: FixedPoint | None, task: Task, gaps: Gaps) -> None:
        if self.trace and (program := self._predictable(task)):
            with suppress(MemoryError):
                closure = Closure(self.trace.rounds(task, self.lr), task)
                equal_from = self.trace.equal_from or 0
                gaps.predicted = predicted_gap(closure, program, equal_from, task, start)

        # With exact gradients a few runs suffice, unless the rule's own draws make up the gap.
        counts = FLOOR_RUNS
        if task.exact:
            is_variance = gaps.predicted.noise > gaps.predicted.offset_gap
            counts = RANDOM_BIAS_RUNS if is_variance else EXACT_RUNS

        gaps.measured = measured_gap(
            self._runs(task, self.lr, counts, start),
            task,
            rounds=self._max_rounds(),
            equal_rounds=self.evidence.is_stationary,
            first=first_window(start, task),
        )
