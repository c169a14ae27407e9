"""The library's fastest collective for an all-reduce row, found by timing each on each cluster.

The candidates compute the same means, up to rounding. Gathering payloads and averaging them by
shards do not, since shards are compressed twice, so a row keeps its `reduce`.
"""

from contextlib import suppress
from dataclasses import replace

from bench.fastest.runs import TIMED_ROUNDS, round_time
from bench.fastest.setting import CLUSTERS, NOTHING_SLOW, Cluster, Method, Trial
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.scatter import reduce_mode
from mpiddl.errors import ConfigurationError
from mpiddl.variant.spelling import split

# What `auto` and `native` do depends on the hosts and on the MPI library. A plugin's collective
# has no formula, and may need MPI.
ALLREDUCES = (
    *("double_tree", "halving_doubling", "hierarchical", "naive"),
    *("recursive_doubling", "ring", "torus", "tree"),
)
ALLGATHERS = ("bruck", "ring")
DECIMALS = 9  # of a time, so that rounding does not displace an equally fast default


def candidates(method: Method) -> list[AllReduce]:
    """Return the architectures to try; none if the variant names its collective, or has none."""
    variant = method.spec.parsed
    own = variant.architecture
    if type(own) is not AllReduce or method.ranks == 1:
        return []

    _, text, *_ = split(method.spec.text)
    if variant.channel.compressor.allreducible:
        if own.collective != "auto" and own.collective in text:
            return []
        others = [replace(own, collective=name) for name in ALLREDUCES]
    else:
        # An explicit `reduce` also silences the advice to use the other one.
        own = replace(own, reduce=reduce_mode(own.reduce, own.collective))
        others = [] if own.gather in text else [replace(own, gather=name) for name in ALLGATHERS]
    return [*dict.fromkeys([own, *others])]


def with_fastest_collectives(trial: Trial) -> Trial:
    """Return the trial with its fastest architecture for each cluster."""
    if not candidates(trial.method):
        return trial

    fastest = {cluster: _fastest(trial, cluster) for cluster in CLUSTERS if not cluster.sigma}
    # Uneven workers have the network on which nothing is slow.
    return replace(trial, architectures=dict.fromkeys(CLUSTERS, fastest[NOTHING_SLOW]) | fastest)


def _fastest(trial: Trial, cluster: Cluster) -> AllReduce:
    staleness = trial.method.spec.parsed.sync.staleness
    rounds = int(min(1 + staleness, TIMED_ROUNDS))  # those that a pipeline has in flight

    def time(architecture: AllReduce) -> float:
        candidate = replace(trial, architectures={cluster: architecture})
        return round(round_time(candidate, cluster, rounds), DECIMALS)

    own, *others = candidates(trial.method)
    times = {own: time(own)}
    for architecture in others:
        with suppress(ConfigurationError):  # the variant cannot use this collective
            times[architecture] = time(architecture)
    return min(times, key=times.__getitem__)
