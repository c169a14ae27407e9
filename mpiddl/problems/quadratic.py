"""Quadratics with a chosen spectrum: every constant is exact and many bounds are attained.

    iso    f(x) = (L/2) |x|^2               L = mu
    spec   f(x) = 1/2 sum_j a_j x_j^2       L = max a, mu = min a
    het    the same with zeta2 = 1: f_i = f + <s_i, x>, minimised at -s_i/a

Why     under a fixed step size the mean and the covariance of a linear method follow linear
        recursions, so that the expected error is known exactly.
"""

from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import require_integer, require_number

SPECTRUM = tuple(float(a) for a in np.geomspace(0.01, 1.0, 10))


def spectrum_of(values: Any, *, strict: bool = False) -> list[float]:
    """Return option `spectrum` as one or more numbers >= 0, or > 0 if `strict`."""
    entries = np.atleast_1d(np.array(values, dtype=object))  # ragged input is rejected below
    if entries.size and all(type(value) is float and 0 < value < np.inf for value in entries):
        return list(entries)  # long spectra: the general check is ten times slower
    found = [require_number("spectrum", value, strict=strict) for value in entries]
    if not found:
        raise ConfigurationError("spectrum = (): needs at least one number")
    return found


class Quadratic(SyntheticProblem):
    """f(x) = 1/2 sum_j a_j x_j^2 with noise and shifts.

    `name` is the name of the problem in results. `spectrum` (d,) holds the a_j, each at least 0.
    `options` are sigma2, zeta2, radius, layers and dtype, see `SyntheticProblem`.
    """

    def __init__(self, name: str, workers: int, seed: int, spectrum: Any, **options: Any) -> None:
        a = spectrum_of(spectrum)
        super().__init__(name, workers, seed, d=len(a), curvature=(max(a), min(a)), **options)
        self._spectrum = np.array(a, dtype=self.dtype)
        self.optimum = np.zeros(len(a)) if min(a) > 0 else None

    def _value(self, x: Array) -> float:
        return 0.5 * float(self._spectrum @ (x * x))

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        namespace(x).multiply(self._on_device(self._spectrum, x)[span], x, out=out)


@problems.register("iso")
def isotropic_quadratic(
    workers: int, seed: int, *, d: int = 10, L: float = 1.0, **options: Any
) -> Quadratic:
    """An isotropic quadratic, on which many bounds are attained.

    f(x) = (L/2) |x|^2 over `d` parameters, L > 0; `options` as in `SyntheticProblem`.
    """
    spectrum = (require_number("L", L, strict=True),) * require_integer("d", d, 1)
    return Quadratic("iso", workers, seed, spectrum, **options)


@problems.register("spec")
def diagonal_quadratic(
    workers: int, seed: int, *, spectrum: Any = SPECTRUM, **options: Any
) -> Quadratic:
    """A quadratic with a given spectrum, by default 0.01 .. 1.

    f(x) = 1/2 sum_j a_j x_j^2, the a_j >= 0 in `spectrum`; `options` as in `SyntheticProblem`.
    """
    return Quadratic("spec", workers, seed, spectrum, **options)


@problems.register("het")
def shifted_quadratics(
    workers: int, seed: int, *, spectrum: Any = SPECTRUM, zeta2: float = 1.0, **options: Any
) -> Quadratic:
    """A quadratic with a different minimiser on each worker.

    It is `diagonal_quadratic` with zeta2 = 1 by default; `options` as in `SyntheticProblem`.
    """
    return Quadratic("het", workers, seed, spectrum, zeta2=zeta2, **options)
