"""The update of a parameter server, synchronous and asynchronous.

A server holds one shard x of the model, and replies to each push with it. It does not wait for
workers that have reached their limit of rounds, so finished workers block nobody.

`SyncServer` (no staleness) takes one optimizer step per round with the mean update:

Paper   D_i = push of worker i in round t;   x <- outer(x, (1/n_t) sum_i D_i);   reply to all
Notation n_t: the number of workers still `active` in round t, or the sum of their shares

`AsyncServer` (SSP and ASP) applies pushes one at a time, in arrival or replay order:

Source  Ho et al., "More effective distributed ML via a stale synchronous parallel parameter
        server", NeurIPS 2013;  Lian et al., "Asynchronous parallel stochastic gradient for
        nonconvex optimization", NeurIPS 2015 (one gradient a step).  arXiv:1506.08272
Paper   x_{t+1} = outer(x_t, (1/n) D);   reply to clock c of worker i once min_j c_j >= c - s
Notation
        t: `pushes`, the number of pushes processed
        D: one worker's push
        c_j: the last clock received from unfinished worker j
        tau = t - `pushes_at_reply[i]`: the updates between a worker's read and its write
Cost    a buffer per worker, for its push and then the reply: n shards of memory
Differs from the paper: pushes are weighted by 1/n, so with SGD n pushes move x as far as one mean,
and the step size of Lian et al. is gam/n here. Adam normalizes this weight away and takes a full
step for each push, so it moves up to n times as far as under bsp. The step size schedule is
evaluated at round t // n.

Program mpiddl/reference/sync_server.py::server, for bsp and local:H;
        mpiddl/reference/ssp_server.py::server, for ssp and asp
"""

from collections.abc import Iterable

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.replay import slowest_count
from mpiddl.architecture.server_messages import Reply, RoundServer, SequentialServer
from mpiddl.architecture.shards import Shard
from mpiddl.arrays import Array, namespace
from mpiddl.comm import Request
from mpiddl.compression import Channel
from mpiddl.optim import Optimizer, apply_optimizer
from mpiddl.optim.weight_decay import apply_fraction
from mpiddl.synchronization import ManualPeriod


def apply_mean(
    outer: Optimizer, x: Array, pushes: Iterable[Array], count: float, mean: Array, clock: int
) -> None:
    """Step x (b,) with the mean of `count` pushes, which is built in the buffer `mean` (b,)."""
    mean[...] = 0
    for push in pushes:
        mean += push
    mean /= count
    apply_optimizer(outer, x, mean, clock)  # with SGD, x -= gam * mean


class SyncServer(RoundServer):
    """Synchronous server: applies the mean of each round's pushes, summed in rank order."""

    def aggregate(self, pushes: Iterable[Array], count: float, clock: int) -> Reply:
        """Apply the mean of the pushes of round `clock`; return the encoded reply."""
        apply_mean(self.outer, self.x, pushes, count, self.mean, clock)
        return self.encode_model(self.reply_state)

    def close_round(self, sizes: dict[int, int]) -> list[Request]:
        """Apply the pushes (`sizes`: bytes per worker), and start the replies."""
        clock = self.round
        self.round += 1
        sent = sizes
        if isinstance(self.context.sync.period, ManualPeriod):
            sent = self._without_absent(sizes)
        pushes = map(self.decode_push, sent, sent.values())  # lazily: they may share a buffer
        count: float = len(sizes)
        if self.context.shares and count < len(self.clocks):  # else they add up to that count
            count = sum(self.context.shares[worker] for worker in sizes) or 1
        if sent:
            state, payload = self.aggregate(pushes, count, clock)
        else:
            state, payload = self.encode_model(self.reply_state)

        rows = []
        for worker, nbytes in sizes.items():
            rows.append((worker, self.record_push(worker, clock, 0, nbytes)))

        sends = []
        first = self.shard.server % len(rows)  # servers start with different workers
        for worker, row in rows[first:] + rows[:first]:
            sends.append(self.send_reply(worker, row, 0, state, payload))
        self.record_shard(self.pushes)
        return sends

    def _without_absent(self, sizes: dict[int, int]) -> dict[int, int]:
        """Leave out the empty pushes. That of this rank's own worker never has a size."""
        local = None if self.context.bucket.is_absent else self.comm.rank
        return {worker: size for worker, size in sizes.items() if size or worker == local}


class AsyncServer(SequentialServer):
    """SSP/ASP server: applies each push on arrival and delays replies to workers too far ahead."""

    def __init__(self, context: ExchangeContext, shard: Shard, down: Channel) -> None:
        super().__init__(context, shard, down)
        n = len(self.clocks)
        self.push_counts = [0] * n  # by worker
        self.slowest_count: float = 0  # among unfinished workers; inf if none
        self.pushes_at_reply = [0] * n  # at the last reply to each worker
        self.waiting: dict[int, list[int]] = {}  # workers awaiting a reply, and their log rows
        self.divide = namespace(self.x).divide
        self.listen()

    def apply_push(self, worker: int, delay: int, nbytes: int) -> None:
        """Apply the push (`nbytes` bytes) of `worker`, whose model was `delay` updates old."""
        n = len(self.clocks)
        self.divide(self.decode_push(worker, nbytes), n, out=self.mean)
        apply_fraction(self.outer, self.x, self.mean, self.pushes // n, 1 / n)

    def process(self, worker: int, push: Request) -> None:
        """Apply a push and reply to all workers within the staleness bound."""
        clock = self.push_counts[worker]
        nbytes = push.nbytes
        delay = self.pushes - self.pushes_at_reply[worker]
        self.apply_push(worker, delay, nbytes)
        self.waiting[worker] = self.record_push(worker, clock, delay, nbytes)
        self.push_counts[worker] += 1

        # Others can be released only once the last of the slowest workers has pushed.
        candidates = [worker]
        if clock == self.slowest_count and not self._is_still_in_round(clock):
            candidates = list(self.waiting)
            self.slowest_count = slowest_count(self.push_counts, self.context.round_limits)
        push.finish(nbytes)
        self._release_workers(candidates)
        self.record_shard(self.pushes)

    def _release_workers(self, candidates: list[int]) -> None:
        """Reply to those `candidates` that are at most s rounds ahead of the slowest worker."""
        required_round = self.context.sync.required_round
        for worker in candidates:
            received = self.push_counts[worker]
            if required_round(received - 1) < self.slowest_count:
                row = self.waiting.pop(worker)
                self.reply(worker, row, int(max(0, received - self.slowest_count)))
                self.pushes_at_reply[worker] = self.pushes

    def reply(self, worker: int, row: list[int], staleness: int, /) -> None:
        """Reply to the last push of `worker` with the model; `staleness` is in rounds."""
        self.send_reply(worker, row, staleness, *self.encode_model(self.states[worker]))

    def expects(self, worker: int) -> bool:
        """Return whether `worker` will push again."""
        return self.push_counts[worker] < self.clocks[worker]

    def _is_still_in_round(self, clock: int) -> bool:
        """Return whether the first worker with `clock` pushes, if there is one, is unfinished."""
        try:
            return clock < self.context.round_limits[self.push_counts.index(clock)]
        except ValueError:
            return False

    def limits_changed(self) -> None:
        """Reply to the workers that were waiting only for stopped workers."""
        self.slowest_count = slowest_count(self.push_counts, self.context.round_limits)
        self._release_workers(list(self.waiting))
