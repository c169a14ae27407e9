"""Sign-based and 1-bit algorithms.

The compressor `sign` also sends a scale; `signs` does not.
"""

from mpiddl.recipes import recipes
from mpiddl.variant import Variant


@recipes.register("signsgd")
def signsgd(rate: float | str = 0.01) -> Variant:
    """Fixed-size steps against the sign of the mean gradient.

    It is a method for one machine, and sends dense gradients; `majority_vote` sends signs.

    A network needs a smaller step size than the default, about 0.001.

    Bernstein et al., "signSGD", ICML 2018.  arXiv:1802.04434
    """
    return Variant.parse(f"bsp / allreduce / identity / whole / signs:{rate}")


@recipes.register("majority_vote")
def majority_vote(rate: float | str = 0.01) -> Variant:
    """Workers send gradient signs, and servers return the majority sign.

    It needs no option for one bit in both directions.

    A network needs a smaller step size than the default, about 0.001.

    Bernstein et al., "signSGD with majority vote", ICLR 2019.  arXiv:1810.05291
    """
    return Variant.parse(f"bsp / ps:down=diff+sign / signs / whole / signs:{rate}")


@recipes.register("signum")
def signum(rate: float | str = 0.01, beta: float = 0.9) -> Variant:
    """Majority vote on the signs of the workers' momenta.

    It needs no option for one bit in both directions.

    A network needs a smaller step size than the default, about 0.001.

    Bernstein et al., "signSGD", ICML 2018.  arXiv:1802.04434
    """
    optimizer = f"momentum:1,beta={beta}>signs:{rate}"
    return Variant.parse(f"bsp / ps:down=diff+sign / signs / whole / {optimizer}")


@recipes.register("one_bit_adam")
def one_bit_adam(rate: float | str = 0.01, warmup: int = 20) -> Variant:
    """Adam with a frozen second moment and sign-compressed momentum after a warm-up.

    On many workers, type `reduce=scatter`. The default all-gathers, which keeps only 2 / n of the
    saving on n workers. DeepSpeed's tutorial suggests a warm-up of 15 to 25 % of the steps, such as
    `warmup=36` of 240.

    Tang et al., "1-bit Adam", ICML 2021.  arXiv:2102.02888

    Differs from DeepSpeed's code: the signs are scaled by the mean magnitude, not by the root mean
    square.
    """
    optimizer = f"one_bit_adam:{rate},warmup={warmup}"
    return Variant.parse(f"bsp / allreduce / ef+after:{warmup}*sign / whole / {optimizer}")


@recipes.register("zero_one_adam")
def zero_one_adam(rate: float | str = 0.01, period: int = 4, warmup: int = 20) -> Variant:
    """1-bit Adam with local steps after the warm-up.

    Set it as `one_bit_adam`, for example with `warmup=36,reduce=scatter`. It lacks the paper's
    schedule of variance updates, so it saves less.
    In a short run it sent only a fifth less than 1-bit Adam, where the paper saves far more.

    A network needs a smaller step size than the default, about 0.001.

    Lu et al., "Maximizing communication efficiency for large-scale training via 0/1 Adam", 2022.
    arXiv:2202.06009

    Differs from DeepSpeed's code in the scale of the signs, as `one_bit_adam` does.
    """
    sync = f"post_local:{period},after={warmup}"
    optimizer = f"one_bit_adam:{rate},warmup={warmup}"
    return Variant.parse(f"{sync} / allreduce / ef+after:{warmup}*sign / whole / {optimizer}")
