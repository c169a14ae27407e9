"""A traced rule on quadratics with one parameter, as matrices.

Each value is a matrix. Its rows are the coordinates of a `Basis`. Its columns are the state before
the round, the workers' gradients b at the optimum, and the new random errors of each call.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import lcm
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.stand_ins import Opaque
from mpiddl_extras.rules.runtime.program import GRADIENTS, Branch, Key, Operation, Program
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.tracing import Cycle, Rule
from mpiddl_extras.rules.worst_case.bases import Basis, orthogonalized
from theory.common.choices import SCALED_SIGN
from theory.curves.algorithm import Array, Channel

LOSSLESS_ON_ONE_ENTRY = ("topk", "qsgd", SCALED_SIGN)
NEGLIGIBLE = 1e-12  # a new direction that is shorter is a rounding error; vectors are of size 1
EPSILON = 1e-14  # the rounding error of such a vector
MAX_ENTRIES = 10**7  # workers times parameters, of a problem that is easily held in memory
MAX_STATE = 256  # numbers in the state of all workers, up to which a graph's workers may differ
MAX_GRAPH = 1024  # workers, up to which the eigenvectors of a graph are computed
ROUND_DIMENSION = 1000  # for a ratio of rand-k that no problem of such a size meets exactly


class LinearRule:
    """The `first` rounds of a rule, and the one that is `repeated`; else NotTraceable.

    If the rule has a cycle, `repeated` stands for all its `period` rounds. `dimension` is a number
    of parameters on which the rule treats each like a problem of its own. `lossless` names the
    compressors that are not linear, and that are harmless because that number is 1.
    """

    def __init__(self, rule: Rule, n: int, lr: float, cycle: Cycle | None = None) -> None:
        self.n = n
        self.lr = lr
        cycle = cycle or rule.cycle(n, lr)
        if cycle is None:
            raise NotTraceable("the rule's rounds do not repeat")
        self.period = cycle.length
        *self.first, self.repeated = rule.unrolled(n, lr, cycle)

        # The names of the state, and the mixing matrices other than the plain mean.
        programs = [
            branch.program for branches in (*self.first, self.repeated) for branch in branches
        ]
        operations = [operation for program in programs for operation in program.operations]
        self.names = [*dict.fromkeys(name for program in programs for name in program.state)]
        self.graphs = {
            id(operation.option): operation.option
            for operation in operations
            if operation.kind == "average" and (operation.option != 1 / n).any()
        }

        # Rand-k is linear for a given mask. Any other compressor must be exact on this problem.
        channels = [channel for program in programs for channel in program.channels.values()]
        channels = [channel for channel in channels if not channel.lossless]
        sparsifiers = [channel for channel in channels if channel.compressor == "randk"]
        self.dimension = _dimension_for(sparsifiers, n)
        try:
            replace(rule, dimension=Opaque()).unrolled(n, lr, cycle)  # type: ignore[arg-type]
        except NotTraceable:  # the rule asks for the length of a vector
            self.dimension = rule.dimension
        if n * self.dimension > MAX_ENTRIES:
            raise NotTraceable(f"{self.dimension:,} parameters on {n} workers are too many")
        self.lossless = sorted({channel.compressor for channel in channels} - {"randk"})
        for channel in channels:
            is_harmless = channel.compressor in LOSSLESS_ON_ONE_ENTRY and self.dimension == 1
            if channel.memory or not (channel.compressor == "randk" or is_harmless):
                raise NotTraceable(f"the compressor {channel.compressor} is not linear")
        self.has_errors = bool(sparsifiers) or any(step.kind == "sample" for step in operations)

        # The typical size of each state vector. It may take a round per name to reach them all.
        self.units: dict[Key, float] = {"x": 1.0}
        for program in programs * len(self.names):
            sizes = self._sizes(program)
            self.units |= {name: sizes[name] for name in program.state if not self.units.get(name)}
        self.sizes = {program: self._sizes(program) for program in programs}

    def add_branches(self, other: LinearRule) -> None:
        """Add the repeated branches of a rule that differs only in its fixed delays."""
        self.repeated += other.repeated
        self.graphs |= other.graphs
        self.sizes |= other.sizes

    def _sizes(self, program: Program) -> dict[Key, float]:
        """Return the typical size of each value, if the model and a step have the size 1."""
        sizes = dict(self.units)
        for kind, target, terms, _ in program.operations:
            if kind in GRADIENTS:
                sizes[target] = 1 / self.lr
            else:
                sizes[target] = max(
                    abs(factor) * sizes.get(key, 0) for key, factor in terms.items()
                )
        return sizes


def _dimension_for(sparsifiers: Sequence[Channel], n: int) -> int:
    """Return a number of parameters of which each rand-k keeps its ratio, or little more."""
    ratios = [exact(channel.options["ratio"]) for channel in sparsifiers]
    dimension = lcm(*(ratio.denominator for ratio in ratios))
    kept = [channel.entries_kept(dimension) for channel in sparsifiers]
    is_exact = kept == [ratio * dimension for ratio in ratios]
    return dimension if is_exact and n * dimension <= MAX_ENTRIES else ROUND_DIMENSION


def _is_random(operation: Operation) -> bool:
    """Return whether an operation adds an error whose mean is zero."""
    if operation.kind == "compress":
        return bool(operation.option.compressor == "randk")
    return operation.kind not in ("sum", "average", "copy")


class Draw(NamedTuple):
    """Calls that share their random numbers, with the `columns` of their errors.

    `inputs` has their arguments, one below the other. The variance of a compression's or a sample's
    error is `variance` times the square of its input.
    """

    kind: str
    columns: slice
    inputs: Array
    variance: float = 0
    is_shared: bool = False


class BranchMatrices(NamedTuple):
    """The state `after` a round for one outcome of its coins, and the round's `draws`."""

    probability: float
    after: Array
    draws: list[Draw]


class RoundMatrices:
    """A rule in one basis. Every value is measured in units of its typical size.

    The rule's state holds combinations that never change, such as the sum of SCAFFOLD's
    corrections, and others that nothing reads. They would pass for slow modes. So `states` spans
    only what a run can reach and what then matters, whatever the curvatures are. `error` is
    how far rounding may have turned it, which is more if some direction is barely reached.
    """

    def __init__(self, rule: LinearRule, basis: Basis) -> None:
        self.rule = rule
        self.basis = basis
        m = basis.size
        vectors = basis.vectors
        self._graphs = {key: vectors.T @ graph @ vectors for key, graph in rule.graphs.items()}
        self._x0 = np.zeros((len(rule.names) * m, 1))
        self._x0[:m, 0] = basis.ones  # x is the first name

        # What a run reaches: from x0 through the first rounds, and then by the repeated one. Each
        # gradient has free columns of its own, so a Hessian of zero stands for all.
        self.error = 0.0
        zero_hessian = np.zeros((m, m))
        reached = self._span([], self._x0 / np.sqrt(rule.n))
        for branches in rule.first:
            states = [self._run(branch, reached, zero_hessian).after for branch in branches]
            reached = self._span([], np.hstack(states))
        size = len(self._x0)
        results = [self._run(branch, np.eye(size), zero_hessian) for branch in rule.repeated]
        maps = [branch.after[:, :size] for branch in results]
        reached = self._span(
            maps, np.hstack([reached, *(branch.after[:, size:] for branch in results)])
        )

        # Of that, what matters: whatever sooner or later enters x or the input of a draw.
        read = [draw.inputs[:, :size] for branch in results for draw in branch.draws]
        outputs = np.vstack([np.eye(m, size), *read]) @ reached
        self.states = reached @ self._span(
            [reached.T @ matrix.T @ reached for matrix in maps], outputs.T
        )
        self.model = self.states[:m]  # x as a function of the state

    def repeated(self, curvatures: Array) -> list[BranchMatrices]:
        """Return the repeated round for the workers' `curvatures` (n,), on the `states`."""
        hessian = self.basis.scaling(curvatures)
        results = [self._run(branch, self.states, hessian) for branch in self.rule.repeated]
        return [branch._replace(after=self.states.T @ branch.after) for branch in results]

    def start(self, curvatures: Array, b: Array) -> Array:
        """Return the mean state after the first rounds from x0 = 1, given b (m,) in its units."""
        state = self._x0
        for branches in self.rule.first:
            results = [
                self._run(branch, state, self.basis.scaling(curvatures)) for branch in branches
            ]
            mean: Array = sum(
                branch.probability * branch.after[:, : 1 + len(b)] for branch in results
            )
            state = mean @ np.append(1, b)[:, None]
        return self.states.T @ state[:, 0]

    def _run(self, branch: Branch, states: Array, hessian: Array) -> BranchMatrices:
        """Execute one branch on matrices, starting from the columns `states`."""
        program = branch.program
        rule = self.rule
        m = self.basis.size

        # The columns: `known` for the state, m for b, and m for the error of each random call.
        known = states.shape[1]
        width = known + m * (1 + sum(map(_is_random, program.operations)))
        before = np.zeros((len(rule.names), m, width))
        before[..., :known] = states.reshape(len(rule.names), m, known)
        values = {name: before[row] * rule.units[name] for row, name in enumerate(rule.names)}
        b = np.eye(m, width, known) / rule.lr

        draws: list[Draw] = []
        column = known + m
        for operation in program.operations:
            kind, target, terms, option = operation
            v: Array = sum(factor * values[key] for key, factor in terms.items())
            if kind == "average":
                v = self._graphs.get(id(option), self.basis.mean) @ v
            elif _is_random(operation):
                size = rule.sizes[program][target] or 1
                error = np.eye(m, width, column) * size
                draw = Draw(kind, slice(column, column + m), v / size)
                column += m

                if kind in GRADIENTS:
                    draw = draw._replace(inputs=v)
                    v = hessian @ v + b + error
                elif kind == "sample":
                    kept = option.size / rule.n
                    draw = draw._replace(variance=kept * (1 - kept))
                    v = kept * v + error
                else:  # rand-k
                    is_shared = program.counts[target] == 1
                    omega = option.constants(rule.dimension)["omega"]
                    draw = draw._replace(variance=omega, is_shared=is_shared)
                    v = v + (self.basis.mean @ error if is_shared else error)

                # A later call on the same batch or sample joins the draw of the earlier one.
                if kind in ("grads", "sample") and option.sources[0] not in terms:
                    earlier = draws.pop()
                    inputs = np.vstack([earlier.inputs, draw.inputs])
                    draw = draw._replace(
                        columns=slice(earlier.columns.start, column), inputs=inputs
                    )
                draws.append(draw)
            values[target] = v

        # The new state, in its units.
        after = np.zeros_like(before)
        for row, name in enumerate(rule.names):
            if name in program.state and rule.units[name]:
                after[row] = values[name] / rule.units[name]
        return BranchMatrices(branch.probability, after.reshape(-1, width), draws)

    def _span(self, maps: Sequence[Array], vectors: Array) -> Array:
        """Return an orthonormal basis of the least subspace with `vectors` that `maps` keep.

        A new direction is mapped at the length at which it was found, so its error does not grow.
        """
        basis = vectors[:, :0]
        shortest = NEGLIGIBLE * max(abs(matrix).max(initial=1) for matrix in (vectors, *maps))
        while vectors.size:
            vectors = orthogonalized(vectors, basis)
            directions, lengths, _ = np.linalg.svd(vectors, full_matrices=False)
            new = directions[:, lengths > shortest]
            new = np.linalg.qr(new - basis @ (basis.T @ new)).Q
            basis = np.hstack([basis, new])

            lengths = lengths[lengths > shortest].clip(max=1)
            self.error = max(self.error, EPSILON / lengths.min(initial=1))
            new = new * lengths
            vectors = np.hstack([new[:, :0], *(matrix @ new for matrix in maps)])
        return basis
