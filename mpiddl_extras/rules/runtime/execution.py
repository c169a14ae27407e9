"""Call a rule's function on every worker, and keep the workers in step.

A process holds one worker under MPI, or else all. Each runs in a greenlet until it reaches a call
that involves the others. The workers then compare a short header before anything is sent, so an
error or a different call on one of them becomes an error on all. Headers are not counted as bytes.

`run_directly` runs whole rounds. In the user's own loop, a worker also stops at each gradient, and
`advance` then returns to that loop.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from itertools import repeat
from traceback import walk_stack
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from greenlet import getcurrent, greenlet

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.fabric import ZERO_COST_NETWORK
from mpiddl.comm.out_of_band import format_ranks
from mpiddl.comm.simulated import Simulator
from mpiddl.errors import ConfigurationError, MpiddlError
from mpiddl.system.inputs.errors import file_error, source_error
from mpiddl.system.signatures import signature
from mpiddl_extras.rules.runtime.arrays import ArrayState, Vector
from mpiddl_extras.rules.runtime.draws import SharedDraws
from mpiddl_extras.rules.runtime.isolation import IsolatedFunction, RuleFunction, code_of, suspended
from mpiddl_extras.rules.runtime.lost_updates import (
    LostUpdateError,
    left_with_layers,
    lost_lines,
    note_dropped,
    note_read,
    refuse_lost_updates,
)
from mpiddl_extras.rules.runtime.messages import Envelope, pack, weighted_sum
from mpiddl_extras.rules.runtime.program import Round
from mpiddl_extras.rules.runtime.recording import ROW_SUM_TOLERANCE
from mpiddl_extras.rules.runtime.sampling import SideEffectError
from mpiddl_extras.rules.runtime.state import Finding, Restart
from mpiddl_extras.rules.runtime.tracing import Rule
from mpiddl_extras.rules.runtime.traffic import Meter, Traffic
from mpiddl_extras.rules.runtime.unsent import SAMPLED_ENTRIES, Message, sample_of
from mpiddl_extras.rules.runtime.worker import SAMPLE, Call, Work, Worker, WorkerLog, Workload

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

Transfer = Callable[[Communicator], Task[Array]]
# Up to here, ranks spin while they wait for messages. One that slept for a header would lose its
# core to them, and a round would take five times as long.
SPINNING_RANKS_PER_CORE = 2
LANGUAGE = (
    "A rule computes with NumPy arrays and worker.grad, grads, mean, sum, mix, compress, coin, "
    "sample, stale, layers, n, rank and round; see docs/rules.md"
)
SIGNATURE = "Write def my_rule(worker, state, lr), with defaults for any other parameters"
SAME_CALLS = (
    "All workers must call mean, sum, mix, coin and sample alike and in the same order: decide by "
    "worker.coin, worker.round or a mean, and pass 0 for a worker that has nothing to send"
)
UNEQUAL_SHARDS = "For unequal shards, see docs/pytorch.md#federated-training"
SAME_STEPS = (
    "If a rank has run out of data, give all ranks equally many batches, or loop until "
    "optimizer.round reaches a number. All must call mean_model, load_state_dict and close alike. "
    + UNEQUAL_SHARDS
)
# Kinds of calls that occur only in the user's own loop
GRADIENT = "grad"  # the worker waits for that loop, and for no other worker
MEETING = "meeting"  # the loop itself makes a collective call


@dataclass(frozen=True)
class UserRule(Rule):
    """A rule that can also run directly."""

    name: str = ""
    default_compressor: str = ""

    @property
    def source(self) -> tuple[str, int | None]:
        """The file and the first line of the function."""
        code = code_of(self.function)
        return (code.co_filename, code.co_firstlineno) if code else (self.name, None)

    def require_signature(self) -> None:
        """Raise ConfigurationError unless the function takes a worker, a state and a step size."""
        try:
            signature(self.function).bind("worker", "state", "lr")
        except (TypeError, ValueError) as error:
            self._require_known_options()
            raise file_error(*self.source, f"{self.name} is no rule: {error}", SIGNATURE) from None

    def _require_known_options(self) -> None:
        if not isinstance(self.function, partial) or not code_of(self.function):
            return
        names = list(signature(self.function.func).parameters)
        options = ", ".join(names[3:])  # those after worker, state and lr
        for name in self.function.keywords:
            if name not in names:
                remedy = f"Its options are {options}" if options else "It has no options"
                raise file_error(
                    *self.source, f"{self.name} has no option {name}", remedy
                ) from None

    def all_rounds(self, n: int, lr: float) -> Iterator[Round]:
        """Yield what `rounds` does, but trace no further once later rounds cannot differ."""
        for result in self._traced(n, lr):
            if result.is_steady and not result.reads_round:
                yield from repeat(result.branches)
            yield result.branches


class Processes:
    """Where n workers run: one on each rank of `comm`, or else all in this process.

    Without `sends`, sums are computed at once, which is faster, and only a `meter` counts bytes.
    """

    def __init__(
        self,
        n: int,
        comm: MPICommunicator | None = None,
        sends: bool = True,
        meter: Meter | None = None,
    ) -> None:
        self.comm = comm
        self.sends = sends
        self.meter = meter
        self.ranks = [comm.rank] if comm else list(range(n))  # of this process's workers
        self._simulator = Simulator(len(self.ranks), ZERO_COST_NETWORK)

    def allgather[T](self, values: list[T]) -> list[T]:
        """Return the values of all workers, given those of this process; collective."""
        if not self.comm:
            return values
        spin = self.comm.ranks_per_core <= SPINNING_RANKS_PER_CORE
        return self.comm.allgather_short(*values, spin=spin)

    def gather[T](self, values: list[T]) -> list[T] | None:
        """Like `allgather`, but return None on ranks other than 0."""
        return self.comm.gather(*values) if self.comm else values

    def transfer(self, transfers: Sequence[Transfer]) -> list[Array]:
        """Run one task for each worker of this process; collective."""
        if self.comm:
            return [Engine(self.comm).run(transfers[0](self.comm))]
        return self._simulator.run(lambda comm, _: transfers[comm.rank](comm))

    def sent_bytes(self, rank: int) -> int:
        """Return what a worker of this process has sent so far."""
        return (self.comm or self._simulator.communicators[rank]).traffic.sent.bytes


class RoundResult(NamedTuple):
    """A finished round. Models and logs are those of this process's workers."""

    models: Array  # (workers, d); read-only if they are equal
    logs: list[WorkerLog]
    gradients: int  # so far, of the worker that has the most
    bytes: int  # so far, of all workers
    exchanged: bool  # whether the workers combined values in this round
    traffic: Traffic = Traffic()  # of this round, if there is a meter


class Header(NamedTuple):
    """What a worker tells the others of the call at which it has stopped."""

    kind: str
    draws: tuple[tuple[str, float], ...] = ()
    weights: bytes = b""  # a digest, as is the next
    value: bytes = b""
    envelope: Envelope | None = None
    gradients: int = 0
    sent_bytes: int = 0
    error: MpiddlError | None = None
    restart: Finding | None = None
    is_sampled: bool = False  # whether `value` covers only some entries
    lr: float = 0.0  # of a round that has ended
    meeting: str = ""  # the loop's call, in words
    work: Work | None = None  # of a drawn worker


class RunningWorker:
    """A worker in its greenlet. It is stopped at `call`, which `header` describes."""

    def __init__(
        self,
        rule: UserRule,
        workload: Workload,
        lr: float,
        processes: Processes,
        rank: int,
        draws: SharedDraws,
    ) -> None:
        self.rule = rule
        self.lr = lr
        self.processes = processes
        self.worker_weights = workload.worker_weights

        self.log = WorkerLog()
        self.state = ArrayState(rule.usage, workload.x0)
        self.worker = Worker(
            rank,
            workload,
            rule.graph,
            rule.default_compressor,
            self.log,
            self.wait,
            draws,
            get_state=lambda: self.state,
        )

        self.sent_before = processes.sent_bytes(rank)
        self.message: Message | None = None
        self.reply: Array = None  # to `call`, until the rule takes it

        self.greenlet = greenlet(self._run_rounds)
        self.greenlet.gr_context = copy_context()  # which holds NumPy's handling of overflows
        if workload.begin:
            workload.begin(rank)

    def _function(self) -> RuleFunction:
        return IsolatedFunction(self.rule.function, self.rule.usage)

    def _run_rounds(self) -> None:
        lost_lines.set([])
        left_with_layers.set({})
        function = self._function()
        while True:
            function(self.worker, self.state, self.lr)
            self._check_kept()
            self.worker.end_round(vars(self.state))

    def _check_kept(self) -> None:
        kept = (self.state._zeros | vars(self.state)).values()
        note_dropped(kept)
        if self.log.rounds == 0:  # what is kept will be read, and a proof runs no second round
            for value in kept:
                note_read(value)
        refuse_lost_updates()

    def wait(self, call: Call) -> Array:
        """Stop the rule at `call`, and return the reply."""
        driver = self.greenlet.parent
        assert driver is not None
        self.call = call
        with suspended():
            driver.switch()

        # These can be as large as the model, so nothing but the rule holds on to them.
        reply = self.reply
        self.reply = None
        self.message = None
        del self.call
        return reply

    def resume(self) -> None:
        """Return `reply` from the last call, and run until the next."""
        try:
            self.greenlet.switch()
            self.header = self._describe(self.call)
        except (Exception, SystemExit) as error:
            self.header = self._describe_failure(error)

    def _describe_failure(self, error: BaseException) -> Header:
        if isinstance(error, Restart):
            return Header("", restart=error.args[0])
        if isinstance(error, LostUpdateError):  # it names its line and its remedy
            return Header("", error=ConfigurationError(str(error)))
        file, first_line = self.rule.source
        remedy = error.remedy if isinstance(error, SideEffectError) else LANGUAGE
        return Header("", error=source_error(file, error, remedy, first_line))

    def _describe(self, call: Call) -> Header:
        if call.kind == GRADIENT:
            return Header(call.kind)
        if call.kind == SAMPLE:
            return Header(call.kind, call.draws, work=call.work)
        if call.kind == "end":
            sent = self.processes.sent_bytes(self.worker.rank) - self.sent_before
            gradients = self.log.gradients
            return Header(call.kind, call.draws, gradients=gradients, sent_bytes=sent, lr=self.lr)

        envelope = None
        if call.unsent is not None:
            needs_envelope = self.processes.sends or self.processes.meter is not None
            if not needs_envelope:
                call.unsent.keep(lambda message: message.payload is None)
            if needs_envelope or call.unsent:
                envelope, self.message = pack(call.value, call.unsent)
            elif (call.value != 0).any():  # faster than a count of floats
                envelope = Envelope(call.value.shape, call.value.dtype.str)

        is_long = call.value is not None and call.value.size > SAMPLED_ENTRIES
        value = _digest(sample_of(call.value.ravel()) if is_long else call.value)
        weights = _digest(call.weights)
        return Header(call.kind, call.draws, weights, value, envelope, is_sampled=is_long)

    def place(self) -> str:
        """Return the call at which the worker is stopped, in words."""
        if self.header.kind == MEETING:
            return self.header.meeting

        text = "the end of the round"
        if self.call.kind != "end":
            text = f"worker.{self.call.kind}"
            if self.header.envelope:
                text += f" of shape {self.header.envelope.shape}"
            if self.header.weights:
                text += f" with the matrix {self.header.weights[:2].hex()}"
            frames = walk_stack(self.greenlet.gr_frame)
            file, _ = self.rule.source
            lines = (line for frame, line in frames if frame.f_code.co_filename == file)
            text += f" in line {next(lines, '?')}"

        draws = ", ".join(f"{name}({argument:g})" for name, argument in self.call.draws)
        return f"{text} after {draws}" if draws else text

    def close(self) -> None:
        """End the greenlet, which the garbage collector would not."""
        if self.greenlet and not sys.is_finalizing():
            self.greenlet.parent = getcurrent()
            self.greenlet.throw()

        # Both refer back to this object, whose state is to go with its last reference.
        self.greenlet = greenlet()
        vars(self).pop("worker", None)


def _digest(array: Array) -> bytes:
    return b"" if array is None else blake2b(array.tobytes(), digest_size=16).digest()


def _stacked(models: list[Array]) -> Array:
    """Return a copy (n, d) of the workers' models. Equal ones share the memory of one row."""
    first, *others = map(np.asarray, models)
    if others and all(np.array_equal(first, other) for other in others):
        return np.broadcast_to(np.array(first), (len(models), first.size))
    return np.array(models)


def is_one_model(models: Array) -> bool:
    """Return whether `models` (1 or n, ...) has a single row in memory."""
    return len(models) == 1 or not models.strides[0]


def run_directly(
    rule: UserRule,
    workload: Workload,
    lr: float,
    processes: Processes | None = None,
    keep_inputs: bool = False,
) -> Iterator[RoundResult]:
    """Yield every round; collective. With `keep_inputs`, the logs have what was compressed.

    Raises ConfigurationError on all ranks if the rule fails, or its workers' calls differ.
    """
    group = processes or Processes(workload.n, sends=False)

    def rounds() -> Iterator[RoundResult]:
        if group.meter:
            group.meter.take()  # what a run that failed or restarted has left

        draws = SharedDraws(rule, workload.n, lr)
        workers = [RunningWorker(rule, workload, lr, group, rank, draws) for rank in group.ranks]
        logs = [worker.log for worker in workers]
        for log in logs:
            log.compressed = {} if keep_inputs else None

        try:
            while True:
                number = logs[0].rounds
                for worker in workers:
                    worker.resume()
                headers, exchanged = advance(workers, group, number)
                yield RoundResult(
                    models=_stacked([worker.state.x for worker in workers]),
                    logs=logs,
                    gradients=max(header.gradients for header in headers),
                    bytes=sum(header.sent_bytes for header in headers),
                    exchanged=exchanged,
                    traffic=group.meter.take() if group.meter else Traffic(),
                )
        finally:
            for worker in workers:
                worker.close()
                vars(worker.state).clear()  # a cycle would keep n models until the next collection

    return rule.usage.restarting(rounds)


def advance(
    workers: list[RunningWorker], processes: Processes, number: int
) -> tuple[list[Header], bool]:
    """Answer calls up to the end of round `number`; return all headers, and whether they exchanged.

    In the user's own loop it also stops at a meeting, or without headers at a gradient.
    """
    exchanged = False
    while workers[0].header.kind != GRADIENT:
        headers = processes.allgather([worker.header for worker in workers])
        for header in headers:
            if header.restart:
                raise Restart(header.restart)
            if header.error:
                raise header.error

        is_shared = _have_equal_values(workers, headers)
        if any(header.kind == "compress" for header in headers):  # not all workers need to
            for worker in workers:
                if worker.header.kind == "compress":
                    worker.reply = is_shared
                    worker.resume()
            continue

        calls = {(header.kind, header.draws, header.weights, header.meeting) for header in headers}
        shapes = {header.envelope.shape for header in headers if header.envelope}
        if len(calls) > 1 or len(shapes) > 1:
            has_meeting = any(header.meeting for header in headers)
            remedy = SAME_STEPS if has_meeting else SAME_CALLS
            raise _different_calls(workers, processes, number, remedy)
        if headers[0].kind in ("end", MEETING):
            return headers, exchanged

        exchanged |= headers[0].kind != SAMPLE
        _reply(workers, headers, is_shared)
        for worker in workers:
            worker.resume()
    return [], exchanged


def _have_equal_values(workers: list[RunningWorker], headers: list[Header]) -> bool:
    """Return whether all workers pass the same value to the same kind of call; collective."""
    if len({(header.kind, header.value, header.is_sampled) for header in headers}) > 1:
        return False
    if len(headers) == 1 or not headers[0].is_sampled:
        return True
    digests = workers[0].processes.allgather([_digest(worker.call.value) for worker in workers])
    return len(set(digests)) == 1


def _reply(workers: list[RunningWorker], headers: list[Header], is_shared: bool) -> None:
    if tasks := [worker.call.task for worker in workers if worker.call.task]:
        results = _compress_jointly(workers, tasks)
    elif works := [header.work for header in headers if header.work]:
        results = [max(works, key=lambda work: work.gradients)] * len(workers)
    else:
        results = _combine(workers, [header.envelope for header in headers], is_shared)
    for worker, result in zip(workers, results, strict=True):
        worker.reply = result


def _gradients(workers: list[RunningWorker]) -> int:
    return sum(worker.log.gradients for worker in workers)


def _compress_jointly(workers: list[RunningWorker], tasks: list[Transfer]) -> list[Array]:
    processes = workers[0].processes
    before = sum(map(processes.sent_bytes, processes.ranks))
    results = processes.transfer(tasks)
    if processes.meter:
        sent = sum(map(processes.sent_bytes, processes.ranks)) - before
        processes.meter.add_joint_compression(sent, _gradients(workers))
    return results


def _combine(
    workers: list[RunningWorker], envelopes: list[Envelope | None], is_shared: bool
) -> list[Array]:
    """Return the results of mean, sum or mix; None if all values are zero."""
    processes = workers[0].processes
    call = workers[0].call
    n = len(envelopes)
    senders = [rank for rank, envelope in enumerate(envelopes) if envelope]
    has_mean = any(envelope.has_mean for envelope in envelopes if envelope)
    if not senders:
        return [None] * len(workers)

    is_known = is_shared and not has_mean
    if is_known and call.weights is not None:
        is_known = abs(call.weights.sum(axis=1) - 1).max() <= ROW_SUM_TOLERANCE
    if processes.meter and (not is_known or processes.meter.counts_equal):
        processes.meter.add_sum(envelopes, call.weights, _gradients(workers))
        if call.kind == "mix":
            processes.meter.graphs.add(call.graph)
    if is_known:
        return [call.value * n if call.kind == "sum" else call.value] * len(workers)

    if (worker_weights := workers[0].worker_weights) is not None:
        sums = [sum(float(worker_weights[rank]) * workers[rank].call.value for rank in senders)] * n
    elif processes.sends or has_mean:
        transfers = [
            partial(weighted_sum, worker.call.value, worker.message, envelopes, call.weights)
            for worker in workers
        ]
        sums = processes.transfer(transfers)
        if call.kind == "mean":
            for total in sums:
                total /= n
        return [total.view(Vector) for total in sums]  # each has its own, so none needs a copy
    else:
        values = np.array([workers[rank].call.value for rank in senders])
        if call.weights is None:
            sums = [values.sum(axis=0)] * n
        else:
            mixed = call.weights[:, senders] @ values.reshape(len(senders), -1)
            sums = list(mixed.reshape(n, *values.shape[1:]))
    return [total / n for total in sums] if call.kind == "mean" else sums


def _different_calls(
    workers: list[RunningWorker], processes: Processes, number: int, remedy: str
) -> ConfigurationError:
    ranks: dict[str, list[int]] = {}
    for rank, place in enumerate(processes.allgather([worker.place() for worker in workers])):
        ranks.setdefault(place, []).append(rank)
    places = [f"{format_ranks(ranks[place])} reached {place}" for place in ranks]
    cause = f"in round {number}, {places[0]}, but {places[-1]}"
    return file_error(*workers[0].rule.source, cause, remedy)
