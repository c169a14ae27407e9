"""The graphs of a rule, as the gaps of their common eigenvectors."""

from collections import Counter
from collections.abc import Iterable
from itertools import combinations

import numpy as np
import sympy as sp

from mpiddl_extras.rules.formulas.symbols import NoFormulaError, Point, gap, numbered, rational
from theory.curves.algorithm import Array


def distinct(matrices: Iterable[Array]) -> list[Array]:
    """Return each matrix once, in their order."""
    return [*{matrix.tobytes(): matrix for matrix in matrices}.values()]


class Spectrum:
    """The gaps of symmetric `matrices` that commute, on the workers' deviations from their mean.

    `modes` has the gaps of each eigenvector, the smallest first; of a single graph, only the two
    ends. If the graphs just average within some groups or over all, `groups` is their number, and
    the modes are the deviations between and within them. Otherwise it is 0.
    """

    def __init__(self, matrices: list[Array], workers: int) -> None:
        self.matrices = matrices
        self.symbols = [numbered(gap, index) for index in range(len(matrices))]
        if not all(np.allclose(matrix, matrix.T) for matrix in matrices):
            raise NoFormulaError("the graph is not symmetric")
        if not all(np.allclose(a @ b, b @ a) for a, b in combinations(matrices, 2)):
            raise NoFormulaError("the rule's graphs have different eigenvectors")

        # Write each I - W in a basis of the deviations. Its eigenvalues there are the gaps.
        deviations = np.linalg.eigh(np.eye(workers) - 1 / workers)[1][:, 1:]
        laplacians = [np.eye(workers - 1) - deviations.T @ w @ deviations for w in matrices]
        # Irrational weights keep apart the eigenvectors on which any of the graphs differ.
        blend = sum(laplacian / np.pi**index for index, laplacian in enumerate(laplacians))
        vectors = np.linalg.eigh(blend)[1].T if matrices else [None]
        counts = Counter(
            tuple(rational(float(v @ laplacian @ v)) for laplacian in laplacians) for v in vectors
        )

        gaps = sorted(counts, key=sum)
        if len(matrices) == 1:
            del gaps[1:-1]
        self.modes: list[Point] = [dict(zip(self.symbols, mode, strict=True)) for mode in gaps]

        # Averaging within g groups has the gap 0 on the g - 1 deviations between them, and else 1.
        has_levels = len(counts) == 2 and set(gaps[0]) <= {0, 1} and set(gaps[1]) == {1}
        self.groups = counts[gaps[0]] + 1 if has_levels else 0

    @property
    def is_connected(self) -> bool:
        """Whether the graphs alone bring all workers together."""
        return not self.matrices or any(self.modes[0].values())

    def symbol_of(self, matrix: Array) -> sp.Symbol:
        """Return the gap of a matrix. One that only the first rounds use counts as the first."""
        pairs = zip(self.symbols, self.matrices, strict=True)
        return next((symbol for symbol, known in pairs if np.array_equal(matrix, known)), gap)

    def condition(self, has_relative_noise: bool) -> str:
        """Return a sentence on the graphs for which formulas hold."""
        if self.groups:
            return (
                f"On n_groups groups; here n_groups = {self.groups}. zeta² and c are the sums of "
                "their parts between and within the groups."
            )
        scope = " whose gaps are equal" if has_relative_noise else ", for each gap"
        if len(self.symbols) == 1:
            span = " to ".join(f"{float(mode[gap]):.3g}" for mode in self.modes)
            return f"On symmetric graphs{scope}; here gap = {span}."
        names = ", ".join(map(str, self.symbols))
        values = (", ".join(f"{float(v):.3g}" for v in mode.values()) for mode in self.modes)
        tuples = ", ".join(map("({})".format, dict.fromkeys(values)))
        return f"On symmetric graphs that commute{scope}; here ({names}) = {tuples}."
