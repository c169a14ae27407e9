"""The settings in which the NumPy recursions run, for each row of the table of rates.

In each setting the library must equal the recursion. One setting has noise and nearly equal optima,
where the *leading term* of an order is the larger by far. Another has distant optima and exact
gradients, for the *added term*. Further settings vary one letter each. `theory show --claim` relies
on the exponents in these letters.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from fractions import Fraction
from math import ceil
from typing import NamedTuple

import numpy as np

from bench.rates import arrivals
from mpiddl.arrays import Array
from mpiddl.event_log import SNAPSHOT_LOG
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.runtime.record import snapshot_rounds
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.curves import hard_function
from theory.curves.hard_function import DIMENSION, HardFunction


class Term(NamedTuple):
    """The function on which one term of an order is the largest, and the values of T."""

    name: str
    sigma: float
    shift: float
    horizons: tuple[int, ...]
    start: float = hard_function.START


# The data differ, so that the mean of workers that never communicate does not converge.
LEADING = Term("leading", sigma=1.0, shift=0.1, horizons=(128, 512))
ADDED = Term("added", sigma=0.0, shift=1.0, horizons=(128, 512))
# The recursion computes the gradients of a turn one by one, so shorter runs save time.
SHORT_TERMS = (LEADING._replace(horizons=(64, 256)), ADDED._replace(horizons=(64, 256)))
IID_TERMS = (SHORT_TERMS[0]._replace(shift=0.0), SHORT_TERMS[1]._replace(shift=0.0))

FEW_WORKERS = 2  # in the leading term
WORKERS = 4  # in the added term
GROWTH = 4  # the factor by which the workers or the lead are varied
MANY_WORKERS = GROWTH * FEW_WORKERS
COMPRESSED_DIMENSION = 64  # masks add to the sampling error, and random-k must keep 1 entry in 32
EXACT_DIMENSION = 2  # without noise and masks all entries are equal, so more would only cost time

LIBRARY_ROUNDS = 3  # after any delay; from the second on, a round uses what the last one left
LIBRARY_STEPS = 256  # of one run of each row, to find faults that show only later
LIBRARY_POINTS = 32  # at which that run is compared
LIBRARY_STEP_SIZE = 2**-5  # at which no method diverges


class Setting(NamedTuple):
    """One run on the hard function. Its variant has no optimizer, since step sizes vary."""

    variant: str
    workers: int
    term: Term
    lead: int = 1  # in the arrival order of an asynchronous variant

    @property
    def is_compressed(self) -> bool:
        """Whether the variant uses random-k, the only compressor of the table."""
        return "randk" in self.variant

    @property
    def function(self) -> HardFunction:
        """The objective of the reference recursion."""
        dimension = DIMENSION if self.term.sigma else EXACT_DIMENSION
        if self.is_compressed:
            dimension = COMPRESSED_DIMENSION
        term = self.term
        return HardFunction(self.workers, term.sigma, term.shift, dimension, term.start)

    def varying(self, variable: str, variant: str) -> Setting:
        """Return the run of `variant`, with more workers or a longer lead if these are varied."""
        workers = GROWTH * self.workers if variable == "n" else self.workers
        lead = GROWTH * self.lead if variable == "s" else self.lead
        return Setting(variant, workers, self.term, lead)

    def library_run(self, seed: int, steps: int = 0) -> Run:
        """Return the first rounds as a run of the library, with at least `steps` steps."""
        variant = Variant.parse(f"{self.variant} / sgd:{LIBRARY_STEP_SIZE}")
        delay = self.lead if variant.timing_dependent else int(variant.sync.staleness)
        rounds = max(delay + LIBRARY_ROUNDS, ceil(steps / variant.sync.period))
        every = ceil(rounds / LIBRARY_POINTS)
        run = Run(variant, HardProblem(self.function, seed), rounds, eval_every=every)
        if not variant.timing_dependent:
            return run

        designed = arrivals.design(run, rounds=rounds, lead=self.lead)
        replay_order = dict(designed.replay_order)
        if not variant.architecture.has_servers:
            for worker in range(self.workers):
                replay_order[SNAPSHOT_LOG, worker] = [*snapshot_rounds(every, rounds)]
        return replace(run, replay_order=replay_order)


@dataclass(frozen=True)
class Method:
    """A row of the table, with a variant for each term.

    `varied` has, for each variable of the added term, a variant that differs from `added` only in
    that variable, and `varied_in_leading` likewise. T is always varied, and so is n in the leading
    term. `unmeasured` has the variables of a term that no setting varies.
    `faster` has the added term's exponents in variables that the theorem's term lacks.
    """

    name: str
    leading: str
    added: str = ""
    varied: Mapping[str, str] = field(default_factory=dict)
    varied_in_leading: Mapping[str, str] = field(default_factory=dict)
    unmeasured: Mapping[str, tuple[str, ...]] = field(default_factory=dict)  # by term
    lead: int = 1  # in the added term
    terms: tuple[Term, Term] = (LEADING, ADDED)
    faster: Mapping[str, Fraction] = field(default_factory=dict)

    @property
    def comparisons(self) -> list[tuple[str, Setting, Setting]]:
        """Each variable and the two runs that differ in it. For T, one run gives all values."""
        leading_term, added_term = self.terms
        leading = Setting(self.leading, FEW_WORKERS, leading_term)
        variants = {leading: {"T": self.leading, "n": self.leading, **self.varied_in_leading}}
        if self.added:
            added = Setting(self.added, WORKERS, added_term, self.lead)
            variants[added] = {"T": self.added, **self.varied}

        return [
            (variable, base, base.varying(variable, variant))
            for base in variants
            for variable, variant in variants[base].items()
        ]

    @property
    def settings(self) -> list[Setting]:
        """All runs of the row."""
        return [second for _, _, second in self.comparisons]

    @property
    def long_library_setting(self) -> Setting:
        """What the library runs for LIBRARY_STEPS steps: noise and different data at once."""
        return Setting(self.added or self.leading, WORKERS, LEADING, self.lead)


def random_k(share: float) -> str:
    """Return a compressor that attains its q = 1 / share, and under feedback its delta = share."""
    return f"randk:{share},mask=private"


def consensus_step(gap: float, delta: float) -> float:
    """Return the consensus step size for which the order of compressed gossip is stated."""
    return gap * delta / 16


def _choco(graph: str, gap: float, delta: float) -> str:
    """Return compressed gossip at its `consensus_step`."""
    return f"bsp / gossip:{graph},gamma={consensus_step(gap, delta)} / diff+{random_k(delta)}"


def _taking_turns(
    name: str, variant: str, lead: int, terms: tuple[Term, Term] = SHORT_TERMS
) -> Method:
    """Return a row in which workers update one model in turns. `variant` may have the lead {s}."""
    return Method(
        name,
        leading=variant.format(s=1),
        added=variant.format(s=lead),
        varied={"s": variant.format(s=GROWTH * lead)},
        lead=lead,
        terms=terms,
    )


GATHER = "allreduce:reduce=gather"  # the theorems compress once, and reduce=scatter does it twice
# These follow from the whole arrival order, so no option varies one of them alone.
GOSSIP_CONSTANTS = {"leading": ("pi1", "pi2"), "added": ("pi1", "Rw", "Cw", "Dw")}
# Under random-k the workers' residuals are independent, so their mean has 1 / n of their variance.
# The theorems cover every contraction, and cannot use that.
INDEPENDENT_RESIDUALS = {"n": Fraction(-1, 3)}

# With gamma, the complete graph has the same spectral gap for every n.
METHODS = (
    Method("Synchronous SGD", leading="bsp / allreduce"),
    Method(
        "Local SGD",
        leading="local:2 / allreduce",
        added="local:16 / allreduce",
        varied={"H": "local:64 / allreduce", "n": "local:16 / allreduce"},
        varied_in_leading={"H": "local:4 / allreduce"},
    ),
    Method(
        "Pipelined SGD",
        leading="ssp:1 / allreduce",
        added="ssp:8 / allreduce",
        varied={"tau": "ssp:32 / allreduce"},
    ),
    Method(
        "Gossip",
        leading="bsp / gossip:complete,gamma=0.875,order=cta",
        added="bsp / gossip:ring,gamma=0.25,order=cta",
        varied={"p": "bsp / gossip:ring,gamma=0.0625,order=cta"},
    ),
    Method(
        "Local gossip",
        leading="local:2 / gossip:complete,gamma=0.875",
        added="local:2 / gossip:ring,gamma=0.25",
        varied={
            "H": "local:8 / gossip:ring,gamma=0.25",
            "p": "local:2 / gossip:ring,gamma=0.0625",
        },
    ),
    Method(
        "Quantization",
        leading=f"bsp / {GATHER} / {random_k(1 / 2)}",
        added=f"bsp / {GATHER} / {random_k(1 / 8)}",
        varied={
            "q": f"bsp / {GATHER} / {random_k(1 / 32)}",
            "n": f"bsp / {GATHER} / {random_k(1 / 8)}",
        },
        varied_in_leading={"q": f"bsp / {GATHER} / {random_k(1 / 8)}"},
    ),
    Method(
        "Local quantization",
        leading=f"local:2 / {GATHER} / {random_k(1 / 2)}",
        added=f"local:2 / {GATHER} / {random_k(1 / 8)}",
        varied={
            "H": f"local:8 / {GATHER} / {random_k(1 / 8)}",
            "q": f"local:2 / {GATHER} / {random_k(1 / 32)}",
            "n": f"local:2 / {GATHER} / {random_k(1 / 8)}",
        },
        varied_in_leading={"q": f"local:2 / {GATHER} / {random_k(1 / 8)}"},
    ),
    Method(
        "Error feedback",
        leading=f"bsp / {GATHER} / ef+{random_k(3 / 4)}",
        added=f"bsp / {GATHER} / ef+{random_k(1 / 8)}",
        varied={
            "delta": f"bsp / {GATHER} / ef+{random_k(1 / 32)}",
            "n": f"bsp / {GATHER} / ef+{random_k(1 / 8)}",
        },
        faster=INDEPENDENT_RESIDUALS,
    ),
    Method(
        "Local error feedback",
        leading=f"local:2 / {GATHER} / ef+{random_k(3 / 4)}",
        added=f"local:2 / {GATHER} / ef+{random_k(1 / 8)}",
        varied={
            "H": f"local:8 / {GATHER} / ef+{random_k(1 / 8)}",
            "delta": f"local:2 / {GATHER} / ef+{random_k(1 / 32)}",
            "n": f"local:2 / {GATHER} / ef+{random_k(1 / 8)}",
        },
        faster=INDEPENDENT_RESIDUALS,
    ),
    Method(
        "Compressed gossip",
        # The leading term has no consensus step size. A large one keeps the added term small.
        leading=f"bsp / gossip:complete,gamma=0.75 / diff+{random_k(7 / 8)}",
        added=_choco("complete", gap=1, delta=1 / 2),
        varied={
            "delta": _choco("complete", gap=1, delta=1 / 4),
            "p": _choco("ring", gap=2 / 3, delta=1 / 2),
        },
    ),
    _taking_turns("SSP", "ssp:{s} / ps:servers=1", lead=4),
    _taking_turns("ASP", "asp / ps:servers=1", lead=4),
    _taking_turns("ASP, IID data", "asp / ps:servers=1", lead=16, terms=IID_TERMS),
    _taking_turns("Eager-SGD", "asp / allreduce:quorum=solo", lead=4),
    Method(
        "Stale gossip",
        leading="ssp:1 / gossip:complete,gamma=0.5",
        added="ssp:3 / gossip:ring,gamma=0.25",
        lead=3,
        terms=SHORT_TERMS,
        unmeasured=GOSSIP_CONSTANTS,
    ),
    Method(
        "Asynchronous gossip",
        leading="asp / gossip:complete,gamma=0.875",
        added="asp / gossip:ring,gamma=0.5",
        lead=7,
        terms=SHORT_TERMS,
        unmeasured=GOSSIP_CONSTANTS,
    ),
    Method(
        "AD-PSGD",
        leading="asp / pairwise:complete",
        added="asp / pairwise:complete",
        unmeasured={"added": ("Rw", "Cw", "Dw")},
    ),
)
QUICK_METHODS = ("Synchronous SGD", "Local SGD", "Error feedback")


class HardProblem(SyntheticProblem):
    """The hard function as a problem that the library trains, with the library's own noise."""

    optimum = None

    def __init__(self, function: HardFunction, seed: int) -> None:
        super().__init__(
            "hard function",
            function.n,
            seed,
            d=function.dimension,
            curvature=(function.constants["L"], None),
            sigma2=function.dimension * function.sigma**2,
            radius=float(np.linalg.norm(function.x0)),
        )
        self._function = function

    def _value(self, x: Array) -> float:
        return float(self._function.loss(x))

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        out[...] = hard_function.slopes(x)

    def batch(self, worker: int, step: int) -> tuple[int, Array]:
        """Return the worker and its noise."""
        return worker, super().batch(worker, step)

    def gradient(
        self, x: Array, batch: tuple[int, Array], out: Array
    ) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` into `out`, yielding the events of a model with one layer."""
        worker, noise = batch
        difference = self._function.differences[worker]
        yield PARAMS_NEEDED, 0
        out[...] = (1 + difference) * hard_function.slopes(x) + difference * self._function.shift
        out += noise
        yield GRAD_READY, 0
