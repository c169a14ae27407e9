"""Decentralized algorithms: ranks communicate only with their neighbours in a graph."""

from mpiddl.recipes import recipes
from mpiddl.variant import Variant


@recipes.register("d_psgd")
def d_psgd(rate: float | str = 0.1, graph: str = "ring") -> Variant:
    """Each worker averages with its neighbours and takes a gradient step.

    Also called DSGD or decentralized SGD.

    It needs no option; its gain shows at a high latency.

    Lian et al., "Can decentralized algorithms outperform centralized algorithms?", NeurIPS 2017.
    arXiv:1705.09056
    """
    return Variant.parse(f"bsp / gossip:{graph},order=cta / identity / whole / sgd:{rate}")


@recipes.register("cooperative_sgd")
def cooperative_sgd(rate: float | str = 0.1, graph: str = "ring", period: int = 4) -> Variant:
    """Local SGD with gossip averaging among neighbours.

    Wang & Joshi, "Cooperative SGD", 2018.  arXiv:1808.07576;  Koloskova et al., "A unified theory
    of decentralized SGD with changing topology and local updates", ICML 2020.  arXiv:2003.10422
    """
    return Variant.parse(f"local:{period} / gossip:{graph} / identity / whole / sgd:{rate}")


@recipes.register("one_peer_exponential_sgd")
def one_peer_exponential_sgd(rate: float | str = 0.1) -> Variant:
    """Gossip with one peer per round; information reaches all ranks in log2 n rounds.

    It needs no option; it mixes faster than a ring, with half the bytes.

    Ying et al., "Exponential graph is provably efficient for decentralized deep training", NeurIPS
    2021.  arXiv:2110.13363
    """
    return Variant.parse(f"bsp / gossip:one_peer_exponential / identity / whole / sgd:{rate}")


@recipes.register("d2")
def d2(rate: float | str = 0.1, graph: str = "ring", gamma: float = 0.5) -> Variant:
    """Gossip that uses the previous step to correct for data heterogeneity.

    It needs no option; its gain shows where the workers' data differ.

    Tang et al., "D2: decentralized training over decentralized data", ICML 2018.  arXiv:1803.07068
    """
    return Variant.parse(f"bsp / d2:{graph},gamma={gamma} / identity / whole / sgd:{rate}")


@recipes.register("gradient_tracking")
def gradient_tracking(rate: float | str = 0.1, graph: str = "ring") -> Variant:
    """Gossip in which each worker steps along its estimate of the mean gradient.

    It needs no option; its gain shows where the workers' data differ.

    Pu & Nedic, "Distributed stochastic gradient tracking methods", 2021.  arXiv:1805.11454
    """
    return Variant.parse(f"bsp / tracking:{graph} / identity / whole / sgd:{rate}")


@recipes.register("sgp")
def sgp(rate: float | str = 0.1, graph: str = "one_peer_exponential") -> Variant:
    """Push-sum gossip on directed graphs: models are divided by gossiped weights.

    It needs no option; it mixes faster than a ring, with half the bytes.

    Assran et al., "Stochastic gradient push", ICML 2019.  arXiv:1811.10792
    """
    return Variant.parse(f"bsp / push_sum:{graph} / identity / whole / sgd:{rate}")


@recipes.register("qg_dsgdm")
def qg_dsgdm(rate: float | str = 0.05, beta: float = 0.9, graph: str = "ring") -> Variant:
    """Gossip with momentum from the mixed model changes, for heterogeneous data.

    It needs no option; its gain shows where the workers' data differ.

    Lin et al., "Quasi-global momentum", ICML 2021.  arXiv:2102.04761
    """
    optimizer = f"quasi_global:{rate},beta={beta}"
    return Variant.parse(f"bsp / gossip:{graph} / identity / whole / {optimizer}")


@recipes.register("stale_gossip")
def stale_gossip(rate: float | str = 0.1, staleness: int = 3, graph: str = "ring") -> Variant:
    """Gossip with the latest models received, subject to a staleness bound.

    To see its gain where some workers are slow, type `staleness=5`.
    It then ends sooner, but a small network's loss is 1.40 times that of synchronous gossip.

    Luo et al., "Hop: heterogeneity-aware decentralized training", ASPLOS 2019.  arXiv:1902.01064
    """
    return Variant.parse(f"ssp:{staleness} / gossip:{graph} / identity / whole / sgd:{rate}")


@recipes.register("ad_psgd")
def ad_psgd(rate: float | str = 0.1, graph: str = "ring", period: int = 1) -> Variant:
    """Asynchronous gossip: each worker steps, then averages with a random neighbour.

    It needs no option; its gain shows where some workers are slow.

    Lian et al., "Asynchronous decentralized parallel SGD", ICML 2018.  arXiv:1710.06952
    """
    return Variant.parse(f"asp:period={period} / pairwise:{graph} / identity / whole / sgd:{rate}")
