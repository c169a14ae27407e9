"""The runs of one instance of the search, with the values that a proof's symbols have on them."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cache, cached_property
from math import ceil

import numpy as np

from theory.common import choices
from theory.proof.facts import ProofError
from theory.proof.runs import Array, SimulatedRun
from theory.proof.setting import ProofSetting
from theory.testbed.recursions.delayed import arrival_schedules
from theory.testbed.recursions.simulate import gradient_draws, simulate
from theory.theorem import Theorem
from theory.verify.search import hypotheses
from theory.verify.search.instances import (
    FreshDraws,
    Inadmissible,
    Instance,
    Stage,
    inadmissible_on_error,
    instance_at,
)
from theory.verify.search.ratios import TOO_LARGE, choose_step
from theory.verify.search.space import Point

# The limits of size. Beyond them, a line is untested.
MAX_STEPS = 4096
MAX_OBJECTIVES = 512  # the constants of their mixing matrix take its singular values
MAX_ENTRIES = 80_000  # of the largest array of one run

_TOTAL_ENTRIES = 32 * MAX_ENTRIES  # of that array in all runs, which limits the memory
_FURTHER_ROUNDS = 2  # after T and any delay, since a name may look ahead to the next round


class _RunWithoutLocalSteps(SimulatedRun):
    """A run at H = 1 of a setting that varies H.

    The compressor's vectors are in the units of gradients there, and else in those of models. A
    notation may allow for that or not, so the names that use them get no value.
    """

    @cached_property
    def compressor_inputs(self) -> Array:
        raise ProofError("the units of the compressor's inputs depend on H")

    @cached_property
    def compression_errors(self) -> Array:
        raise ProofError("the units of the compression errors depend on H")


class Sampler:
    """Makes runs that meet the hypotheses and conditions of `theorem`, or raises `Inadmissible`."""

    def __init__(self, theorem: Theorem, setting: ProofSetting) -> None:
        self.theorem = theorem
        self.setting = setting
        try:
            self._conditions = hypotheses.Conditions(theorem)
        except NotImplementedError:
            raise Inadmissible("NumPy cannot evaluate the conditions") from None
        self.instance = cache(self._instance)

    def runs(self, point: Point, count: int, seed: int) -> list[SimulatedRun]:
        """Return `count` runs, fewer if they are large, or one if all are equal."""
        instance, constants = self.instance(point)
        count = min(count, _TOTAL_ENTRIES // _entries(instance))
        instance = replace(instance, seeds=count if instance.is_random else 1)
        with inadmissible_on_error():
            trajectory = simulate(_seeded(instance, seed))
            values = constants | hypotheses.constants_of_run(instance, trajectory, constants)
            self._require_conditions(values)

        # In a proof, n counts the gradients of a step, and a norm averages over the workers.
        oracle = instance.oracle()
        values["n"] = oracle.n
        for name in {choices.INITIAL_SPREAD, choices.INITIAL_MODEL_ERROR} & values.keys():
            values[name] /= np.sqrt(oracle.n)

        draws = gradient_draws(replace(_seeded(instance, seed), n=oracle.n), oracle)
        is_corner = instance.H == 1 and "H" in self.setting.parameters
        run_type = _RunWithoutLocalSteps if is_corner else SimulatedRun
        return [
            run_type(instance, oracle, trajectory, draws[index], values, index)
            for index in range(instance.seeds)
        ]

    def _instance(self, point: Point) -> tuple[Instance, dict[str, float]]:
        """Return the instance with its step size, and the constants known before it is run."""
        instance = _continued(instance_at(point, self.theorem, self.setting))
        is_too_long = instance.T > MAX_STEPS
        if is_too_long or instance.objectives > MAX_OBJECTIVES or _entries(instance) > MAX_ENTRIES:
            raise Inadmissible(TOO_LARGE, Stage.SIZE)

        with inadmissible_on_error(Stage.CONSTRUCTION):
            values = _constants(instance)
        with inadmissible_on_error():
            hypotheses.admit(self.theorem, instance, values)
            fields = choose_step(self._conditions, self.setting, instance, values, point)
            self._require_conditions(values)
        return replace(instance, **fields), values

    def _require_conditions(self, values: Mapping[str, float]) -> None:
        if not self._conditions.hold(values):
            raise Inadmissible(hypotheses.UNMET_CONDITIONS)


def _constants(instance: Instance) -> dict[str, float]:
    """Return the constants. A maximum is that of the whole run, and a mean that of T steps."""
    horizon = instance.horizon
    values = hypotheses.constants_of(replace(instance, horizon=instance.T)) | {"T": horizon}
    if "tauavg" in values:
        values["tauavg"] = float(arrival_schedules(instance)[0].delays[:horizon].mean())
    if instance.gossip == choices.STALE_GOSSIP:
        weights = instance.weighted(instance.objective).order.weights[:horizon]
        values |= {"pi1": float(weights.mean()), "pi2": float(np.mean(weights**2))}
    return values


def _continued(instance: Instance) -> Instance:
    """Return the instance with further rounds, so that the steps before T have their successors."""
    by_clocks = instance.gossip == choices.STALE_GOSSIP or instance.sqrt_schedule is not None
    period = instance.H * (instance.n if by_clocks or instance.as_implemented else 1)
    lead = instance.delay + (instance.ssp_staleness or 0)
    return replace(instance, T=instance.T + period * (_FURTHER_ROUNDS + ceil(lead / period)))


def _entries(instance: Instance) -> int:
    """Return roughly the size of the largest array that a run or its notation needs."""
    entries = instance.T * instance.objectives * instance.objective.d
    if instance.gossip == choices.STALE_GOSSIP or instance.sqrt_schedule is not None:
        return max(entries, instance.T**2)  # each step has a coefficient for every gradient
    if instance.ssp_staleness is not None:
        return entries * instance.n  # each worker reads a part of every other's gradient
    return entries * (1 + instance.delay)  # a delay window has a term for each of its steps


def _seeded(instance: Instance, seed: int) -> Instance:
    """Return the instance with random numbers that are the same for the same `seed`."""
    draws = FreshDraws(seed, rng=np.random.default_rng(seed), models=instance.models)
    return replace(instance, draws=draws)
