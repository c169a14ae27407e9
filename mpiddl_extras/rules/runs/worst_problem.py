"""The worst quadratics of a rule as problems that the library can train."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import sqrt
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.base import IGNORE_OVERFLOW
from mpiddl.problems.heta import NoiseBatch
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import require_integer
from mpiddl_extras.rules.worst_case.result import Quadratics, WorstCase
lazy from mpiddl_extras.rules.prover.theorem import Question
lazy from mpiddl_extras.rules.worst_case.search import find_worst_case

# A run that ends above its initial loss counts as unstable, and a comparison's target is 1 % of it.
START_OVER_FLOOR = 100  # the least ratio of R² to the floor of a problem


class WorstQuadratics(SyntheticProblem):
    """Worker i has the loss sum_j curvatures[i, j] x_j² / 2 + slopes[i, j] x_j.

    Entry j of its gradient has Gaussian noise of variances[i, j]. The optimum is 0. Each of the
    `blocks` fills as many parameters as its `dimension` says. They are scaled so that, summed over
    a block, R is `radius`, and sigma² and zeta² are those of the block's single parameter.

    If there are `fixed_delays`, a rule's stale reads take these in turn, instead of random ones.
    """

    optimum: Array
    fixed_delays: tuple[int, ...] = ()

    def __init__(self, blocks: Sequence[Quadratics], seed: int = 0, radius: float = 1) -> None:
        self.blocks = blocks
        self.radius = radius

        # A block of k parameters has 1 / sqrt(k) of its start, slope and noise in each.
        sizes = [block.dimension for block in blocks]
        scale = np.repeat(np.sqrt(sizes), sizes)
        self.curvatures = np.repeat([block.curvatures for block in blocks], sizes, axis=0).T
        self.slopes = np.repeat([block.slopes for block in blocks], sizes, axis=0).T / scale
        variances = np.repeat([block.variances for block in blocks], sizes, axis=0).T
        self.variances = variances / scale**2

        workers, d = self.curvatures.shape
        super().__init__(
            "worst_case",
            workers,
            seed,
            d=d,
            curvature=(float(self.curvatures.max()), float(self.curvatures.min())),
            sigma2=float(self.variances.sum() / workers),
        )
        self.optimum = np.zeros(d)
        self._start = radius / scale
        self.constants = replace(self.constants, zeta2=None)  # it need not be bounded away from x*

    def __repr__(self) -> str:
        blocks = " | ".join(map(str, self.blocks))
        return f"<quadratics with n = {self.workers}, d = {self.layout.size}; {blocks}>"

    def repeated(self, copies: int, seed: int = 0) -> WorstQuadratics:
        """Return the problem with `copies` times the parameters, over which a run averages."""
        copies = require_integer("copies", copies, 1)
        blocks = [block._replace(dimension=block.dimension * copies) for block in self.blocks]
        problem = WorstQuadratics(blocks, seed, self.radius)
        problem.fixed_delays = self.fixed_delays
        return problem

    def batch(self, worker: int, step: int) -> Any:
        """Return the noise plus slopes for this worker and step, and the worker."""
        noise = self.normal(worker, step) * np.sqrt(self.variances[worker])
        return NoiseBatch(noise + self.slopes[worker], worker)

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,), yielding the events of `Problem.gradient`."""
        yield PARAMS_NEEDED, 0
        with np.errstate(over="ignore", invalid="ignore"):  # training reports divergence
            out[:] = self.curvatures[batch.worker] * x + batch.noise_and_shift
        yield GRAD_READY, 0

    def _value(self, x: Array) -> float:
        return 0.5 * float(self.curvatures.mean(axis=0) @ (x * x))

    @IGNORE_OVERFLOW
    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker, exactly; float64 (d,), a new array."""
        if worker is None:
            return self.curvatures.mean(axis=0) * x
        return self.curvatures[worker] * x + self.slopes[worker]


def worst_case_of(question: Question, step_size: float) -> WorstCase:
    """Return the worst quadratics that are found under the assumptions of a theorem."""
    assumptions = question.assumptions
    smoothness = min(assumptions.L, assumptions.mean_smoothness or assumptions.L)
    found = find_worst_case(
        question.rule, question.n, step_size, float(assumptions.mu), float(smoothness)
    )
    problems = {}
    for name, block in found.quadratics.items():
        floor = 0 if name == "rate" else getattr(found, name)
        problems[name] = WorstQuadratics([block], radius=max(1, sqrt(START_OVER_FLOOR * floor)))
        problems[name].fixed_delays = found.delays.get(name, ())
    return replace(found, problems=problems)
