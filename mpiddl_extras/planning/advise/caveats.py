"""What the ranking of methods leaves out: memory, staged messages and 16-bit gradients."""

from bench.output.numbers import seconds as duration
from bench.perfmodel.cluster import CPU_GAMMA, GPU_GAMMA, Cluster
from bench.perfmodel.workload import Workload
from mpiddl_extras.ladder import RUNGS
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.model.collectives import tree_levels
from mpiddl_extras.planning.model.half_sum import half_sum_method
from mpiddl_extras.planning.model.methods import IDENTITY
from mpiddl_extras.planning.model.ranking import MODEL_ERROR
from mpiddl_extras.planning.model.rungs import conditions_of

PCIE_BANDWIDTH = (
    25e9  # bytes per second, as in mpiddl_extras/launch/staging.py, whose import loads MPI
)
ADAM_VECTORS = 4  # the parameters, the gradient and two moments
GPU_GIGABYTES = 80  # of the largest A100, and of an H100
V100_GIGABYTES = 32  # of the largest V100
V100_BUSES = ("pcie3", "nvlink2")


def caveats(advice: Advice) -> list[str]:
    """Return one line for each caveat that applies to the recommendation."""
    lines = _memory(advice), _staging(advice), _half_precision(advice)
    return [line for line in lines if line]


def adam_gigabytes(workload: Workload) -> float:
    """Return a worker's memory for dense training with Adam, without activations."""
    return ADAM_VECTORS * workload.bytes / 1e9


def sends_from_gpus(cluster: Cluster) -> bool:
    """Return whether there are messages, and they start in the memory of a GPU."""
    gamma = cluster.link.gamma
    has_gpus = gamma == GPU_GAMMA or (bool(cluster.bus) and gamma != CPU_GAMMA)
    return has_gpus and cluster.workers > 1


def _memory(advice: Advice) -> str:
    setting = advice.setting
    available = V100_GIGABYTES if setting.cluster.bus in V100_BUSES else GPU_GIGABYTES
    too_much = f"which does not fit a GPU of {available} GB"

    needed = adam_gigabytes(setting.workload)
    if needed > available:
        return f"warning: with Adam a worker needs {needed:,.1f} GB, {too_much}: consider FSDP."

    if rung := advice.best.method.rung:
        needed += RUNGS[rung].extra_bytes(conditions_of(setting)) / 1e9
    if needed > available:
        return f"warning: with Adam and {rung} a worker needs about {needed:,.1f} GB, {too_much}."
    return ""


def _staging(advice: Advice) -> str:
    workload = advice.setting.workload
    method = advice.best.method
    sends_dense = method.compressor == IDENTITY or method.group > 1
    if not (sends_dense and sends_from_gpus(advice.setting.cluster)):
        return ""

    # The estimate that `launch` prints: the GPU waits for one copy down and one up.
    # A group's leader does so for each level of its tree.
    copies = 2 * max(1, tree_levels(method.group))
    copying = copies * workload.bytes / PCIE_BANDWIDTH / method.period
    if copying <= MODEL_ERROR * method.seconds:
        return ""
    efficiency = workload.seconds / max(workload.seconds + copying, method.seconds)
    return (
        f"Without a CUDA-aware MPI, copies through host memory take {duration(copying)}: "
        f"at most {efficiency:.0%} of linear speed-up."
    )


def _half_precision(advice: Advice) -> str:
    gain = advice.half_precision_gain
    if gain <= 1 + MODEL_ERROR:
        return ""
    text = f"DDP with 16-bit gradients gains {gain:.2f}x if it needs no more steps"

    own_gain = advice.baseline.seconds / half_sum_method(advice.setting).seconds
    if own_gain > 1 + MODEL_ERROR:
        text += f", and --variant fp16 {own_gain:.2f}x"
        if own_gain >= advice.gain(advice.best):
            return f"{text}: try that first."
    if gain >= advice.gain(advice.best):
        return f"{text}: try DDP's fp16 or bf16 hook first."
    return f"{text}."
