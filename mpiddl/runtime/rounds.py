"""Rounds that the script ends, with weights that may change: `Trainer.end_round`.

Source  McMahan et al., "Communication-efficient learning of deep networks from decentralized
        data", AISTATS 2017, Algorithm 1.  arXiv:1602.05629
Paper   x <- sum_{i in S} w_i x_i / sum_{i in S} w_i,   for the round's clients S
Idea    The workers first exchange their weights. Each then knows its share (shares.py), and the
        round is an ordinary one. A worker of weight 0 is absent: it sends a server an empty
        message, so its residual stays. To an all-reduce it adds an update of 0. If all are absent,
        no optimizer steps.
Cost    one uncounted all-reduce of n numbers in each round
Differs from the paper: every worker receives every model. An inner optimizer keeps its state from
round to round, and its schedule counts rounds.
"""

import numpy as np

from mpiddl.architecture.allreduce import group_size
from mpiddl.comm.collectives import recursive_doubling
from mpiddl.comm.collectives.subgroup import subgroup
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.shares import normalized, obstacle_to_weights, require_scale
from mpiddl.runtime.training_log import RoundLog
from mpiddl.variant import Variant

TAG = 18  # on the uncounted communicator


def require_manual_rounds(variant: Variant, log_every: int | None) -> None:
    """Raise ConfigurationError unless a script can end the rounds of `variant`."""
    obstacle = obstacle_to_weights(variant)
    if variant.optimizers.inner is None:
        obstacle = "it has no inner optimizer to take the local steps"
    elif group_size(variant.architecture) > 1:
        obstacle = "a group sends as one worker, even if only some of it take part"
    if obstacle:
        raise ConfigurationError(
            f"end_round() cannot weight the workers of {variant}, because {obstacle}: use a "
            "variant such as local:manual / ps / sgd:0.1, or a period, as in local:4"
        )

    try:
        require_scale(variant.channel)
    except ConfigurationError as error:
        raise ConfigurationError(f"{variant.sync} weights the workers, but {error}") from None
    if log_every is not None:
        raise ConfigurationError(f"the log of {variant.sync} has every round: omit log_every")


def end_round(core: Core, weight: float, log: RoundLog | None) -> Task[None]:
    """Apply the weighted mean of the workers' updates; collective on the workers."""
    core.rounds_started = core.clock + 1  # so that a worker that has stopped instead is noticed
    rank = core.comm.rank
    weights = np.zeros(core.workers)
    weights[rank] = weight
    workers = subgroup(core.comm.uncounted(), range(core.workers))
    yield from recursive_doubling.allreduce(workers, weights, TAG)

    shares = normalized(weights.tolist())
    if log:
        log.end_round(shares)
    for bucket in core.buckets:
        bucket.share = shares[rank]
        bucket.is_absent = not weight
        if bucket.is_absent:
            bucket.x[...] = bucket.synced_x

    if any(shares) or core.variant.architecture.has_servers:  # servers count the rounds themselves
        core.end_round()
        yield from core.pull()
    else:
        core.skip_round()
