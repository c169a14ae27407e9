"""Continue compression channels on another number of ranks; see resize.py.

A channel is opened anew, and takes from the former workers the mean of their residuals, velocities
and reference vectors. Both ends compute the same mean, so their references agree.
"""

from typing import Any

import numpy as np

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.means import Means
from mpiddl.architecture.scatter import ShardedChannel
from mpiddl.architecture.server import shards
from mpiddl.arrays import namespace
from mpiddl.checkpoint.keys import keys_of
from mpiddl.checkpoint.saved import Parts, Saved, copy_into, mean, refuse_resize, reshard
from mpiddl.compression.wrappers import StagedState

NO_ENTRIES = slice(0, 0)


def restart(
    state: Any, messages: int, saved: Parts = (), part: slice = NO_ENTRIES, scale: float = 1.0
) -> Any:
    """Return the new channel `state`, set to continue after `messages` messages of every sender.

    It takes the entries `part` of the `saved` states, with residuals multiplied by `scale`.
    """
    if not keys_of(state.__class__).complete:
        refuse_resize(state)
    for name in ("residual", "velocity"):
        if saved and hasattr(state, name):
            copy_into(getattr(state, name), scale * reshard(saved, part, name))
    if saved and hasattr(state, "references"):
        copy_into(state.start, reshard(saved, part, "own_reference"))
        state.own_reference[...] = state.start
    if isinstance(state, StagedState):
        state.sums = messages - state.message_counts[state.sender]
        state.states.clear()
        state.last = state._state(state.sender)
    if (wrapped := _inner_state(state)) is not None:
        restart(wrapped, messages)
    else:  # random compressors continue their streams rather than repeat them
        state.key = state.key.at(messages)
        state.message_counts[state.key.sender] = messages
    return state


def _inner_state(state: Any) -> Any:
    """Return the channel state, live or saved, that `state` encodes with; None if it is itself."""
    if hasattr(state, "sums") and not hasattr(state, "inner"):  # a staged one
        return state.last
    inner = getattr(state, "inner", state.compressor_state)
    return None if inner is state else inner


def restart_means(means: Means, context: ExchangeContext, saved: list[Saved]) -> None:
    """Continue the `saved` means of an all-reduce, which may have been sharded or not.

    The residual of a shard's owner is missing from the mean as a whole, so every worker adds it.
    """
    count = means.means_started = saved[0].means_started
    whole, n = slice(0, means.like.size), len(saved)
    before = shards(context.bucket.span, n, n) if saved[0].sharded else ()
    parts: Parts = [(one.part, [old.sharded.up[one.rank] for old in saved]) for one in before]
    parts = parts or [(whole, [old.state for old in saved])]
    if means.sharded is None:
        means.state = restart(context.open_channel(means.like), count, parts, whole)
        senders = [(whole, means.state)]
        if not before:
            _copy_adaptive(means.state, [old.state for old in saved])
    else:
        channel = means.sharded = ShardedChannel(context)
        channel.reduced, senders = count, []
        for down in channel.down:
            restart(down, count)
        for owner, bounds in channel.bounds.items():
            up: Any = restart(channel.up[owner], count, parts, slice(*bounds))
            senders.append((slice(*bounds), up))
            if context.channel.has_reference:
                receiver: Any = channel.down[channel.kind[owner]]
                if owner == means.comm.rank:
                    receiver.own_reference[...] = up.start
                else:
                    receiver.references[owner] = up.start.copy()
    if before and context.channel.has_residual:
        owner_residual = namespace(means.like).zeros_like(means.like)
        for shard in before:  # an owner sent on one of its states; the others' residuals are zero
            residuals = (down.residual.read() for down in saved[shard.rank].sharded.down)
            size = shard.part.stop - shard.part.start
            copy_into(owner_residual[shard.part], sum(one for one in residuals if one.size == size))
        for part, state in senders:
            state.residual += owner_residual[part]


def _copy_adaptive(state: Any, saved: list[Any]) -> None:
    """Keep what a compressor has learnt: low-rank factors Q, variances, or Accordion's choice."""
    while state is not None and saved[0] is not None:
        if "averaged" in vars(state) and hasattr(saved[0], "averaged"):
            for name in ("local", "averaged"):
                ours, theirs = getattr(state, name).all_q, getattr(saved[0], name).all_q.read()
                if ours.shape == theirs.shape:  # else a new stage begins
                    copy_into(ours, theirs)
        for name in ("squares", "unsent", "index", "count", "norm_sum", "last_norm_sum"):
            if name in vars(state) and hasattr(saved[0], name):
                value = mean([getattr(one, name) for one in saved])
                if np.ndim(value):
                    copy_into(getattr(state, name), value)
                else:
                    setattr(state, name, np.asarray(value).item())
        state, saved = _inner_state(state), [_inner_state(one) for one in saved]
