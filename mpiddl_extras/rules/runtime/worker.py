"""The worker that a rule sees when it runs directly, on real arrays.

docs/rules.md lists its methods. This is the rest of the language of rules.

**Functions.** A rule is a public function with three required parameters. Other functions and
callable objects may serve as helpers. Other step sizes, such as a server's, are options or
multiples of `lr`, since every search varies `lr` alone. A worker may make 20,000 calls in a round.
An exception, or workers that make different calls, end the command with exit code 2 and the lines.

**Vectors.** `state.m = v` stores a copy, and 0 stands for the zero vector. Entries, slices, layers
and arrays computed from layers change in place, as in NumPy. A `+=` whose result is lost is an
error; `lost_updates` says when. A rule that uses layers is measured, but not predicted or proved.

**The state** may hold vectors, numbers and lists. A previous model starts at zero like any other
name, but a network does not. So write `if worker.round == 0: state.previous = state.x`. These tests
for an unassigned name also work:

    state.m is None     But it is zero inside a list, a dict or an attribute, in `== None` and in
                        `None is state.m`.
    m is None           For a variable or an argument that got `state.m` in this round. But it is
                        zero if the rule then computes with that None, or rejects it.
    hasattr             Also a default of `getattr`, and `except AttributeError`. But it is zero if
                        the rule fails with the default, or under a broad `except`.

If these tests cannot be found under a later Python, every rule is refused.

**Graphs** are written as after `gossip:`, such as "exponential,gamma=0.3", or as an n x n matrix
whose row i has the weights of worker i. A time-varying graph advances with the round. The default
is "ring,gamma=0.5", whose matrix is (I + W) / 2.

**Compressors** have no memory such as `ef+`; keep a residual in the state. An unbiased one is not
scaled down for error feedback; multiply by `contraction_scale`. With `powersgd`, `gtopk` and others
that the workers compute together, all must call `compress`. It returns the worker's contribution,
whose `mean` costs no further bytes. Low-rank compressors need softmax or a network.

**A server** is a vector that is computed from results of `mean` or `sum` and the initial model
alone. `compress` draws once for it, and once per worker for any other. A rule that cannot be traced
draws once whenever the workers' vectors are equal. `traffic` says how bytes are counted.

**Samples.** The result is a tuple, also of one vector:

    def train():
        return local_steps(state.x) - state.x

    (change,) = worker.sample(clients, train)
    state.x += worker.sum(change) / clients

`train` may only read variables and take gradients. It is an error to change the state, an outer
variable or a seeded generator, or to communicate or compress. That check leaves out the globals of
installed packages. A worker that skips `train` counts as many steps as the busiest drawn one. All
workers call it under `RuleOptimizer`, and if the module keeps state other than batch norm's.

**Stale reads.** A worker keeps `limit` + 1 copies of the vector. A delay that reaches back before
the first call gives the first value. The k-th read of a round continues the k-th of the last round,
so their number, limits and shapes must not change: read before a branch, not inside it. Each read
has its own delay. Read the model, not the gradient: `stale(grad(x), limit)` may use one batch
several times, and delays that follow the noise then leave an error that no step size removes.

**Globals.** Every rank executes the file, and each worker of each run gets its own copy of the
globals that the rule uses. So a rule cannot report through them. Arrays above 64 kB need space in
the temporary folder. Workers in one process share the following, so keep no state there:

- the attributes of classes and of other modules;
- the globals of methods, of functions in a container, and of imported functions, unless they are
  objects of your own classes that the rule uses too;
- what Python cannot copy, such as open files, locks and generators;
- a NumPy generator without a seed, so that the workers draw different numbers.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from math import prod
from numbers import Real
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array, defensive_copy
from mpiddl.comm import Communicator
from mpiddl.comm.engine import Task
from mpiddl.compression import ChannelState, MessageKey, Shapes
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.randk import RandK
from mpiddl_extras.rules.runtime.arrays import (
    Vector,
    as_array,
    as_layer,
    as_model,
    handed_over,
    result_for,
)
from mpiddl_extras.rules.runtime.draws import SharedDraws
from mpiddl_extras.rules.runtime.isolation import arrays_in
from mpiddl_extras.rules.runtime.lost_updates import WatchedArray
from mpiddl_extras.rules.runtime.messages import compress_jointly, compressor_of, encode
from mpiddl_extras.rules.runtime.recording import Graphs, checked_limit
from mpiddl_extras.rules.runtime.sampling import SampledCall, SideEffectError, Train
from mpiddl_extras.rules.runtime.staleness import Delays, StaleReads, random_delay
from mpiddl_extras.rules.runtime.unsent import Message, UnsentMessages

MAX_CALLS = 20_000  # of a worker in one round; more are taken for an endless loop
MAX_UNSENT = 256  # results of `compress` that a worker remembers, besides one for each layer
MAX_UNSENT_BYTES = 1 << 20  # beyond this, only those outlast a round that the rule has kept
CHOICES_STREAM = 1  # of random numbers, for coins and samples
OWN_MATRIX = "its own matrix"  # the name of a graph that has none
SAMPLE = "sample"  # the kind of call in which drawn workers tell the others their `Work`
Gradients = Callable[[int, int, Sequence[Array]], Sequence[Array]]  # of rank, batch and points


@dataclass(frozen=True)
class Workload:
    """What n workers train. `begin` is called with a worker's rank when its run starts."""

    n: int
    x0: Array
    shapes: Shapes  # of the layers
    gradients: Gradients
    seed: int = 0
    begin: Callable[[int], object] | None = None
    compresses: bool = True  # if False, `compress` returns its input
    delays: Delays | None = None  # of stale reads; by default they are drawn from the seed
    # (n,) in `mean` and `sum`, with the mean 1; only for workers that share a process
    worker_weights: Array = None
    # Whether a rank calls the function of `sample` even if it is not drawn
    needs_every_step: Callable[[int], bool] = lambda rank: False
    in_users_loop: bool = False  # there a gradient is a step, which no rank can skip


@dataclass
class WorkerLog:
    """What a worker has done so far. A replay takes its coins, samples and ties from here."""

    rounds: int = 0
    batches: int = 0
    gradients: int = 0
    combined_entries: int = 0  # of the arrays in mean, sum and mix; single numbers do not count
    mixed_entries: int = 0  # those in mix
    coins: defaultdict[int, list[bool]] = field(default_factory=lambda: defaultdict(list))
    samples: list[Array] = field(default_factory=list)  # masks (n,)
    compressors: set[str] = field(default_factory=set)
    used_default_compressor: bool = False
    compressed: dict[int, dict[int, Array]] | None = None  # inputs by stream and round, if wanted


class Work(NamedTuple):
    """What the function of a `sample` has taken and returned on one worker."""

    gradients: int
    batches: int
    results: list[tuple[tuple[int, ...], type]]  # the shape and the class of each


class Call(NamedTuple):
    """A call that involves other workers. `draws` are the coins and samples since the last one."""

    kind: str
    draws: tuple[tuple[str, float], ...] = ()
    value: Array = None
    weights: Array = None
    graph: str = ""  # the name of the weights; empty for the default graph
    unsent: UnsentMessages | None = None
    task: Callable[[Communicator], Task[Array]] | None = None
    work: Work | None = None


class WorkerMemory(NamedTuple):
    """All that a worker itself carries from round to round, besides its log."""

    choices: np.random.Generator
    unsent: UnsentMessages
    channels: dict[tuple[str, MessageKey], ChannelState]
    messages: Counter[tuple[str, MessageKey]]  # sent so far on each channel
    stale_reads: StaleReads


class Worker:
    """Worker `rank` of `n`. `wait` hands a call to the other workers, and returns its result."""

    SAMPLES_FUNCTIONS = True  # unlike a user's wrapper, on which the gallery runs too

    def __init__(
        self,
        rank: int,
        workload: Workload,
        graph: Graphs,
        default_compressor: str,
        log: WorkerLog,
        wait: Callable[[Call], Array],
        shared_draws: SharedDraws,
        get_state: Callable[[], object] = lambda: None,
    ) -> None:
        self.n = workload.n
        self.rank = rank
        # Names are mangled, since a rule may keep attributes of its own here.
        self.__workload = workload
        self.__graph = graph
        self.__default_compressor = default_compressor
        self.__log = log
        self.__wait = wait
        self.__shared_draws = shared_draws
        self.__get_state = get_state
        self.__sampled_call: SampledCall | None = None  # while the function of `sample` runs
        self.__choices = np.random.default_rng((workload.seed, CHOICES_STREAM))
        self.__draws: list[tuple[str, float]] = []
        self.__unsent = UnsentMessages(limit=MAX_UNSENT + len(workload.shapes))
        self.__channels: dict[tuple[str, MessageKey], ChannelState] = {}
        self.__messages = Counter[tuple[str, MessageKey]]()
        delays = workload.delays or partial(random_delay, workload.seed)
        self.__stale_reads = StaleReads(rank, delays)
        self.__calls = 0
        self.__compressions = 0

    @property
    def round(self) -> int:
        """The number of completed rounds."""
        return self.__log.rounds

    def grad(self, x: Array) -> Array:
        """Return this worker's stochastic gradient at x, on a new batch."""
        return self.grads(x)[0]

    def grads(self, *points: Array) -> tuple[Array, ...]:
        """Return the gradients at all `points` on one new batch."""
        self.__count_call("grad")
        models = [as_model(x, self.__workload.x0, "the point of a gradient") for x in points]
        call = self.__sampled_call
        with call.paused() if call and self.__workload.in_users_loop else nullcontext():
            gradients = self.__workload.gradients(self.rank, self.__log.batches, models)
        self.__log.batches += 1
        self.__log.gradients += len(points)
        return tuple(map(handed_over, gradients))

    def layers(self, v: Array) -> list[Array]:
        """Return the part of v for each layer of the model, as a view in that layer's shape."""
        shapes = self.__workload.shapes
        whole = as_model(v, self.__workload.x0, "the argument of worker.layers")
        if isinstance(v, np.ndarray) and v.ndim:  # a conversion of its dtype would be a copy
            whole = v
        if isinstance(whole, WatchedArray):
            whole.has_layers = True

        ends = list(accumulate(map(prod, shapes)))
        parts = np.split(np.asarray(whole), ends[:-1])
        return [as_layer(part.reshape(shape)) for part, shape in zip(parts, shapes, strict=True)]

    def coin(self, p: float) -> bool:
        """Return True with the probability p, the same on all workers."""
        self.__count_call("coin")
        p = float(p)
        if not 0 <= p <= 1:
            raise ValueError(f"worker.coin needs a probability from 0 to 1, got {p:g}")
        self.__draws.append(("coin", p))
        heads = self.__choices.random() < p
        if 0 < p < 1:
            self.__log.coins[self.round].append(heads)
        return heads

    def sample(self, m: int, *vectors: Array) -> tuple[Array, ...]:
        """Return `vectors` on m newly drawn workers, and zeros on the others.

        In their place, one function may return them. Only the drawn workers then call it.
        """
        self.__count_call(SAMPLE)
        if not isinstance(m, Real) or m not in range(1, self.n + 1) or not vectors:
            got = m if isinstance(m, Real) else type(m).__name__
            raise ValueError(
                f"worker.sample(m, *vectors) needs vectors and m from 1 to n = {self.n}, got m = "
                f"{got}; --workers sets n"
            )

        self.__draws.append(("sample", m))
        mask = self.__choices.permutation(self.n) < m
        self.__log.samples.append(mask)
        if self.__workload.worker_weights is not None:
            self.sampled_weight = float(self.__workload.worker_weights[mask].sum())

        is_drawn = mask[self.rank]
        if len(vectors) == 1 and callable(vectors[0]):
            vectors = self.__train_or_skip(vectors[0], is_drawn)
        return tuple(self.__sampled(v, is_drawn) for v in vectors)

    def __sampled(self, v: Array, is_drawn: bool) -> Array:
        array = as_array(v, self.__workload.x0, "what is sampled")
        if not is_drawn:
            array = np.zeros(array.shape, array.dtype).view(Vector)  # which is not copied again
        return result_for(v, array, self.__workload.x0)

    def __train_or_skip(self, train: Train, is_drawn: bool) -> tuple[Array, ...]:
        """Call `train`, or else pass over as many batches as the busiest drawn worker takes."""
        workload = self.__workload
        log = self.__log
        if workload.in_users_loop:
            return self.__train(train)

        gradients = log.gradients
        batches = log.batches
        if is_drawn:
            vectors = self.__train(train)
            results = [(array.shape, type(array)) for array in map(np.asanyarray, vectors)]
            work = Work(log.gradients - gradients, log.batches - batches, results)
            self.__collective(Call(SAMPLE, work=work))
            return vectors

        if workload.needs_every_step(self.rank):
            self.__train(train)
        work = self.__collective(Call(SAMPLE))
        log.gradients = gradients + work.gradients
        log.batches = batches + work.batches
        zero = np.zeros((), workload.x0.dtype)
        return tuple(np.broadcast_to(zero, shape).view(kind) for shape, kind in work.results)

    def __train(self, train: Train) -> tuple[Array, ...]:
        self.__sampled_call = SampledCall(train, self, self.__get_state(), Vector)
        try:
            return self.__sampled_call.run()
        finally:
            self.__sampled_call = None

    def stale(self, v: Array, limit: int) -> Array:
        """Return v as it was at this call up to `limit` rounds ago. Each worker has its delay."""
        self.__count_call("stale")
        limit = checked_limit(limit)
        array = self.__vector_or_layer(v, "the argument of worker.stale")
        return result_for(v, self.__stale_reads.read(array, limit, self.round), self.__workload.x0)

    def mean(self, v: Array) -> Array:
        """Return the mean of v over all workers."""
        return self.__combine("mean", v)

    def sum(self, v: Array) -> Array:
        """Return the sum of v over all workers."""
        return self.__combine("sum", v)

    def mix(self, v: Array, graph: Array = "") -> Array:
        """Return the weighted sum of v over this worker and its neighbours."""
        if self.__workload.worker_weights is not None:
            raise ValueError(
                "worker.mix cannot weigh unequal shards, so it would minimize another loss: leave "
                "out the weighting average"
            )
        weights = self.__graph(graph, self.n)
        if weights.ndim == 3:
            weights = weights[self.round % len(weights)]
        return self.__combine("mix", v, weights, graph if isinstance(graph, str) else OWN_MATRIX)

    def compress(self, v: Array, compressor: str = "") -> Array:
        """Return v as a receiver would decode it."""
        self.__count_call("compress")
        workload = self.__workload
        if not isinstance(compressor, str):
            raise TypeError(f'name the compressor as in "topk:0.25", got {compressor!r}')
        array = self.__vector_or_layer(v, "what is compressed")
        if not workload.compresses:
            return result_for(v, array, workload.x0)

        is_shared = self.__wait(Call("compress", value=array))  # whether all vectors are equal
        if is_shared:
            coins = self.__log.coins.get(self.round, ())
            is_shared = self.__shared_draws.is_shared(self.round, coins, self.__compressions)
        key = MessageKey(
            seed=workload.seed,
            sender=0 if is_shared else self.rank,
            bucket=0,
            shard=self.__compressions,
            senders=1 if is_shared else self.n,
            shapes=workload.shapes if array.shape == workload.x0.shape else (array.shape or (1,),),
        )
        self.__compressions += 1

        if self.__log.compressed is not None:
            self.__log.compressed.setdefault(key.shard, {})[self.round] = array.flatten()
        message = self.__encode(compressor or self.__default_compressor, array.flatten(), key)
        self.__log.compressors.add(message.compressor)
        self.__log.used_default_compressor |= compressor in ("", self.__default_compressor)
        self.__unsent.add(message)
        return result_for(v, message.decoded.reshape(array.shape), workload.x0)

    def contraction_scale(self, compressor: str = "") -> float:
        """Return 1 / (1 + omega) of an unbiased compressor on the model, and 1 for a biased one."""
        workload = self.__workload
        parsed = compressor_of(compressor or self.__default_compressor, workload.shapes)
        if type(parsed) is RandK and not parsed.inner:  # its ratio holds for a model of any size
            return parsed.ratio
        return float(parsed.error_bound(workload.x0.size).contraction_scale)

    def __vector_or_layer(self, v: Array, what: str) -> Array:
        """Return v as an array. A plain 0 is the zero vector, and any other number a layer."""
        workload = self.__workload
        array = as_array(v, workload.x0, what)
        if array.ndim or (() in workload.shapes and (v or hasattr(v, "shape"))):
            return array
        return as_model(v, workload.x0, what)

    def __encode(self, text: str, v: Array, key: MessageKey) -> Message:
        compressor = compressor_of(text)
        if not hasattr(compressor, "open"):
            return encode(text, v, key.at(self.round))
        if key.senders < self.n and not compressor.single_phase:  # a server compresses alone
            return encode(str(compressor.without_collectives), v, key.at(self.round))

        if (text, key) not in self.__channels:
            self.__channels[text, key] = open_compressor(compressor, v, key)
        channel = self.__channels[text, key]
        message_key = key.at(self.__messages[text, key])
        self.__messages[text, key] += 1

        if channel.allreducible and not compressor.single_phase:
            task = partial(compress_jointly, channel, v)
            mean = self.__collective(Call(f"compress({text}, {v.size} entries)", task=task))
            return Message(text, message_key, channel.decompressed().copy(), mean=mean)
        payload = channel.encode_message(defensive_copy(v, channel)).copy()
        return Message(text, message_key, channel.decompressed().copy(), payload)

    def __combine(self, kind: str, v: Array, weights: Array = None, graph: str = "") -> Array:
        self.__count_call(kind)
        array = as_array(v, self.__workload.x0, f"the argument of worker.{kind}")
        if array.ndim:
            self.__log.combined_entries += array.size
            self.__log.mixed_entries += array.size if kind == "mix" else 0
        call = Call(kind, value=array, weights=weights, graph=graph, unsent=self.__unsent)
        result = self.__collective(call)
        if result is None:  # all are zero, and this keeps it open whether v is a number or a vector
            return v * 0
        return result_for(v, result, self.__workload.x0)

    def __collective(self, call: Call) -> Array:
        if self.__draws:
            call = call._replace(draws=tuple(self.__draws))
            self.__draws.clear()
        return self.__wait(call)

    def __count_call(self, name: str) -> None:
        if self.__sampled_call and name != "grad":
            raise SideEffectError(f"calls worker.{name}")
        self.__calls += 1
        if self.__calls > MAX_CALLS:
            raise ValueError(f"a round may call the worker at most {MAX_CALLS:,} times")

    def carried_over(self) -> WorkerMemory:
        """Return the objects that a checkpoint saves and refills. A rule does not call this."""
        return WorkerMemory(
            self.__choices, self.__unsent, self.__channels, self.__messages, self.__stale_reads
        )

    def assigned_by_rule(self) -> dict[str, object]:
        """Return the attributes that the rule keeps on this worker."""
        names = (name for name in vars(self) if not name.startswith("_Worker__"))
        return {name: vars(self)[name] for name in names if name not in ("n", "rank")}

    def __forget_unsent(self, variables: Sequence[object]) -> None:
        """Forget the messages that the rule can no longer send, if they take much memory."""
        if sum(message.decoded.nbytes for message in self.__unsent) <= MAX_UNSENT_BYTES:
            return
        arrays = arrays_in(*variables, self.assigned_by_rule())
        arrays += [row for history in self.__stale_reads.histories for row in history]
        kept = [np.asarray(array).ravel() for array in arrays if array.dtype.kind == "f"]
        self.__unsent.keep_multiples(kept)

    def end_round(self, *variables: object) -> None:
        """Wait until all workers have finished the round. A rule does not call this.

        `variables` hold what the rule keeps for later rounds.
        """
        self.__stale_reads.end_round()
        self.__forget_unsent(variables)
        self.__log.rounds += 1
        self.__calls = 0
        self.__compressions = 0
        self.__collective(Call("end"))
