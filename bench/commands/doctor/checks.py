"""The findings that follow from the facts of a job's ranks."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from bench.commands.doctor.probe import NOT_TRIED, RankInfo
from bench.harness.arithmetic import ROUNDING_REMEDY, describe_mismatch
from bench.output.numbers import count, size
from mpiddl.comm.out_of_band import format_ranks

MIN_SHM_BYTES = 256 << 20  # MPI's own buffers are there too, and a container has 64 MB
ONE_THREAD = "export OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1 MKL_NUM_THREADS=1"


class Finding(NamedTuple):
    """One line of the report. Only an error prevents training on CPUs."""

    topic: str
    status: Literal["ok", "note", "warning", "error"]
    text: str
    remedy: str = ""


def _check(topic: str, text: str, fault: object, remedy: str) -> Finding:
    """Return a warning with its remedy if `fault` is true, and otherwise "ok"."""
    return Finding(topic, "warning", text, remedy) if fault else Finding(topic, "ok", text)


def findings(ranks: Sequence[RankInfo]) -> Iterator[Finding]:
    """Yield the findings by topic; per-node topics have one for each node."""
    nodes = defaultdict[int, list[RankInfo]](list)
    for rank in ranks:
        nodes[rank.node].append(rank)
    placement = ", ".join(f"{node[0].host}: {count(len(node), 'rank')}" for node in nodes.values())
    uneven = len({len(node) for node in nodes.values()}) > 1
    remedy = "start equally many ranks on each node, as with srun --ntasks-per-node"
    yield _check("nodes", f"{count(len(nodes), 'node')} ({placement})", uneven, remedy)

    for check in (_cores, _blas_threads, _shared_memory):
        yield from map(check, nodes.values())
    if len(ranks) > 1:
        mismatch = describe_mismatch([rank.rounding_hash for rank in ranks])
        yield _check("arithmetic", mismatch or "all ranks round alike", mismatch, ROUNDING_REMEDY)
    yield from _gpus(ranks)
    yield _cuda_aware(ranks)


def _core_count(node: Sequence[RankInfo]) -> int:
    return len({core for rank in node for core in rank.cores})


def _cores(node: Sequence[RankInfo]) -> Finding:
    cores = _core_count(node)
    text = f"{node[0].host}: {count(len(node), 'rank')} on {count(cores, 'core')}"
    remedy = "for timings, start at most one rank per core; curves and bytes are unaffected"
    return _check("cores", text, len(node) > cores, remedy)


def _blas_threads(node: Sequence[RankInfo]) -> Finding:
    threads = [rank.blas_threads or len(rank.cores) for rank in node]
    unset = not all(rank.blas_threads for rank in node)
    text = f"{node[0].host}: {max(threads)} per rank"
    if unset:
        text += " (not set: one per core)"
    remedy = f"keep the ranks' threads from competing for cores: {ONE_THREAD}"
    if len(node) == 1 and unset and threads[0] > 1:
        return Finding("BLAS threads", "note", text, f"with several ranks per node, {ONE_THREAD}")
    return _check("BLAS threads", text, sum(threads) > max(_core_count(node), len(node)), remedy)


def _shared_memory(node: Sequence[RankInfo]) -> Finding:
    free = node[0].shm_free
    error = node[0].shm_error
    text = "no /dev/shm" if free is None else f"{size(free)} free in /dev/shm"
    if error:
        text += f"; allreduce:auto falls back to messages ({error})"
    small = free is not None and free < MIN_SHM_BYTES
    remedy = "enlarge /dev/shm, as with docker run --shm-size=1g"
    return _check("shared memory", f"{node[0].host}: {text}", error or small, remedy)


def _gpus(ranks: Sequence[RankInfo]) -> Iterator[Finding]:
    ranks_by_gpu = defaultdict[tuple[int, str], list[int]](list)
    errors = defaultdict[str, list[int]](list)
    for number, rank in enumerate(ranks):
        if rank.gpu:
            ranks_by_gpu[rank.node, rank.gpu].append(number)
        else:
            errors[rank.gpu_error].append(number)

    for (_, gpu), numbers in ranks_by_gpu.items():
        text = f"{format_ranks(numbers)}: {gpu} of {ranks[numbers[0]].host}"
        yield _check("GPU", text, len(numbers) > 1, "start at most one rank per visible GPU")
    for error, numbers in errors.items():
        cause, _, remedy = error.rpartition(": ")
        text = f"none on {format_ranks(numbers)}: {cause}"
        yield Finding("GPU", "warning" if ranks_by_gpu else "note", text, remedy)

    # A rank chooses its GPU by the launcher's node-local rank, which should be MPI's.
    mismatched = []
    for number, rank in enumerate(ranks):
        if rank.gpu and rank.local_rank not in (None, rank.launcher_local_rank):
            mismatched.append(number)
    if mismatched:
        text = f"the launcher's node-local rank differs from MPI's on {format_ranks(mismatched)}"
        yield Finding("GPU", "warning", text, "export each process's node-local rank as LOCAL_RANK")


def _cuda_aware(ranks: Sequence[RankInfo]) -> Finding:
    topic = "CUDA-aware MPI"
    if ranks[0].cuda_aware is None:
        return Finding(topic, "note", "unknown until MPI starts")
    if all(rank.cuda_aware for rank in ranks):
        return Finding(topic, "ok", "yes: direct messages between GPU buffers arrived intact")

    fault = ranks[0].direct_fault
    if fault == NOT_TRIED:
        text = f"claimed by the library or by MPIDDL_CUDA_AWARE, but {fault}"
        return Finding(topic, "note", text, "run doctor on two or more ranks that all have a GPU")
    if fault:
        remedy = (
            "stage messages with MPIDDL_CUDA_AWARE=0; or check that MPI and UCX were built with "
            "CUDA, and under Slurm use --gpus-per-node in place of --gpus-per-task and --gpu-bind"
        )
        return Finding(topic, "warning", fault, remedy)

    remedy = (
        "for direct transfers load a CUDA-aware MPI, which the PyPI wheels are not; if this is "
        "one, set MPIDDL_CUDA_AWARE=1 and run doctor again"
    )
    return Finding(topic, "note", "no: GPU buffers are staged through pinned host memory", remedy)
