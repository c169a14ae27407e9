"""The long-run behaviour of a linear map A, from the span of v, A v, A² v, ... (a Krylov space).

`arnoldi` finds the rate of a map that is too large to write as a matrix. `Signal` tells how fast
the error of one run grows or decays.
"""

from collections.abc import Callable
from math import inf, log, nan
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.worst_case.bases import orthogonalized
from theory.curves.algorithm import Array

MARGINAL = 1e-11  # a rate that is nearer to 1 cannot be told from it
KRYLOV_SIZES = (12, 24, 48, 96, 192)  # at which Arnoldi's method looks whether it has converged
RESIDUAL = 1e-10  # an iteration has converged once its residual is this small
HIDDEN = 1e-9  # a mode that is excited less than this does not count as shown
BLOWN_UP = 1e6  # an error that shows divergence, from the initial error 1
# If a mode has grown by this factor and the error has still not blown up, the mode started so small
# that it may be a rounding error.
FAINTEST_GROWTH = 1e18


def spectral_radius(matrix: Array) -> float:
    """Return the largest modulus of an eigenvalue."""
    return float(abs(np.linalg.eigvals(matrix)).max(initial=0))


def geometric_series(matrix: Array) -> Array:
    """Return the first column of I + matrix + matrix² + ..."""
    identity = np.eye(len(matrix))
    return np.linalg.solve(identity - matrix, identity[0])


class KrylovSpace(NamedTuple):
    """A linear map A of quadratic forms, restricted to the span of v, A v, A² v, ..."""

    forms: Array  # an orthonormal basis, one flattened form a row; the first is a multiple of v
    hessenberg: Array  # A's matrix in that basis
    rate: float  # A's largest eigenvalue, or NaN if it has not converged


def arnoldi(apply: Callable[[Array], Array], start: Array) -> KrylovSpace:
    """Run Arnoldi's method from the form v = `start`. `apply` is A, on flattened forms."""
    max_size = KRYLOV_SIZES[-1]
    forms = np.empty((max_size + 1, start.size))
    forms[0] = start.ravel() / np.linalg.norm(start)
    hessenberg = np.zeros((max_size + 1, max_size))

    for count in range(1, max_size + 1):
        # Split the image of the newest form into the known forms and a rest.
        known = forms[:count]
        image = apply(known[-1])
        hessenberg[:count, count - 1] = known @ image
        rest = orthogonalized(image, known.T)
        length = np.linalg.norm(rest)

        # Without a rest, the matrix is exact.
        matrix = hessenberg[:count, :count]
        if length <= RESIDUAL * abs(image).max(initial=1):
            return KrylovSpace(known, matrix, spectral_radius(matrix))

        # Otherwise stop once the slowest mode, and the series v + A v + ..., have converged.
        if count in KRYLOV_SIZES:
            values, vectors = np.linalg.eig(matrix)
            slowest = values.real.argmax()  # A keeps forms positive, so its largest is real
            rate = float(values[slowest].real)
            residual = abs(vectors[-1, slowest])
            if rate < 1 - MARGINAL:
                series = geometric_series(matrix)
                residual = max(residual, abs(series[-1]) / np.linalg.norm(series))
            if length * residual <= RESIDUAL:
                return KrylovSpace(known, matrix, rate)

        hessenberg[count, count - 1] = length
        forms[count] = rest / length
    return KrylovSpace(known, matrix, nan)


class Signal(NamedTuple):
    """The error after t repetitions is |outputs matrix^t start|^power."""

    outputs: Array
    matrix: Array
    start: Array
    power: int

    def minimal(self) -> Signal:
        """Return the same signal without the modes that it does not show."""
        # Keep the states that the start reaches (the controllable subspace).
        reached = _krylov_basis(self.matrix, self.start)

        # Of those, keep what the outputs see (the observable part), by the transposed map.
        # A random combination of the outputs shows every mode that one of them shows.
        output = np.random.default_rng(0).normal(size=len(self.outputs)) @ self.outputs @ reached
        modes = reached @ _krylov_basis(reached.T @ self.matrix.T @ reached, output)

        # Write the signal in the orthonormal basis `modes`.
        matrix = modes.T @ self.matrix @ modes
        return Signal(self.outputs @ modes, matrix, modes.T @ self.start, self.power)

    @property
    def rate(self) -> float:
        """The factor of the slowest mode's error in a repetition."""
        return spectral_radius(self.matrix) ** self.power

    def blown_up_after(self) -> float:
        """Return a number of repetitions after which the error exceeds BLOWN_UP, or infinity."""
        rate = self.rate
        if rate <= 1 + MARGINAL:
            return inf
        matrix = self.matrix
        repetitions = 1
        # The margin covers the distance of the run's limit from the optimum.
        while np.linalg.norm(self.outputs @ matrix @ self.start) ** self.power < 10 * BLOWN_UP:
            if repetitions * log(rate) > log(FAINTEST_GROWTH):
                return inf
            matrix = matrix @ matrix
            repetitions *= 2
        return repetitions


def _krylov_basis(matrix: Array, vector: Array) -> Array:
    """Return an orthonormal basis of the span of v, A v, A² v, ..."""
    basis = np.empty((len(vector), len(vector)))
    for count in range(len(vector)):
        shortest = HIDDEN * max(1, float(np.linalg.norm(vector)))
        vector = orthogonalized(vector, basis[:count].T)
        length = np.linalg.norm(vector)
        if length <= shortest:
            return basis[:count].T
        basis[count] = vector / length
        vector = matrix @ basis[count]
    return basis.T
