"""Runs of a rule for a comparison. Run number k has the same batches for all rules.

A linear rule advances all its runs at once, by its trace, unless it tosses coins and also samples
batches. Any other runs directly. Traffic is always counted on the messages of a direct run.
"""

import pickle
import random
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import chain, islice, tee
from math import inf

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.analysis.quadratic import QuadraticTask
from mpiddl_extras.rules.analysis.task import simulate
from mpiddl_extras.rules.runs import checks
from mpiddl_extras.rules.runs.scoring import Curves, RoundEnd, joined, score
from mpiddl_extras.rules.runs.setting import LibraryChoices, Setting
from mpiddl_extras.rules.runs.training import MAX_ROUNDS_PER_STEP
from mpiddl_extras.rules.runtime.execution import (
    Processes,
    RoundResult,
    UserRule,
    is_one_model,
    run_directly,
)
from mpiddl_extras.rules.runtime.program import Branch, Program, Round
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.traffic import Meter, Traffic
from theory.curves.draws import Draws

MIN_RUNS = 2  # that show whether a rule is random, and how much the gaps vary
CHECKED_ROUNDS = 128  # of each kind, in which a trace must equal the direct run
CHECKED_EXACT_ROUNDS = 8  # with exact gradients, where a direct round costs far more
DETERMINISTIC_COMPRESSORS = ("identity", "fp16", "topk", "sign")  # of those that a trace can have
PROGRESS_ROUNDS = 64  # between reports


@dataclass
class _CheckedTrace:
    """What a direct run has shown about a rule's trace."""

    traffic: dict[Hashable, set[Traffic]]  # what each kind of round has sent
    is_random: bool


@dataclass
class PairedRuns:
    """Runs `rule` for the steps of `setting`, and tells `show` how far it is."""

    rule: UserRule
    setting: Setting
    show: Callable[[str], object] = str
    repeats: bool = False  # whether the last two direct runs were the same
    ends_together: bool = False  # whether the last direct run ended with one model on all workers

    def curves(
        self,
        step_size: float,
        runs: range,
        counts: bool = True,
        stop: float = inf,
        bound: float = inf,
        only_end: bool = False,
    ) -> Curves:
        """Return curves up to the cost `stop`, with their traffic if it `counts`.

        There is only one if nothing is random. A point is left out, as NaN, once the mean gap of
        all runs is sure to exceed `bound` there. If that holds for all points, so are further runs.
        """
        wanted: Array = not only_end

        def scored(rounds: Iterator[RoundEnd]) -> Curves:
            return score(self._shown(rounds, step_size), self.setting, step_size, stop, wanted)

        if trace := self._trace:
            with suppress(NotTraceable):  # at this step size, or its traffic is not known
                traced_runs = runs if trace.is_random else runs[:1]
                return scored(self._traced(step_size, traced_runs, trace if counts else None))

        found: list[Curves] = []
        for run in runs:
            found.append(scored(self.direct(step_size, run, counts)))
            if len(found) == MIN_RUNS:
                self.repeats = found[0].repeats(found[1])
                if self.repeats:
                    return found[0]
            wanted = joined(found).gaps.sum(axis=0) <= bound * len(runs)
            if len(found) >= MIN_RUNS and not wanted.any():
                break
        return joined(found)

    def _shown(self, rounds: Iterator[RoundEnd], step_size: float) -> Iterator[RoundEnd]:
        for number, end in enumerate(rounds):
            if number % PROGRESS_ROUNDS == 0:
                self.show(f"step size {step_size:.3g}, step {end.gradients.max():,.0f}")
            yield end

    def direct(self, step_size: float, run: int, counts: bool = False) -> Iterator[RoundEnd]:
        """Yield the rounds of one run."""
        entries: Array = np.zeros(2)
        for result in self._run(step_size, run, counts):
            # The logs count from the start, so a difference gives this round's entries.
            before = entries
            entries = np.array([(log.combined_entries, log.mixed_entries) for log in result.logs])
            combined, mixed = (entries - before).max(axis=0)
            self.ends_together = combined > 0 and is_one_model(result.models)

            log = result.logs[0]  # all workers have the same coins and samples
            yield RoundEnd(
                gradients=np.array([result.gradients]),
                traffic=np.array(result.traffic)[:, None] if counts else None,
                models=result.models[:, None],
                exchanged=np.array([result.exchanged]),
                exchanged_arrays=np.array([combined > 0]),
                gossiped=np.array([mixed >= result.models.shape[1]]),
                has_drawn=bool(log.coins or log.samples),
            )

    def stays_apart(self, step_size: float) -> bool:
        """Return whether nothing brings the models together. The probe is slow on a large model."""
        is_long = self.setting.steps >= checks.FIRST_APART_GRADIENTS
        if is_long and self.ends_together and not self._has_equal_gradients:
            return False
        return checks.workers_stay_apart(self.rule, self.setting, step_size)

    @cached_property
    def meter(self) -> Meter:
        """The meter of all counted runs."""
        return Meter(self.setting.problem.workers, self._has_equal_gradients)

    def _run(
        self, step_size: float, run: int, counts: bool, keep_inputs: bool = False
    ) -> Iterator[RoundResult]:
        workload = self.setting.workload_of(run)
        processes = Processes(workload.n, sends=False, meter=self.meter if counts else None)
        return run_directly(self.rule, workload, step_size, processes, keep_inputs)

    @cached_property
    def _has_equal_gradients(self) -> bool:
        if self.setting.traced_task is None and not self.setting.has_full_batches:
            return False
        workload = self.setting.workload
        gradients = [
            [workload.gradients(rank, step, [workload.x0])[0] for rank in range(workload.n)]
            for step in range(MIN_RUNS)
        ]
        return not np.ptp(gradients, axis=(0, 1)).any()

    def _traced(
        self, step_size: float, runs: range, counted: _CheckedTrace | None
    ) -> Iterator[RoundEnd]:
        task = self.setting.traced_task
        assert task is not None
        draws = Draws(len(runs), self.setting.seed_of(runs.start))
        choices = LibraryChoices(draws, self.setting, runs)
        rounds, simulated = tee(self.rule.all_rounds(task.model.n, step_size))
        all_models = simulate(simulated, task, draws, choices)

        gradients = np.zeros(len(runs))
        for number, (branches, models) in enumerate(zip(rounds, all_models, strict=True)):
            # Each run has taken one branch, so `[taken]` turns values by branch into values by run.
            taken = choices.taken if len(branches) > 1 else np.zeros(len(runs), int)
            programs = [branch.program for branch in branches]
            gradients = gradients + np.array([program.gradients for program in programs])[taken]

            traffic = None
            if counted:
                traffic = np.empty((len(Traffic._fields), len(runs)))
                for index in set(taken.tolist()):
                    run = runs[np.argmax(taken == index)]
                    sent = self._traffic_of(branches[index], counted, step_size, run, number)
                    traffic[:, taken == index] = np.array(sent)[:, None]

            exchanged = np.array([_has(program, "average") for program in programs])[taken]
            gossiped = np.array([*map(_gossips, programs)])[taken]
            yield RoundEnd(
                gradients=gradients,
                traffic=traffic,
                models=models,
                exchanged=exchanged,
                exchanged_arrays=exchanged,
                gossiped=gossiped,
            )

    def _traffic_of(
        self, branch: Branch, trace: _CheckedTrace, step_size: float, run: int, number: int
    ) -> Traffic:
        """Return what round `number` of a run sends. A new kind of round is run directly first."""
        kind = _kind_of(branch.program)
        if kind not in trace.traffic:
            result = next(islice(self._run(step_size, run, counts=True), number, None))
            if _coins(result, number) != branch.coins or not np.isfinite(result.models).all():
                raise NotTraceable("the direct run did not get to this round")
            trace.traffic[kind] = {result.traffic}
        if len(trace.traffic[kind]) > 1:
            raise NotTraceable("its traffic depends on the values")
        return next(iter(trace.traffic[kind]))

    @cached_property
    def _trace(self) -> _CheckedTrace | None:
        """What is known of the rule's trace; None if it has none that may stand for its runs."""
        task = self.setting.traced_task
        if task is None or self.setting.worker_weights is not None:
            return None

        try:
            generators = _global_generators()
            rounds = self._rounds_of_a_run()
            if _global_generators() != generators:  # its own coin may show too rarely for the check
                return None
            tosses_coins = any(len(branches) > 1 for branches in rounds)
            if tosses_coins and not task.exact:  # its branches would use up each other's batches
                return None
            traffic = self._check(rounds)
        except NotTraceable, ConfigurationError:
            return None

        programs = {branch.program for branches in rounds for branch in branches}
        is_noisy = task.variance > 0 if isinstance(task, QuadraticTask) else not task.exact
        is_random = is_noisy or tosses_coins or any(map(_draws, programs))
        return _CheckedTrace(traffic, is_random)

    def _rounds_of_a_run(self) -> list[Round]:
        setting = self.setting
        rounds: list[Round] = []
        gradients = 0
        for branches in self.rule.all_rounds(setting.problem.workers, setting.step_size):
            rounds.append(branches)
            gradients += min(branch.program.gradients for branch in branches)
            if max(gradients, len(rounds) / MAX_ROUNDS_PER_STEP) >= setting.steps:
                break
        return rounds

    def _check(self, rounds: list[Round]) -> dict[Hashable, set[Traffic]]:
        """Run directly until each kind of round has come often enough, or as often as it will.

        Return the traffic by kind. Raises NotTraceable if the trace differs from that run.
        """
        setting = self.setting
        run = self._run(setting.step_size, 0, counts=True, keep_inputs=True)
        missing = self._rounds_to_check(rounds)

        sent: dict[Hashable, set[Traffic]] = {}
        models = []
        for number, (branches, result) in enumerate(zip(rounds, run, strict=False)):
            models.append(result.models)
            coins = _coins(result, number)
            program = next((branch.program for branch in branches if branch.coins == coins), None)
            if program is None:
                raise NotTraceable("its trace tosses other coins than its run")
            if not np.isfinite(result.models).all():
                break

            kind = _kind_of(program)
            sent.setdefault(kind, set()).add(result.traffic)
            missing[kind] -= 1
            if max(missing.values()) <= 0:
                break

        checks.trace_error(rounds[: len(models)], setting, np.array(models), result.logs)
        return sent

    def _rounds_to_check(self, rounds: list[Round]) -> dict[Hashable, int]:
        """Return how many rounds of each kind to check: at most as many as a run can expect."""
        expected: defaultdict[Hashable, float] = defaultdict(float)
        for branch in chain.from_iterable(rounds):
            expected[_kind_of(branch.program)] += branch.probability

        wanted = CHECKED_EXACT_ROUNDS if self.setting.has_full_batches else CHECKED_ROUNDS
        return {kind: min(int(count), wanted) for kind, count in expected.items()}


def _global_generators() -> bytes:
    return pickle.dumps((random.getstate(), np.random.get_state()))  # noqa: NPY002


def _coins(result: RoundResult, number: int) -> tuple[bool, ...]:
    return tuple(result.logs[0].coins.get(number, ()))


def _has(program: Program, kind: str) -> bool:
    return any(step.kind == kind for step in program.operations)


def _gossips(program: Program) -> bool:
    return any(step.kind == "average" and len(step.option) > 1 for step in program.operations)


def _draws(program: Program) -> bool:
    """Return whether a round samples workers, or has a random compressor."""
    compressors = {channel.compressor for channel in program.channels.values()}
    return _has(program, "sample") or not compressors <= {*DETERMINISTIC_COMPRESSORS}


@lru_cache
def _kind_of(program: Program) -> Hashable:
    """Return a round's operations without their factors, which do not change what is sent."""
    operations = []
    for step in program.operations:
        is_weights = isinstance(step.option, np.ndarray)
        option = (step.option != 0).tobytes() if is_weights else repr(step.option)
        operations.append((step.kind, step.target, tuple(step.terms), option))
    return tuple(operations)
