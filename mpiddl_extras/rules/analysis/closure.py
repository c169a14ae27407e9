"""A rule's programs on Gaussian moments, with the closure that predicts the built-in variants.

coin    each branch is propagated alone, and the moments are mixed
sample  s_i v_i is p v_i plus noise of the covariance Cov(s_i, s_j) E[v_i v_j'], where s_i is 1 on
        a sampled worker, with the probability p, and else 0
grads   the noises of gradients on one batch are correlated

All three are exact for least squares.

A program is the list of operations in one round, and a branch is the program for one outcome of the
round's coins. `Closure.advance` applies them to the mean and covariance of the rule's state.
"""

from collections.abc import Callable, Iterable
from itertools import combinations, combinations_with_replacement
from math import inf, nan

import numpy as np

from mpiddl_extras.rules.analysis.interpreter import convert_state, execute
from mpiddl_extras.rules.analysis.task import EVERY_WORKER, Task
from mpiddl_extras.rules.runtime.program import (
    GRADIENTS,
    INITIAL_LAYOUT,
    JointDraw,
    Key,
    Operation,
    Program,
    Round,
    mean_weights,
)
from theory.curves.algorithm import Array, Channel
from theory.curves.gaussian import Linearization
from theory.curves.moments import JointMoments, Term

Places = dict[Key, slice]  # of a program's values in the moments


def jacobian(program: Program, d: int, of_operation: Callable[[Key], Array]) -> Array:
    """Return the Jacobian of a round, given those (1 or n, d, d) of gradients and compressions."""
    size = program.vectors * d
    identity = np.eye(size).reshape(-1, d, size)
    image = execute(program, identity, lambda step, v: of_operation(step.target) @ v)
    return image.reshape(size, size)


class Closure:
    """The moments of a rule's state. Raises MemoryError if their covariance is too large."""

    def __init__(self, rounds: Iterable[Round], task: Task) -> None:
        self._rounds = iter(rounds)
        self._task = task
        self._objective = task.linearization(Channel())
        self._compressors: dict[str, Linearization] = {}
        self._jacobians: dict[Key, Array] = {}
        self._layout = INITIAL_LAYOUT
        self._moments = JointMoments(task.model.d)
        self._state = self._moments.new(task.model.x0)
        self._mean_model = self._moments.new()
        self._branches: Round = ()
        self._places: list[Places] = []  # by branch

    def advance(self, doublings: int = 0) -> float:
        """Propagate the moments through 2^doublings rounds; several must be one repeated program.

        Returns E f - f* at the workers' mean model after the first of them, or NaN if the moments
        have diverged. The other rounds keep the linearization of the first.
        """
        self._prepare(next(self._rounds))
        before = self._moments.joint(self._state)
        try:
            gap = self._run_branches(*before)
        except np.linalg.LinAlgError:
            return nan
        if doublings:
            self._leap(*before, doublings)
        return gap

    def restart(self, state: Array) -> None:
        """Continue from a known `state` (vectors, 1, d) of the last round's program."""
        self._moments.set_joint(self._state, state.ravel(), np.zeros((state.size, state.size)))

    def mean_model(self) -> tuple[Array, Array]:
        """Return the mean (1, d) and the covariance (1, d, d) of the workers' mean model."""
        x = self._layout["x"]
        self._moments.assign(self._mean_model, (mean_weights(x.stop - x.start), x))
        return self._moments.marginal(self._mean_model)

    def _prepare(self, branches: Round) -> None:
        """Lay out the moments for a round, unless it is the same as the last."""
        if branches is self._branches:
            return

        # If the state has other vectors now, move the mean and both axes of the covariance.
        program = branches[0].program
        if program.state != self._layout:
            d = self._task.model.d
            mean, covariance = self._moments.joint(self._state)
            for _ in ("rows", "columns"):
                rows = convert_state(
                    program, covariance.reshape(mean.size // d, d, -1), self._layout
                )
                covariance = rows.reshape(program.vectors * d, -1).T
            mean = convert_state(program, mean.reshape(-1, d), self._layout)
            self._layout = program.state
            self._moments = JointMoments(d)
            self._state = self._moments.new(count=program.vectors)
            self._moments.set_joint(self._state, mean, covariance)
            self._mean_model = self._moments.new()

        self._branches = branches
        self._places = [self._allocate(branch.program) for branch in branches]

    def _allocate(self, program: Program) -> Places:
        """Return places for one branch. A value gives up its place after its last use."""
        places = dict(program.state)
        in_use: set[Key] = set()
        last_reader = {key: step for step in program.operations for key in step.terms}
        for step in program.operations:
            if step.target not in places:
                places[step.target] = self._moments.new(count=program.counts[step.target])
                in_use.add(step.target)
            for key in in_use.intersection(step.terms):
                if last_reader[key] is step:
                    self._moments.release(places[key])
                    in_use.remove(key)
        for key in in_use:
            self._moments.release(places[key])
        return places

    def _run_branches(self, mean: Array, covariance: Array) -> float:
        """Run each branch from these moments, mix the results, and return the expected gap."""
        if len(self._branches) == 1:
            return self._run(self._branches[0].program, self._places[0])
        gap = 0.0
        outcomes = []
        for branch, places in zip(self._branches, self._places, strict=True):
            self._moments.set_joint(self._state, mean, covariance)
            gap += branch.probability * self._run(branch.program, places)
            outcomes.append((branch.probability, *self._moments.joint(self._state)))

        # The law of total covariance, over the branches' probabilities p and moments m and c.
        mean = sum(p * m for p, m, _ in outcomes)
        covariance = sum(p * (c + np.outer(m - mean, m - mean)) for p, m, c in outcomes)
        self._moments.set_joint(self._state, mean, covariance)
        return gap

    def _run(self, program: Program, places: Places) -> float:
        """Apply one branch to the moments, and return E f - f* after it."""
        for step in program.operations:
            # The operations of a joint draw share a batch or a sample. Their common noise is
            # computed before the first of them, and added after the last.
            is_joint = isinstance(step.option, JointDraw)
            if is_joint and step.option.sources[0] in step.terms:
                noise = self._joint_noise(step, [places[key] for key in step.option.sources])
                results = []
            self._moments.assign(places[step.target], *self._terms(step, places))
            if is_joint:
                results.append(places[step.target])
                if len(results) == len(step.option.sources):
                    for (i, j), blocks in noise.items():
                        self._moments.add_covariance(results[i], results[j], blocks)

        mean, covariance = self.mean_model()
        if not covariance.any():  # this form keeps the digits of a tiny gap
            return float(self._task.gaps(mean[None])[0])
        return float(self._objective.loss(mean, covariance) - self._task.f_star)

    def _terms(self, step: Operation, places: Places) -> list[Term]:
        """Return an operation as the (factor, variable) pairs of `JointMoments.assign`."""
        task = self._task
        if step.kind == "sum":
            return [(factor, places[key]) for key, factor in step.terms.items()]
        (source,) = (places[key] for key in step.terms)
        if step.kind == "average":
            return [(step.option, source)]
        if step.kind == "sample":
            return [(step.option.size / task.model.n, source)]

        # Gradients and compressors are linearized at the moments of their input.
        inputs = self._moments.marginal(source)
        if step.kind in GRADIENTS:  # an exact gradient is the mean of infinitely many
            affine = self._objective.gradient(*inputs, EVERY_WORKER, inf if task.exact else 1)
            affine = affine._replace(mean=affine.mean + task.shift[:, 0])
        else:
            name = repr(step.option)
            if name not in self._compressors:
                self._compressors[name] = task.linearization(step.option)
            affine = self._compressors[name].compression(*inputs)
        self._jacobians[step.target] = affine.jacobian
        return [(affine, source)]

    def _joint_noise(self, step: Operation, sources: list[slice]) -> dict[tuple[int, int], Array]:
        """Return the covariances (n, n, d, d) between the results that `_terms` leaves out."""
        n = self._task.model.n
        marginals = [self._moments.marginal(source) for source in sources]
        identity = np.eye(n)[..., None, None]
        noise = {}

        if step.kind == "sample":
            # Cov(s_i, s_j) is p (1 - p) for i = j, and -p (1 - p) / (n - 1) otherwise.
            p = step.option.size / n
            mask_covariance = p * (1 - p) * (n * identity - 1) / max(n - 1, 1)
            for i, j in combinations_with_replacement(range(len(sources)), 2):
                mean_i, _ = marginals[i]
                mean_j, _ = marginals[j]
                covariance = self._moments.covariance(sources[i], sources[j])
                second_moment = covariance + np.einsum("ia,jb->ijab", mean_i, mean_j)
                noise[i, j] = mask_covariance * second_moment
        elif not self._task.exact:
            # Each worker has its own batch, so only its own gradients are correlated.
            for i, j in combinations(range(len(sources)), 2):
                cross = (identity * self._moments.covariance(sources[i], sources[j])).sum(axis=1)
                own = self._objective.batch_covariance(marginals[i], marginals[j], cross)
                noise[i, j] = identity * own
        return noise

    def _leap(self, mean: Array, covariance: Array, doublings: int) -> None:
        """Repeat the last round, which started from these moments.

        If a round with the Jacobian A changes the mean by u and the covariance by U, the next
        changes them by A u and A U A'. These are summed by repeated squaring.
        """
        (branch,) = self._branches
        next_mean, next_covariance = self._moments.joint(self._state)
        drift = next_mean - mean
        spread = next_covariance - covariance
        power = jacobian(branch.program, self._task.model.d, self._jacobians.__getitem__)

        for doubling in range(doublings):
            if doubling:
                power = power @ power
            drift += power @ drift
            if spread.any():
                spread += power @ spread @ power.T
        self._moments.set_joint(self._state, mean + drift, covariance + (spread + spread.T) / 2)
