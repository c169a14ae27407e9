"""The runs of the library on which each row of the table of rates is measured.

An order has a *leading term*, which comes from gradient noise, and an *added term*, which the
method pays for saving communication. The first is measured with noise on equal data, and the second
with exact gradients on data that differ. Most methods also add a term of the noise, which would
hide the leading one. So that has an experiment of its own, in which the method saves little.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from math import log2

from bench.output.schema import ADDED, CONVEX, LEADING, LOSSES, NONCONVEX, STRONGLY_CONVEX
from bench.rates.methods import GATHER, consensus_step, random_k

Values = Mapping[str, float]  # of n and a method's letters, such as H

FEW_WORKERS = 2  # of every run in which n is not varied
MPI_ROW = "Local SGD"  # whose leading term is measured on real ranks
MIN_MPI_WORKERS = 4  # an exponent needs at least a doubling
MAX_MPI_WORKERS = 128  # more would need longer runs for the leading term to be the largest


@dataclass(frozen=True)
class Experiment:
    """A run with the `base` values, and further runs that each change n or one letter."""

    terms: tuple[str, ...]
    variant: Callable[..., str]  # takes n and the letters
    letters: Mapping[str, tuple[float, float]] = field(default_factory=dict)  # base, other value
    fixed: Values = field(default_factory=dict)  # letters that keep one value
    workers: tuple[int, ...] = (FEW_WORKERS, 4)
    workers_for: Mapping[str, tuple[int, int]] = field(default_factory=dict)  # by letter
    losses: tuple[str, ...] = LOSSES
    steps: int = 1024  # far above the period, the delay and the compression ratio
    letter_steps: int = 0  # if the letters are varied at a lower value of T
    sigma: float = 2.5  # the deviation of the noise
    zeta: float = 1.5  # by how much the workers' slopes differ
    spread: float = 1.0  # by how much their curvatures differ
    has_strong_masks: bool = False  # whether random-k causes most of the error
    by_worker: bool = False  # whether the error is taken at each model read, or at their mean
    pauses: bool = False  # whether the library must enforce the lead, in place of a replay
    under_mpi: bool = False

    @property
    def base(self) -> dict[str, float]:
        """The values of the run in which T is varied."""
        firsts = {letter: first for letter, (first, _) in self.letters.items()}
        return {"n": FEW_WORKERS, **self.fixed, **firsts}


def leading(variant: Callable[..., str], **letters: tuple[float, float]) -> Experiment:
    """Return the experiment for a leading term."""
    return Experiment((LEADING,), variant, letters, workers=(FEW_WORKERS, 8), letter_steps=256)


def added(variant: Callable[..., str], **letters: tuple[float, float]) -> Experiment:
    """Return the experiment for an added term."""
    return Experiment((ADDED,), variant, letters)


def both_terms(variant: Callable[..., str], **letters: tuple[float, float]) -> Experiment:
    """Return an experiment whose runs show both terms."""
    return Experiment((LEADING, ADDED), variant, letters, workers=(FEW_WORKERS, 8))


def on_four_workers(experiment: Experiment) -> Experiment:
    """Return a cheaper experiment, for a method whose rounds cost the square of n."""
    return replace(experiment, workers=(FEW_WORKERS, 4))


def with_masks(experiment: Experiment) -> Experiment:
    """Return an experiment with random-k, whose masks cause far more error than all else."""
    return replace(on_four_workers(experiment), has_strong_masks=True, spread=0.125)


def on_ranks(experiment: Experiment, ranks: int) -> Experiment:
    """Return an experiment under MPI, whose workers double until they fill the job."""
    most = min(ranks, MAX_MPI_WORKERS)
    doublings = (2**power for power in range(1, (most - 1).bit_length()))
    return replace(experiment, workers=(*doublings, most), under_mpi=True)


def _synchronous(n: int) -> str:
    return "bsp / allreduce"


def _local(n: int, H: int) -> str:
    return f"local:{H} / allreduce"


def _pipelined(n: int, tau: int) -> str:
    return f"ssp:{tau} / allreduce"


def _graph(n: int, p: float) -> str:
    """Return a hypercube with the spectral gap p. It mixes its two halves most slowly."""
    return f"gossip:hypercube,gamma={p * (log2(n) + 1) / 2}"


def _gossip_while_stepping(n: int, p: float) -> str:
    return f"bsp / {_graph(n, p)},order=cta"


def _gossip(n: int, p: float, H: int = 1) -> str:
    return f"{_every(H)} / {_graph(n, p)}"


def _every(H: int) -> str:
    return f"local:{H}" if H > 1 else "bsp"


def _quantized(n: int, q: float, H: int = 1) -> str:
    return f"{_every(H)} / {GATHER} / {random_k(1 / q)}"


def _error_feedback(n: int, delta: float, H: int = 1) -> str:
    return f"{_every(H)} / {GATHER} / ef+{random_k(delta)}"


RING_GAP = 2 / 3  # of a ring of four


def _compressed_gossip(n: int, p: float, delta: float, gamma: float) -> str:
    graph = {1: "complete", RING_GAP: "ring"}[p]
    return f"bsp / gossip:{graph},gamma={gamma} / diff+{random_k(delta)}"


def _slow_compressed_gossip(n: int, p: float, delta: float, gamma: float) -> str:
    """Return compressed gossip whose consensus step is p `gamma`, to follow p as in the table."""
    return _compressed_gossip(n, p, delta, p * gamma)


def _stale_server(n: int, s: int) -> str:
    return f"ssp:{s} / ps:servers=1"


def _asynchronous_server(n: int, s: int) -> str:
    return "asp / ps:servers=1"


def _eager(n: int, s: int) -> str:
    return "asp / allreduce:quorum=solo"


def _stale_gossip(n: int, s: int, p: float) -> str:
    return f"ssp:{s} / {_graph(n, p)}"


def _asynchronous_gossip(n: int, s: int, p: float) -> str:
    return f"asp / {_graph(n, p)}"


def _pairwise(n: int, s: int) -> str:
    return "asp / pairwise:complete"


def _taking_turns(variant: Callable[..., str]) -> Experiment:
    """Return the added term of a method in which each worker in turn sends s updates.

    Single steps and random partners add errors of their own, which only long turns make small.
    """
    return replace(added(variant, s=(16, 64)), by_worker=True, steps=2048)


def _light_feedback(**letters: tuple[float, float]) -> Experiment:
    """Return the leading term of error feedback, in runs so long that residuals hardly delay it."""
    experiment = leading(_error_feedback, **letters, delta=(15 / 16, 9 / 16))
    return replace(on_four_workers(experiment), letter_steps=512)


def _gossip_row(variant: Callable[..., str], *losses: str) -> tuple[Experiment, ...]:
    terms = leading(variant, p=(1 / 2, 1 / 4)), added(variant, p=(1 / 8, 1 / 32))
    return tuple(replace(experiment, losses=losses) for experiment in terms)


# By the name of the row. Where s is not in the variant, it is the lead of the arrival order.
EXPERIMENTS: dict[str, tuple[Experiment, ...]] = {
    "Synchronous SGD": (both_terms(_synchronous),),
    "Local SGD": (
        leading(_local, H=(2, 4)),
        replace(added(_local, H=(16, 64)), steps=2048),
    ),
    "Pipelined SGD": (leading(_pipelined, tau=(1, 2)), added(_pipelined, tau=(8, 32))),
    "Gossip": (
        *_gossip_row(_gossip_while_stepping, NONCONVEX),
        *_gossip_row(_gossip, CONVEX, STRONGLY_CONVEX),
    ),
    "Local gossip": (
        leading(_gossip, H=(2, 4), p=(1 / 2, 1 / 4)),
        replace(added(_gossip, H=(2, 8), p=(1 / 8, 1 / 32)), steps=2048),
    ),
    "Quantization": (replace(with_masks(both_terms(_quantized, q=(4, 16))), sigma=1.3, zeta=1.25),),
    "Local quantization": (
        replace(
            with_masks(both_terms(_quantized, H=(2, 6), q=(4, 16))),
            steps=1152,
            sigma=1.3,
            zeta=1.25,
        ),
    ),
    "Error feedback": (
        _light_feedback(),
        with_masks(added(_error_feedback, delta=(1 / 6, 1 / 24))),
    ),
    "Local error feedback": (
        _light_feedback(H=(2, 4)),
        replace(with_masks(added(_error_feedback, H=(2, 6), delta=(1 / 9, 1 / 27))), steps=1536),
    ),
    "Compressed gossip": (
        # The leading term has no consensus step size. One near its limit keeps the drift small.
        replace(
            on_four_workers(leading(_compressed_gossip, p=(1, RING_GAP), delta=(15 / 16, 5 / 8))),
            fixed={"gamma": 1 / 4},
            workers_for={"p": (4, 4)},
        ),
        replace(
            added(
                _slow_compressed_gossip,
                p=(1, RING_GAP),
                gamma=(consensus_step(1, 3 / 4), consensus_step(1, 3 / 8)),
            ),
            fixed={"delta": 3 / 4},
            workers_for={"p": (2, 4)},  # cheaper, and the runs for n show that it has no effect
            steps=1536,
            zeta=0.8,
        ),
    ),
    "SSP": (
        replace(leading(_stale_server, s=(1, 2)), pauses=True),
        replace(added(_stale_server, s=(5, 20)), pauses=True, by_worker=True),
    ),
    "ASP": (leading(_asynchronous_server, s=(1, 2)), _taking_turns(_asynchronous_server)),
    "ASP, IID data": (both_terms(_asynchronous_server, s=(8, 32)),),
    "Eager-SGD": (on_four_workers(leading(_eager, s=(1, 2))), _taking_turns(_eager)),
    "Stale gossip": (
        replace(leading(_stale_gossip, p=(1 / 4, 1 / 8)), fixed={"s": 1}),
        replace(added(_stale_gossip, p=(1 / 8, 1 / 32)), fixed={"s": 2}),
    ),
    "Asynchronous gossip": (
        replace(leading(_asynchronous_gossip, s=(1, 3)), fixed={"p": 1 / 2}),
        replace(added(_asynchronous_gossip, s=(3, 15)), fixed={"p": 1 / 2}),
    ),
    "AD-PSGD": (leading(_pairwise, s=(1, 4)), _taking_turns(_pairwise)),
}
