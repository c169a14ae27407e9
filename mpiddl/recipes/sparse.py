"""Algorithms that sparsify by thresholds, sampling or sketches."""

from mpiddl.recipes import recipes
from mpiddl.variant import Variant


@recipes.register("gaussiank_sgd")
def gaussiank_sgd(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """Approximate top-k by a Gaussian threshold, with error feedback.

    For the paper's setting, type `ratio=0.001`. If the step size decays, a residual of gradients
    learns faster: `compressor=efg+gaussiank:0.001`.
    Without that residual, a small network lags, at 1.38 times the loss of dense SGD.

    Shi, Chu, Cheung & See, "Understanding top-k sparsification in distributed deep learning", 2019.
    arXiv:1911.08772
    """
    return Variant.parse(f"bsp / allreduce / ef+gaussiank:{ratio} / whole / sgd:{rate}")


@recipes.register("gspar")
def gspar(rate: float | str = 0.1, ratio: float = 0.1) -> Variant:
    """Minimum-variance unbiased sparsification: sampling in proportion to magnitude.

    To see its gain over uniform sampling, type `ratio=0.02`.

    Wangni, Wang, Liu & Zhang, "Gradient sparsification for communication-efficient distributed
    optimization", NeurIPS 2018.  arXiv:1710.09854
    """
    return Variant.parse(f"bsp / allreduce / optimal:{ratio} / whole / sgd:{rate}")


@recipes.register("sketched_sgd")
def sketched_sgd(rate: float | str = 0.1, ratio: float = 0.02) -> Variant:
    """Top-k of the mean, estimated from summed count sketches, with error feedback.

    For a fortyfold saving, type `ratio=0.0019`. A small network then learns slowly.
    It ends at 2.6 times the dense loss; the paper's runs add momentum correction and candidates.

    Ivkin et al., "Communication-efficient distributed SGD with sketching", NeurIPS 2019.
    arXiv:1903.04488
    """
    return Variant.parse(f"bsp / allreduce / ef+countsketch:{ratio} / whole / sgd:{rate}")


@recipes.register("sketchml")
def sketchml(rate: float | str = 0.1, levels: int = 15) -> Variant:
    """Nonzero entries quantized to the means of their quantile bins.

    It needs no option. The replies are dense, so at most half of all bytes are saved.

    Jiang, Fu, Yang & Cui, "SketchML", SIGMOD 2018
    """
    return Variant.parse(f"bsp / ps / threshold*sketchml:{levels} / whole / sgd:{rate}")


@recipes.register("adacomp")
def adacomp(rate: float | str = 0.1, size: int = 50) -> Variant:
    """Scaled signs of the largest entries of each bin, with error feedback.

    To see what it is for, type `size=500`.

    Chen et al., "AdaComp: adaptive residual gradient compression for data-parallel distributed
    training", AAAI 2018.  arXiv:1712.02679
    """
    return Variant.parse(f"bsp / allreduce / ef+adacomp:{size}*sign / whole / sgd:{rate}")


@recipes.register("sparse_binary")
def sparse_binary(rate: float | str = 0.1, period: int = 4, ratio: float = 0.1) -> Variant:
    """Local SGD that sends the indices and mean of the largest entries of one sign.

    To see what it is for, type `period=10,ratio=0.01`.
    A short run on a small network then lags, at 1.66 times the loss of dense SGD.

    Sattler et al., "Sparse binary compression: towards distributed deep learning with minimal
    communication", IJCNN 2019.  arXiv:1805.08768
    """
    return Variant.parse(f"local:{period} / allreduce / ef+binary:{ratio} / whole / sgd:{rate}")


@recipes.register("three_lc")
def three_lc(rate: float | str = 0.1, sparsity: float = 1.0) -> Variant:
    """Ternary quantization with run-length coding, in both directions.

    A larger multiplier saves more bytes. At `sparsity=1.75`, a network learns slowly here, and a
    warning says so. A scale per layer and a residual of gradients save more, but still lag:
    ``bsp / ps:servers=1,down=diff+threelc:1.75 / efg+threelc:1.75 / layerwise / sgd:0.1``.
    At the default, a small network's messages shrink 27 times; the paper has up to 39 to 107.

    Workers use error feedback. Servers reply with compressed model differences.

    Lim, Andersen & Kaminsky, "3LC: lightweight and effective traffic compression for distributed
    machine learning", MLSys 2019.  arXiv:1802.07389
    """
    down = f"diff+threelc:{sparsity}"
    up = f"ef+threelc:{sparsity}"
    return Variant.parse(f"bsp / ps:down={down} / {up} / whole / sgd:{rate}")


@recipes.register("variance_based")
def variance_based(rate: float | str = 0.1, times: float = 1.5) -> Variant:
    """Entries accumulate in a residual and are sent once they exceed the noise.

    To see what it is for, type `times=2`.
    A small network's messages then shrink 132 times, short of the expected 170; the cause is open.

    Tsuzuku, Imachi & Akiba, "Variance-based gradient compression for efficient distributed deep
    learning", 2018.  arXiv:1802.06058
    """
    return Variant.parse(f"bsp / allreduce / ef+variance:{times}*natural / whole / sgd:{rate}")
