"""Runs with known constants, on a problem where one worker is far from the mean of all.

What holds only on average over the workers then fails for that worker.
"""

import math
from dataclasses import replace

import numpy as np

from theory import symbols
from theory.common import choices
from theory.proof.runs import SimulatedRun, deviation, sq_norm
from theory.testbed import Problem
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.witness import GenericProblem

SEEDS = 32  # as in the trials, whose t tests take a mean of that many runs to be normal
WORKERS = 4  # so few that a random choice takes the first one in several of the runs
STEP_SIZE = 0.03  # so small that the terms for drift do not hide an error
DIMENSION = 6  # more than the entries that a sparsifier keeps
LOW_CURVATURE = 0.3  # of all workers but the first, which has L = 1
SLOPE = 4  # of the linear terms; the first worker's gradient then exceeds G2


class _UnevenProblem(GenericProblem):
    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name. A sample's loss f_j is an f_i plus linear noise."""
        largest_gradients = self.a + np.abs(self.b)
        at_minimum = sq_norm(self.b).item()
        return super().constants | {
            "Lmax": self.L,
            symbols.L_rms.name: np.sqrt(np.mean(self.a**2)),
            "zeta2": sq_norm(np.abs(deviation(self.a)) + np.abs(self.b)).item(),
            symbols.zeta2_star.name: at_minimum,
            symbols.sigma2_star.name: at_minimum + self.sigma2,
            "zmax2": np.sum((np.abs(deviation(self.a)) + np.abs(self.b))[0] ** 2),
            "zsmax2": np.sum(self.b[0] ** 2),
            "G2": sq_norm(largest_gradients).item() + self.sigma2,
            "Gmax2": np.sum(largest_gradients[0] ** 2) + self.sigma2,
        }


class _UnevenTrial(Trial):
    def oracle(self) -> Problem:
        curvatures = np.ones((self.objectives, DIMENSION))
        if not self.options["identical"]:
            curvatures[1:] = LOW_CURVATURE

        problem = _UnevenProblem(
            n=self.objectives,
            d=DIMENSION,
            L=1.0,
            sigma2=self.options["sigma2"],
            zeta2=0.0,
            radius=1.0,
            a=curvatures,
            b=SLOPE * deviation(curvatures),
        )
        return self.with_weights(problem)


def uneven_runs(generic: SimulatedRun, identical: bool) -> list[SimulatedRun]:
    """Repeat a generic run on this problem, once per seed; with `identical`, all f_i = f."""
    options = {"identical": identical, "sigma2": generic.oracle.constants.get("sigma2", 1.0)}
    trial = _UnevenTrial(**vars(generic.trial))
    trial = replace(trial, n=WORKERS, lr=STEP_SIZE, options=options, seeds=SEEDS, step_offset=None)
    if trial.algorithm.takes_turns:  # a step is one gradient, and the run needs whole rounds
        trial = replace(trial, T=WORKERS * math.ceil(trial.T / WORKERS))
    oracle = trial.oracle()
    trajectory = simulate(trial)

    # Without a server, one number bounds all statistics of the delays.
    values = trial.values() | {"T": generic.values["T"]}
    if not trial.algorithm.takes_turns:
        values |= dict.fromkeys(("tau", "taumax", "tauavg", "tauC"), generic.delays.max())

    # The objectives are strongly convex in the box that the runs stay in.
    distances = np.abs(trajectory.query_points).max(axis=(0, 2, 3))
    values["mu"] = LOW_CURVATURE / np.hypot(1, distances.max()) ** 3
    values["growth"] = (distances[-1] / distances[0]) ** (1 / trial.T)
    values.setdefault(choices.DISTANCE_BOUND, np.sqrt(DIMENSION / 2) * distances.max())

    return [
        SimulatedRun(trial, oracle, trajectory, values, seed, generic.has_rounds)
        for seed in range(SEEDS)
    ]
