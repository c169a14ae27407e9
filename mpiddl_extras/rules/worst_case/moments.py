"""The rate, the noise floor and the bias of a rule for given curvatures.

The error is a quadratic form Q of the state. Its expectation one round later is a form T(Q) of the
present state, where T is linear. The rate is T's largest eigenvalue. A disturbance of the state
costs P = Q + T(Q) + T²(Q) + ... over all later rounds, and a floor is that cost for the
disturbances of one round.

Worker i has the loss h_i x² / 2 + b_i x, with the curvature h_i. A branch is one outcome of the
rule's coins, and a draw is the noise of a gradient, or the error of a sample or a compression.
"""

from functools import cached_property
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.runtime.program import GRADIENTS
from mpiddl_extras.rules.worst_case.krylov import (
    MARGINAL,
    RESIDUAL,
    Signal,
    arnoldi,
    geometric_series,
    spectral_radius,
)
from mpiddl_extras.rules.worst_case.rounds import BranchMatrices, Draw, RoundMatrices
from theory.curves.algorithm import Array

ROUNDING = 1e-11  # the error of a round's matrix, which a long run adds up to a false bias


class _Term(NamedTuple):
    """The quadratic form M' W M: the form `weights` of the vector that `matrix` gives."""

    matrix: Array
    weights: Array


Terms = list[_Term]  # their sum


class Moments:
    """A rule in one basis, at the `curvatures` (n,).

    `rate` is that of the slowest mode in a repetition, or NaN if it could not be computed. The
    floors exist if it `is_stable`. `applications` counts how often T was applied.
    """

    def __init__(self, matrices: RoundMatrices, curvatures: Array) -> None:
        self.matrices = matrices
        self.curvatures = curvatures
        self.basis = matrices.basis
        self.size = matrices.states.shape[1]
        self.branches = matrices.repeated(curvatures)

        # E[next state] = transition state + drift b, and Q is the form `error`.
        known = self.size + self.basis.size
        mean = sum(branch.probability * branch.after[:, :known] for branch in self.branches)
        self.transition, self.drift = np.hsplit(mean, [self.size])  # of the mean state, and of b
        self.error = matrices.model.T @ matrices.model

        # Without randomness T(Q) = A' Q A for the transition A, so the rate is its radius squared.
        self.applications = 0
        self.is_random = (len(self.branches) > 1 or matrices.rule.has_errors) and self.error.any()
        if self.is_random:
            self._krylov = arnoldi(self._one_round_later, self.error)
            self.rate = self._krylov.rate
            self.applications = len(self._krylov.forms)
        else:
            self.rate = spectral_radius(self.transition) ** 2
        self.is_stable = self.rate < 1 - MARGINAL

    def noise_floors(self) -> Array:
        """Return for each worker (n,) the floor if it alone has noise, with the variance n."""
        m = self.basis.size
        form = np.zeros((m, m))
        for branch, terms in zip(self.branches, self._costs, strict=True):
            for draw in branch.draws:
                if draw.kind in GRADIENTS:  # gradients on one batch have the same noise
                    blocks = _block(terms, draw.columns).reshape(-1, m, len(draw.inputs) // m, m)
                    form += branch.probability * blocks.sum(axis=(0, 2))
        return self.basis.diagonal(form) * self.matrices.rule.lr**2

    def worst_bias(self) -> tuple[float, Array]:
        """Return the largest floor without noise, and its b (n,), whose mean square is 1."""
        # The floor is a quadratic form of b. Its first part is the error of the mean's limit.
        centred = np.eye(self.basis.size) - self.basis.mean  # the workers' b sum to zero
        limit = self._limit() @ centred
        at_limit = np.vstack([limit, centred])
        form = limit.T @ self.error @ limit
        if self.is_random:  # coins, samples and compression shake the state around its mean
            for branch, (next_state, *variances) in zip(self.branches, self._costs, strict=True):
                deviation = branch.after[:, : len(at_limit)] @ at_limit - limit
                terms = [_Term(deviation, next_state.weights)]
                for variance in variances:
                    inputs = variance.matrix[:, : len(at_limit)] @ at_limit
                    terms.append(_Term(inputs, variance.weights))
                form += branch.probability * _block(terms, slice(None))

        # The worst b is the eigenvector of the form's largest eigenvalue.
        values, vectors = np.linalg.eigh(form * (self.basis.copies > 0))
        rounding = (ROUNDING + self.matrices.error) * abs(limit).max(initial=1) / (1 - self.rate)
        if values[-1] <= rounding**2:
            return 0.0, np.zeros(len(self.curvatures))
        b = self.basis.vectors @ vectors[:, -1]
        b -= b.mean()
        return values[-1] * self.matrices.rule.lr**2, b / np.sqrt(np.mean(b**2))

    def signal(self, b: Array) -> Signal:
        """Return the mean squared distance from the limit, in a run from x0 = 1 without noise."""
        coordinates = self.basis.vectors.T @ b * self.matrices.rule.lr
        start = self.matrices.start(self.curvatures, coordinates)
        if b.any():
            start = start - self._limit() @ coordinates
        start /= np.sqrt(len(b))
        if not self.is_random:
            return Signal(self.matrices.model, self.transition, start, power=2).minimal()

        # The error is T^t(Q) at the start. In Arnoldi's basis, Q is a multiple of the first form.
        outputs = np.eye(1, len(self._krylov.forms)) * np.linalg.norm(self.error)
        values = self._krylov.forms @ np.outer(start, start).ravel()
        return Signal(outputs, self._krylov.hessenberg.T, values, power=1).minimal()

    def _limit(self) -> Array:
        """Return the matrix that gives the mean state of a long run from b."""
        return np.linalg.solve(np.eye(self.size) - self.transition, self.drift)

    @cached_property
    def _costs(self) -> list[Terms]:
        """The expectation of P after each branch."""
        if self.is_random:
            factors = geometric_series(self._krylov.hessenberg) * np.linalg.norm(self.error)
            cost = (factors @ self._krylov.forms).reshape(self.size, self.size)
        else:  # each pass doubles the number of terms
            cost = self.error
            power = self.transition
            while abs(power).max(initial=0) > RESIDUAL:
                cost = cost + power.T @ cost @ power
                power = power @ power
        return [self._expectation(branch, cost) for branch in self.branches]

    def _expectation(self, branch: BranchMatrices, form: Array) -> Terms:
        """Return the expectation of a form of the next state, over samples and compressions.

        Their errors have mean zero given the past. So, from the last to the first, the square of
        each can be replaced by its variance, which is a form in earlier columns.
        """
        terms = [_Term(branch.after, form)]
        for draw in reversed(branch.draws):
            if draw.variance:
                variance = self._variance(draw, _block(terms, draw.columns))
                terms.append(_Term(draw.inputs, variance))
        return terms

    def _variance(self, draw: Draw, form: Array) -> Array:
        """Return the expectation of a form of a draw's errors, as a form of its inputs."""
        basis = self.basis
        n = len(self.curvatures)
        if draw.is_shared:
            return draw.variance * form

        # Each worker has its own error, so only the workers' own squares remain.
        result = np.empty_like(form)
        parts = [slice(first, first + basis.size) for first in range(0, len(form), basis.size)]
        for rows in parts:
            for columns in parts:
                block = form[rows, columns]
                own = basis.scaling(basis.diagonal(block))
                if draw.kind == "sample":  # two workers have -1 / (n - 1) of the variance in common
                    own = (n * own - block * (basis.copies > 0)) / (n - 1)
                result[rows, columns] = draw.variance * own
        return result

    def _one_round_later(self, flat_form: Array) -> Array:
        """Apply T to a form. Both it and the result are flattened."""
        form = flat_form.reshape(self.size, self.size)
        image = np.zeros_like(form)
        for branch in self.branches:
            terms = self._expectation(branch, form)
            image += branch.probability * _block(terms, slice(self.size))
        return (image + image.T).ravel() / 2


def _block(terms: Terms, columns: slice) -> Array:
    """Return the part of a form that belongs to some columns."""
    return sum(matrix[:, columns].T @ weights @ matrix[:, columns] for matrix, weights in terms)
