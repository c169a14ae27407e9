"""Conversion of trials to mpiddl runs, and of the recorded runs to trajectories.

Negative controls inject actual faults, such as shared noise, a W that is not doubly stochastic, or
a lost residual. The trials here are those to execute, with such a fault already applied.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from bench.harness.jobs import Outcome
from bench.harness.wrappers import FrozenNoise, PureAveraging, SharedNoise
from bench.verify import components, decentralized, pairwise, server, stale_gossip, synchronous
from bench.verify.caching import with_cached_noise
from mpiddl.problems import Problem, problem
from mpiddl.train import Run
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.trial import Trial


class LibraryForm(NamedTuple):
    """How the library runs an algorithm, and how what it records becomes a trajectory."""

    build: Callable[[Trial, Problem], Run] = synchronous.build
    trajectory: Callable[[Trial, Sequence[Outcome]], Trajectory] = synchronous.trajectory


FORMS = {
    algorithms.Synchronous: LibraryForm(),
    algorithms.MeanGradient: LibraryForm(),
    algorithms.D2: LibraryForm(),
    algorithms.GradientTracking: LibraryForm(),
    algorithms.PushSum: LibraryForm(),
    algorithms.Choco: LibraryForm(trajectory=decentralized.compressed_trajectory),
    algorithms.DCD: LibraryForm(trajectory=decentralized.compressed_trajectory),
    algorithms.DoubleSqueeze: LibraryForm(trajectory=synchronous.trajectory_with_replies),
    algorithms.ElasticAveraging: LibraryForm(trajectory=server.round_trajectory),
    algorithms.Pairwise: LibraryForm(pairwise.build, pairwise.trajectory),
    algorithms.SSPRounds: LibraryForm(server.build_rounds, server.round_trajectory),
    algorithms.Server: LibraryForm(server.build, server.trajectory),
    algorithms.StaleViews: LibraryForm(server.build_views, server.view_trajectory),
    algorithms.StaleGossip: LibraryForm(stale_gossip.build, stale_gossip.trajectory),
}


def build(trial: Trial, seed: int) -> Run:
    """Return the run for a trial and seed. The result is identical on all ranks."""
    return FORMS[type(trial.algorithm)].build(trial, _problem(trial, seed))


def to_trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return iterates, gradients, virtual iterate and residuals of runs with different seeds."""
    return FORMS[type(trial.algorithm)].trajectory(trial, outcomes)


def _problem(trial: Trial, seed: int) -> Problem:
    """Return the library's problem, with the trial's kind of noise."""
    options = {**trial.options, "radius": 0.0} if trial.only_averages else trial.options
    objective = with_cached_noise(problem(trial.problem, trial.n, seed, **options))
    if trial.only_averages:
        return PureAveraging(objective)

    match trial.noise:
        case "shared":
            return SharedNoise(objective)
        case "frozen":  # with one gradient per step, the recursion has a single stream of noise
            return FrozenNoise(SharedNoise(objective) if trial.algorithm.takes_turns else objective)
        case "skewed":
            return components.SkewedNoise(objective)
    return objective
