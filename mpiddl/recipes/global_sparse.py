"""Global sparsification: the workers select the entries jointly."""

from mpiddl.recipes import recipes
from mpiddl.variant import Variant


@recipes.register("gtopk")
def gtopk(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """Global top-k by pairwise merging of local top-k vectors along a tree.

    For the paper's setting, type `ratio=0.001`. If the step size decays, a residual of gradients
    learns faster: `compressor=efg+gtopk:0.001`.
    Without that residual, a small network lags, at 1.54 times the loss of dense SGD.

    Shi et al., "A distributed synchronous SGD algorithm with global top-k sparsification for low
    bandwidth networks", ICDCS 2019.  arXiv:1901.04359
    """
    return Variant.parse(f"bsp / allreduce / ef+gtopk:{ratio} / whole / sgd:{rate}")


@recipes.register("ok_topk")
def ok_topk(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """Each worker reduces the top-k entries of one region and shares the largest sums.

    For the paper's setting, type `ratio=0.01`.
    A short run on a small network then lags, at 1.96 times the loss of dense SGD.

    Li & Hoefler, "Near-optimal sparse allreduce for distributed deep learning", PPoPP 2022.
    arXiv:2201.07598
    """
    return Variant.parse(f"bsp / allreduce / ef+oktopk:{ratio} / whole / sgd:{rate}")


@recipes.register("scalecom")
def scalecom(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """All workers use the top-k indices of a rotating leader, with error feedback.

    To see what it is for, type `ratio=0.01`.

    Chen et al., "ScaleCom", NeurIPS 2020.  arXiv:2104.11125
    """
    return Variant.parse(f"bsp / allreduce / ef+scalecom:{ratio} / whole / sgd:{rate}")
