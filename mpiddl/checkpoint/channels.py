"""Continue compression channels on another number of ranks; see resize.py.

A channel is opened anew, and takes from the former workers the mean of their residuals, velocities
and reference vectors. Both ends compute the same mean, so their references agree.
"""

from typing import Any

import numpy as np

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.grouped import GroupedAverager, leader_context
from mpiddl.architecture.means import Averager
from mpiddl.architecture.scatter import ShardedChannel
from mpiddl.architecture.shards import shards
from mpiddl.arrays import namespace
from mpiddl.checkpoint.keys import keys_of
from mpiddl.checkpoint.saved import SavedObject, Shards, copy_into, mean, refuse_resize, reshard
from mpiddl.compression.wrappers import StagedState

NO_ENTRIES = slice(0, 0)


def restart(
    state: Any, messages: int, saved: Shards = (), part: slice = NO_ENTRIES, scale: float = 1.0
) -> Any:
    """Return the new channel `state`, set to continue after `messages` messages of every sender.

    It takes the entries `part` of the `saved` states, with residuals multiplied by `scale`.
    """
    if not keys_of(state.__class__).is_builtin:
        refuse_resize(state)

    for name in ("residual", "velocity"):
        if saved and hasattr(state, name):
            copy_into(getattr(state, name), scale * reshard(saved, part, name))
    if saved and hasattr(state, "references"):
        copy_into(state.start, reshard(saved, part, "own_reference"))
        state.own_reference[...] = state.start

    if isinstance(state, StagedState):
        state.summed_count = messages - state.message_counts[state.sender]
        state.states.clear()
        state.last_state = state._state(state.sender)

    if (wrapped := _inner_state(state)) is not None:
        restart(wrapped, messages)
    else:  # random compressors continue their streams rather than repeat them
        state.key = state.key.at(messages)
        state.message_counts[state.key.sender] = messages
    return state


def _inner_state(state: Any) -> Any:
    """Return the channel state, live or saved, that `state` encodes with; None if it is itself."""
    if hasattr(state, "summed_count") and not hasattr(state, "inner"):  # a staged one
        return state.last_state
    inner = getattr(state, "inner", state.compressor_state)
    return None if inner is state else inner


def restart_groups(
    averager: GroupedAverager, context: ExchangeContext, saved: list[SavedObject]
) -> None:
    """Let the groups' leaders continue the `saved` averagers of all former senders."""
    averager.means_started = saved[0].means_started
    averager.means_decoded = saved[0].means_started
    averager.earlier_references.clear()
    if averager.across_groups:
        context = leader_context(context, averager.members.size)
        restart_averager(averager.across_groups, context, saved)


def restart_averager(
    averager: Averager, context: ExchangeContext, saved: list[SavedObject]
) -> None:
    """Continue the `saved` averagers of an all-reduce, which may have been sharded or not.

    The residual of a shard's owner is missing from the mean as a whole, so every worker adds it.
    """
    count = saved[0].means_started
    averager.means_started = count
    whole = slice(0, averager.like.size)

    n = len(saved)
    old_shards = shards(context.bucket.span, n, n) if saved[0].sharded else ()
    parts = []
    for shard in old_shards:
        uplinks = [old.sharded.up[shard.rank] for old in saved]
        parts.append((shard.part, uplinks))
    if not parts:
        parts = [(whole, [old.state for old in saved])]

    if averager.sharded is None:
        averager._open_state(context)
        restart(averager.state, count, parts, whole)
        senders: list[tuple[slice, Any]] = [(whole, averager.state)]
        if not old_shards:
            _copy_adaptive(averager.state, [old.state for old in saved])
    else:
        channel = ShardedChannel(context)
        averager.sharded = channel
        channel.means_reduced = count
        senders = []
        for down in channel.down:
            restart(down, count)

        for owner, bounds in channel.bounds.items():
            up: Any = restart(channel.up[owner], count, parts, slice(*bounds))
            senders.append((slice(*bounds), up))
            if context.channel.has_reference:
                receiver: Any = channel.down[channel.down_index[owner]]
                if owner == averager.comm.rank:
                    receiver.own_reference[...] = up.start
                else:
                    receiver.references[owner] = up.start.copy()

    # The senders take over the residuals of the shards' former owners.
    if old_shards and context.channel.has_residual:
        owner_residual = namespace(averager.like).zeros_like(averager.like)
        for shard in old_shards:  # an owner sent on one state; the other residuals are zero
            residuals = (down.residual.read() for down in saved[shard.rank].sharded.down)
            size = shard.part.stop - shard.part.start
            copy_into(
                owner_residual[shard.part],
                sum(residual for residual in residuals if residual.size == size),
            )
        for part, state in senders:
            state.residual += owner_residual[part]


def _copy_adaptive(state: Any, saved: list[Any]) -> None:
    """Copy a compressor's adaptive state: low-rank factors Q, variances, or Accordion's choice."""
    while state is not None and saved[0] is not None:
        if "mean_factors" in vars(state) and hasattr(saved[0], "mean_factors"):
            for name in ("own_factors", "mean_factors"):
                ours = getattr(state, name).all_q
                theirs = getattr(saved[0], name).all_q.read()
                if ours.shape == theirs.shape:  # else a new stage begins
                    copy_into(ours, theirs)

        for name in ("square_sums", "unsent", "index", "count", "norm_sum", "last_norm_sum"):
            if name in vars(state) and hasattr(saved[0], name):
                value = mean([getattr(old, name) for old in saved])
                if np.ndim(value):
                    copy_into(getattr(state, name), value)
                else:
                    setattr(state, name, np.asarray(value).item())

        state = _inner_state(state)
        saved = [_inner_state(old) for old in saved]
