"""S-SGD with communication schedules that overlap messages with computation.

Seven recipes are the methods measured by Shi et al., "A quantitative survey of communication
optimizations in distributed deep learning", 2020 (arXiv:2005.13247), under the same names: BSP,
WFBP and ByteScheduler with parameter servers (PS) or all-reduce (A2A), and MG-WFBP. They compute
the same updates and differ only in time.
"""

from mpiddl.recipes import recipes
from mpiddl.recipes.uncompressed import s_sgd, wfbp
from mpiddl.variant import Variant

recipes.register("bsp_a2a")(s_sgd)
recipes.register("wfbp_a2a")(wfbp)


@recipes.register("bsp_ps")
def bsp_ps(rate: float | str = 0.1) -> Variant:
    """S-SGD with parameter servers.

    Li et al., "Scaling distributed machine learning with the parameter server", OSDI 2014
    """
    return Variant.parse(f"bsp / ps / identity / whole / sgd:{rate}")


@recipes.register("wfbp_ps")
def wfbp_ps(rate: float | str = 0.1) -> Variant:
    """S-SGD with parameter servers; layers are sent during the backward pass.

    Zhang et al., "Poseidon", USENIX ATC 2017.  arXiv:1706.03292
    """
    return Variant.parse(f"bsp / ps / identity / layerwise / sgd:{rate}")


@recipes.register("mg_wfbp")
def mg_wfbp(
    rate: float | str = 0.1, backward: float | str = 0.1, alpha: float = 1e-3, beta: float = 1e-9
) -> Variant:
    """S-SGD that merges layers to save time, given measured backward, alpha and beta.

    Shi, Chu & Li, "MG-WFBP", INFOCOM 2019.  arXiv:1811.11141
    """
    schedule = f"merged:{backward},alpha={alpha},beta={beta}"
    return Variant.parse(f"bsp / allreduce / identity / {schedule} / sgd:{rate}")


@recipes.register("p3")
def p3(rate: float | str = 0.1, size: str = "200KB") -> Variant:
    """S-SGD with parameter servers; one layer slice at a time, first layers first.

    Jayarajan et al., "Priority-based parameter propagation", MLSys 2019.  arXiv:1905.03960
    """
    return Variant.parse(f"bsp / ps / identity / partitioned:{size},credit={size} / sgd:{rate}")


@recipes.register("bytescheduler_ps")
def bytescheduler_ps(rate: float | str = 0.1, size: str = "4MB", credit: str = "16MB") -> Variant:
    """S-SGD with parameter servers and credit-based priority scheduling of slices.

    Peng et al., "A generic communication scheduler for distributed DNN training acceleration", SOSP
    2019
    """
    return Variant.parse(f"bsp / ps / identity / partitioned:{size},credit={credit} / sgd:{rate}")


@recipes.register("bytescheduler_a2a")
def bytescheduler_a2a(rate: float | str = 0.1, size: str = "4MB", credit: str = "16MB") -> Variant:
    """S-SGD with all-reduce and credit-based priority scheduling of slices.

    Peng et al., "A generic communication scheduler for distributed DNN training acceleration", SOSP
    2019
    """
    schedule = f"partitioned:{size},credit={credit}"
    return Variant.parse(f"bsp / allreduce / identity / {schedule} / sgd:{rate}")


# With top-k sparsification


@recipes.register("lags_sgd")
def lags_sgd(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """Layer-wise top-k, sent during the backward pass.

    All layers use the same ratio; the paper compresses less where communication can be hidden.

    Shi, Tang, Wang, Zhao & Chu, "Layer-wise adaptive gradient sparsification for distributed deep
    learning with convergence guarantees", ECAI 2020.  arXiv:1911.08727
    """
    return Variant.parse(f"bsp / allreduce / ef+topk:{ratio} / layerwise / sgd:{rate}")


@recipes.register("omgs_sgd")
def omgs_sgd(
    rate: float | str = 0.1,
    ratio: float = 0.1,
    backward: float | str = 0.1,
    alpha: float = 1e-3,
    beta: float = 1e-8,
) -> Variant:
    """Top-k on groups of layers that are merged to minimize the step time.

    `beta` is the time per all-gathered byte; each entry sent has a value and an index.

    Shi et al., "Communication-efficient distributed deep learning with merged gradient
    sparsification on GPUs", INFOCOM 2020
    """
    schedule = f"merged:{backward},alpha={alpha},beta={2 * ratio * beta:g}"
    return Variant.parse(f"bsp / allreduce / ef+topk:{ratio} / {schedule} / sgd:{rate}")
