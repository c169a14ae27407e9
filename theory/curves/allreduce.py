"""Reference update rules of the all-reduce architectures, run by `theory.curves.workers.Workers`.

Notation  u_i: the update of worker i, or the mean one of group i; C: the compressor; s: staleness;
          outer: the optimizer of the mean; r: the model after the last averaging
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from theory.common import choices
from theory.communication.shards import shards_of
from theory.curves.algorithm import Array, Block, group_means
from theory.curves.channels import BatchedChannel
from theory.curves.draws import StreamId
from theory.curves.workers import ALL, UpdateRule, Workers

MAX_OWNER_DECAY = 0.7  # of a shard owner's residual, under the adaptive outer step


def adaptive_mean(messages: Array) -> Array:
    """Return the mean of `messages` (n, S, size), stretched to their RMS length or by sqrt(n)."""
    mean = messages.mean(axis=0)
    typical = np.sqrt((messages**2).sum(axis=-1, keepdims=True).mean(axis=0))
    length = np.linalg.norm(mean, axis=-1, keepdims=True)
    return mean * np.minimum(np.sqrt(len(messages)), typical / np.where(length > 0, length, 1))


def make_averager(workers: Workers, block: Block) -> Callable[[Array], Array]:
    """Return the map from u (senders, S, size) to mean_i C(u_i), or C(mean_i C(u_i)) by shards."""
    algorithm = workers.algorithm
    n = algorithm.senders
    draws = workers.draws
    is_adaptive = algorithm.outer.name == "adaptive"
    average = adaptive_mean if is_adaptive else partial(np.mean, axis=0)

    if block.bucket not in algorithm.sharded_buckets:
        senders = workers.make_uplink(block)
        return lambda u: average(senders.send(u))

    # Reduce-scatter: workers compress each shard, and its owner compresses the mean again.
    worker_channel = owner_channel = algorithm.uplink
    if worker_channel.memory == choices.MOMENTUM_CORRECTION:  # momentum is applied once
        owner_channel = replace(worker_channel, memory=choices.EF, memory_options={})
    if is_adaptive and owner_channel.memory in (*choices.FULL_FEEDBACK, "ecq"):
        decay = min(owner_channel.memory_options.get("decay", 1), MAX_OWNER_DECAY)
        owner_channel = replace(owner_channel, memory_options={"decay": decay})

    stages = []
    for k, (span, size, shapes) in enumerate(shards_of(block.size, n, block.shapes)):
        owner = (block.span.start + k) % n
        zero = np.zeros(size)
        scatter = StreamId(block.bucket, 2 * owner, shapes)
        gather = StreamId(block.bucket, 1, shapes)
        up = BatchedChannel(worker_channel, scatter, np.arange(n), zero, draws)
        down = BatchedChannel(owner_channel, gather, np.array([owner]), zero, draws)
        stages.append((span, up, down))

    return lambda u: np.hstack(
        [down.send_one(average(up.send(u[..., span])), 0) for span, up, down in stages]
    )


def pipelined(workers: Workers, block: Block) -> UpdateRule:
    """S-SGD and Pipe-SGD: x <- outer(x, mean_i C(u_i)), s rounds late; the end applies all."""
    x = workers.initial_model(block)
    mean = make_averager(workers, block)
    outer = workers.make_outer(x)
    pending = deque[tuple[Array, int]]()  # the means that are not yet applied, with their rounds

    for t in range(workers.rounds):
        u = yield from workers.pop_update(block, ALL, t)
        u = group_means(u, workers.algorithm.group)
        pending.append((mean(u), t))
        while len(pending) > (workers.algorithm.staleness if t + 1 < workers.rounds else 0):
            x = x - outer.step(*pending.popleft())
        workers.set_model(block, ALL, t + 1, x)


def dynamic(workers: Workers, block: Block) -> UpdateRule:
    """Dynamic averaging: average only if mean_i |x_i - r|^2 exceeds the threshold.

    Runs average in different rounds, so this rule takes one run at a time.
    """
    r = workers.initial_model(block)
    mean = make_averager(workers, block)
    x = r
    outer = workers.make_outer(r)

    for t in range(workers.rounds):
        x = x - (yield from workers.pop_update(block, ALL, t))
        if ((x - r) ** 2).sum(axis=-1).mean(axis=0).item() > workers.algorithm.options["threshold"]:
            x = r = r - outer.step(mean(r - x), t)
        workers.set_model(block, ALL, t + 1, x)


def eager(workers: Workers, block: Block, rounds: Sequence[tuple[Array, Array]]) -> UpdateRule:
    """Eager-SGD: x <- outer(x, mean_i C(u_i)), with u_i = 0 for workers that have nothing new."""
    x = workers.initial_model(block)
    mean = make_averager(workers, block)
    outer = workers.make_outer(x)
    counts = np.zeros(workers.n, int)  # the updates that each worker has contributed

    for contributors, readers in rounds:
        u = np.zeros((workers.n, *x.shape))
        u[contributors] = yield from workers.pop_update(block, contributors, counts[contributors])
        x = x - outer.step(mean(u), counts.sum() // workers.n)
        counts[contributors] += 1
        workers.set_model(block, readers, counts[readers], x)
    workers.set_model(block, ALL, workers.rounds, x)
