"""Judge all-reduce times against a plain mpi4py all-reduce (plain.py) that is timed in turn.

Limits  At most `UPPER_LIMIT` times the plain one's time. The ratios to MPI_Allreduce, the bound and
        the model are only printed: the last two rest on a beta that the library itself measures.
Bound   An all-reduce of N bytes takes at least 2 (hosts-1)/hosts N beta, regardless of the number
        of ranks per host and of how they communicate within it.
Model   `theory.communication.cost`, with free intra-host communication. Halving-doubling (nearest
        ranks first) and the hierarchical all-reduce then cost the same as with one rank per host.
Groups  One rank per host; all ranks of the first two hosts; all ranks. Emulated hosts share cores,
        so the last group is checked only on long vectors, where the links are the bottleneck.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.harness.network import measure_machine
from bench.perfmodel.machine import MachineCosts
from mpiddl.arrays import Array
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.links.plain import plain_allreduce
from mpiddl_extras.measuring.speed.collectives import MPI_ALLREDUCE, AllreduceCase, time_allreduces
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
lazy from theory.communication.cost import ALLREDUCE

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


CASES = (
    AllreduceCase(1 << 20, np.float32, calls=2, repetitions=9),
    AllreduceCase(8 << 20, np.float32, calls=1, repetitions=5),
)
LONG_BYTES = 8 << 20  # from which links, rather than shared cores, are the bottleneck
PLAIN = "plain mpi4py"
UPPER_LIMIT = 1.25  # of a time, relative to that of the plain all-reduce
AUTO_LIMITS = {Placement(2, 2): 1.15}  # tighter limits for `auto` on long vectors
EXTRAPOLATED = " ~"  # marks predictions extrapolated beyond the largest message timed


class RankGroup(NamedTuple):
    """A group of ranks, the algorithms it runs, and the smallest size to which limits apply."""

    placement: Placement
    ranks: range
    algorithms: tuple[str, ...]
    min_judged_bytes: int = 0


def rank_groups(placement: Placement) -> Iterator[RankGroup]:
    """Yield the groups of ranks to benchmark."""
    hosts, ranks = placement
    first_ranks = range(0, hosts * ranks, ranks)
    yield RankGroup(Placement(hosts, 1), first_ranks, ("ring", "halving_doubling"))
    if ranks > 1:
        algorithms = f"hierarchical:{ranks}", "halving_doubling"
        yield RankGroup(Placement(2, ranks), range(2 * ranks), algorithms)
        if hosts > 2:
            yield RankGroup(placement, range(hosts * ranks), algorithms, LONG_BYTES)


def lower_bound(nbytes: int, placement: Placement, machine: MachineCosts) -> float:
    """Return the lower bound on the time of an all-reduce of `nbytes`."""
    return 2 * (placement.hosts - 1) / placement.hosts * nbytes * machine.beta.value


def time_fixed(
    comm: MPICommunicator, placement: Placement, _: MachineCosts
) -> Iterator[Measurement]:
    """Time all-reduces in every group and yield the results on rank 0; collective."""
    for rank_group in rank_groups(placement):
        member = comm.rank in rank_group.ranks
        with comm.split(int(member)) as group:
            if member:  # the others sleep
                machine = measure_machine(group)
                for case in CASES:
                    yield from time_group(group, rank_group, case, machine)
        comm.rendezvous()


def time_auto(
    comm: MPICommunicator, placement: Placement, machine: MachineCosts
) -> Iterator[Measurement]:
    """Time `auto` on all ranks and yield the results on rank 0; collective."""
    for case in CASES:
        if timings := _time_with_plain(comm, placement, case, ["auto"]):
            label = f"auto, {case.nbytes >> 20} MB, {placement}"
            per_call = timings["auto"] / case.calls
            is_long = case.nbytes >= LONG_BYTES
            max_ratio = AUTO_LIMITS.get(placement, UPPER_LIMIT) if is_long else None
            bound = lower_bound(case.nbytes, placement, machine)
            yield summarize(label, "ms", 1e3 * per_call)
            yield summarize(label, f"x {PLAIN}", timings["auto"] / timings[PLAIN], max_ratio)
            yield summarize(label, "x lower bound", per_call / bound)
            yield summarize(label, "x as fast as MPI", timings[MPI_ALLREDUCE] / timings["auto"])


def time_group(
    comm: MPICommunicator, rank_group: RankGroup, case: AllreduceCase, machine: MachineCosts
) -> Iterator[Measurement]:
    """Time all-reduces in one group and yield the results on rank 0; collective."""
    timings = _time_with_plain(comm, rank_group.placement, case, rank_group.algorithms)
    if timings is None:
        return

    bound = lower_bound(case.nbytes, rank_group.placement, machine) * case.calls
    pieces = 2 * rank_group.placement.hosts
    where = f"{case.nbytes >> 20} MB, {rank_group.placement}"
    for name in rank_group.algorithms:
        label = f"{name}, {where}"
        max_ratio = _limit(name, rank_group, case)
        yield summarize(label, f"x {PLAIN}", timings[name] / timings[PLAIN], max_ratio)
        yield summarize(label, "x lower bound", timings[name] / bound)

        formula = "ring" if name == "ring" else "halving_doubling"
        predicted = _predicted(formula, rank_group, case, machine)
        unit = "x predicted" + EXTRAPOLATED * machine.extrapolated(case.nbytes / pieces)
        yield summarize(label, unit, timings[name] / case.calls / predicted)
        yield summarize(label, "x as fast as MPI", timings[MPI_ALLREDUCE] / timings[name])

    yield summarize(f"{PLAIN}, {where}", "x lower bound", timings[PLAIN] / bound)


def _time_with_plain(
    comm: MPICommunicator, placement: Placement, case: AllreduceCase, names: Sequence[str]
) -> dict[str, Array] | None:
    """Like `time_allreduces`, with the plain all-reduce as one more algorithm."""
    raw = comm._raw.Dup()
    scratch = np.empty(case.nbytes, np.uint8).view(case.dtype)
    plain = partial(plain_allreduce, raw, placement, scratch=scratch)
    timings = time_allreduces(comm, case, names, baselines={PLAIN: plain})
    raw.Free()
    return timings


def _limit(name: str, group: RankGroup, case: AllreduceCase) -> float | None:
    # Folding to a power of two sends whole vectors, which the plain all-reduce does not.
    members = len(group.ranks) if name == "halving_doubling" else group.placement.hosts
    folds = name != "ring" and members.bit_count() > 1
    return None if folds or case.nbytes < group.min_judged_bytes else UPPER_LIMIT


def _predicted(name: str, group: RankGroup, case: AllreduceCase, machine: MachineCosts) -> float:
    size = {"n": group.placement.hosts, "b": case.nbytes // 4, "w": 4}
    alpha = machine.alpha.value
    beta = machine.beta.value
    gamma = machine.gamma.value
    return ALLREDUCE[name].at(**size, latency=alpha, byte_time=beta, reduce_time=gamma).time
