"""The shortcuts of `simulate` change no result, and a run with a user's code takes none."""

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial, wraps

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.comm.collectives import allgathers, allreduces, bruck, parse_allreduce
from mpiddl.comm.simulated import MAX_UNBATCHED_RANKS, SimulatedCommunicator
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.identity import Identity
from mpiddl.compression.randk import RandK
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.optim.rates import rate_factors
from mpiddl.optim.sgd import SGD
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.base import BaseProblem
from mpiddl.problems.quadratic import Quadratic
from mpiddl.schedule.whole import Whole
from mpiddl.stragglers import ComputeTimes, Constant
from mpiddl.synchronization.bsp import BSP
from mpiddl.train import shortcuts

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

WORKERS = 6
ROUNDS = 3
NETWORK = mpiddl.Network(2e-5, 8e-8, 1e-9)
STRAGGLERS = mpiddl.stragglers.parse("lognormal:0.001", seed=1)


def job_of(variant="bsp", workers=WORKERS, **options):
    problem = mpiddl.problem("nc", workers, d=37, layers=2, zeta2=1.0)
    return mpiddl.Run(variant, problem, ROUNDS, eval_every=1, **options)


def outcome(job, network=None, **options):
    """Return all that `simulate` returns, in a form that compares bit by bit."""
    try:
        results = mpiddl.simulate(job, network, **options)
    except mpiddl.Diverged as error:
        results = [error.result]
    by_rank = [
        (np.nan_to_num(one.x, nan=7.0).tobytes(), replace(one, x=None, curve=None))
        for one in results
    ]
    return by_rank, repr(results[0].curve and results[0].curve.rows)


def with_shortcuts_set(allowed, program):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpiddl.train.may_take_shortcuts", lambda job, network: allowed)
        return program()


@pytest.fixture
def calls(monkeypatch):
    """Count each rank's counted sends and dense decodings, in classes that no run holds."""
    counts = Counter()
    isend = SimulatedCommunicator.isend
    decode_message = CompressorState.decode_message

    def counted_isend(comm, *arguments):
        counts["sends", comm.rank] += 1
        return isend(comm, *arguments)

    def counted_decode(state, source, payload):
        counts["decodings", state.key.sender] += 1
        return decode_message(state, source, payload)

    is_own = shortcuts._is_own_function
    monkeypatch.setattr(shortcuts, "_is_own_function", lambda f: f is counted_decode or is_own(f))
    monkeypatch.setattr(SimulatedCommunicator, "isend", counted_isend)
    monkeypatch.setattr(CompressorState, "decode_message", counted_decode)
    return counts


# --- Runs of built-in parts ---


def gathered_variants():
    names = [name for name in compressors if compressors[name].__module__.startswith("mpiddl.comp")]
    channels = [name if name in ("clip", "signs") else f"ef+{name}" for name in names]
    channels += ["randk:0.2", "qsgd:4", "mc+topk:0.1", "diana+qsgd:2", "ef+warmup:2*randk:0.1"]
    return [f"bsp / allreduce:reduce=gather / {channel}" for channel in channels]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "variant",
    [
        *gathered_variants(),
        "bsp / allreduce:naive",
        "bsp / allreduce:auto / ef+topk:0.2",
        "local:3 / allreduce / ef+randk:0.2,mask=shared",
        "local:2 / allreduce:gather=ring / ef+randk:0.2 / whole / sgd:0.1>adaptive:1",
        "bsp / allreduce:reduce=scatter / ef+sign",
        "bsp / allreduce / identity / whole / sgd:1e200",  # diverges, like the next
        "bsp / allreduce / ef+randk:0.5 / whole / sgd:1e200",
    ],
)
@pytest.mark.parametrize(("workers", "network"), [(5, None), (7, NETWORK), (8, NETWORK)])
def test_shortcuts_change_no_result(variant, workers, network):
    job = job_of(variant, workers, compute_seconds=STRAGGLERS if network else 0.0)
    program = partial(outcome, job, network)
    assert shortcuts.may_take_shortcuts(job, NETWORK)
    assert program() == with_shortcuts_set(False, program)


@pytest.mark.parametrize("variant", ["bsp / allreduce / identity / layerwise", "ssp:2 / allreduce"])
def test_overlapping_collectives_keep_their_contention(variant):
    program = partial(outcome, job_of(variant), NETWORK)
    assert program() == with_shortcuts_set(False, program)
    assert program() != with_shortcuts_set(True, program)


@pytest.mark.parametrize("name", ["het", "breast_cancer", "digits_mlp"])
def test_built_in_parts_send_no_all_reduce_and_decode_a_payload_once(name, calls):
    problem = mpiddl.problem(name, WORKERS, dtype=np.float32)
    mpiddl.simulate(mpiddl.Run("bsp", problem, ROUNDS, curve=False, compute_seconds=STRAGGLERS))
    assert not calls

    mpiddl.simulate(mpiddl.Run("bsp / allreduce / randk:0.1", problem, ROUNDS, curve=False))
    assert sum(calls["decodings", rank] for rank in range(WORKERS)) == ROUNDS * WORKERS


def test_equal_payloads_of_another_round_are_decoded_again():
    problem = mpiddl.problem("huber", WORKERS, d=8, sigma2=0.0, radius=1e3)  # a constant gradient
    program = partial(outcome, mpiddl.Run("bsp / allreduce / randk:0.25", problem, ROUNDS))
    assert program() == with_shortcuts_set(False, program)


def test_a_rank_that_received_other_bytes_decodes_them(monkeypatch):
    gather_records = bruck._gather_records

    def losing_a_payload(comm, payload, out, *arguments):
        sizes = yield from gather_records(comm, payload, out, *arguments)
        if comm.rank == 3:
            out[0] = 0
        return sizes

    monkeypatch.setattr(bruck, "_gather_records", losing_a_payload)
    job = job_of("bsp / allreduce / randk:0.2")
    models = [result.x.tobytes() for result in mpiddl.simulate(job)]
    assert shortcuts.may_take_shortcuts(job, NETWORK)
    assert [models.count(model) for model in models] == [5, 5, 5, 1, 5, 5]


# --- Runs with a user's code. Each program calls `note`, and returns a job and further options. ---


class UsersProblem(BaseProblem):
    def __init__(self, workers, note=lambda *what: None):
        super().__init__("users", workers, 0, Layout(("x",), ((40,),)), np.float64)
        self.note = note

    def start(self):
        return np.ones(40)

    def batch(self, worker, step):
        self.note(worker, step)
        return worker

    def gradient(self, x, batch, out):
        yield PARAMS_NEEDED, 0
        out[...] = x - batch
        yield GRAD_READY, 0


def noting(note, function):
    @wraps(function, updated=())
    def wrapper(*arguments, **options):
        numbers = [x for x in arguments if isinstance(x, int | tuple)]
        note(*numbers, *(x.tobytes() for x in arguments if isinstance(x, np.ndarray)))
        return function(*arguments, **options)

    return wrapper


def subclass(note, base, method):
    return type("Users", (base,), {method: noting(note, getattr(base, method))})


def with_part(variant="bsp", **parts):
    return job_of(replace(mpiddl.Variant.parse(variant), **parts)), {}


def register(patch, registry, component):
    list(registry)  # imports the built-in components
    patch.setitem(registry._components, "users", component)


def callback(note, patch):
    return job_of(), {"callback": lambda progress: note(progress.rank, progress.bytes)}


def own_problem(note, patch):
    return mpiddl.Run("bsp", UsersProblem(WORKERS, note), ROUNDS, curve=False), {}


def subclass_of_a_problem(note, patch):
    problem = subclass(note, Quadratic, "normal")("users", WORKERS, 0, (1.0, 2.0))
    return mpiddl.Run("bsp", problem, ROUNDS), {}


def method_of_an_instance(note, patch):
    job = job_of()
    job.problem.normal = noting(note, job.problem.normal)
    return job, {}


def method_of_a_class(note, patch):
    job = job_of()
    patch.setattr(type(job.problem), "batch", noting(note, type(job.problem).batch))
    return job, {}


def method_of_a_channel_state(note, patch):
    job = job_of("bsp / allreduce / ef+randk:0.2")
    state = type(job.variant.channel.open(np.zeros(8), MessageKey(0, 0, 0)))
    patch.setattr(state, "decode_message", noting(note, state.decode_message))
    return job, {}


def method_of_an_optimizer_state(note, patch):
    state = type(SGD(0.1).open(np.zeros(8), (slice(0, 8),)))
    patch.setattr(state, "apply", noting(note, state.apply))
    return job_of("local:2 / allreduce / identity / whole / sgd:0.1"), {}


def layer_of_a_network(note, patch):
    problem = mpiddl.problem("digits_mlp", WORKERS)
    (model,) = (value for value in vars(problem).values() if hasattr(value, "forward"))
    model.forward = noting(note, model.forward)
    return mpiddl.Run("bsp", problem, ROUNDS, curve=False), {}


def compute_seconds(note, patch):
    return job_of(compute_seconds=noting(note, lambda worker, step: 0.0)), {}


def straggler_model(note, patch):
    return job_of(compute_seconds=ComputeTimes(subclass(note, Constant, "seconds")(0.0), 0)), {}


def subclass_of_run(note, patch):
    run = subclass(note, mpiddl.Run, "layer_seconds")
    return run("bsp", job_of().problem, ROUNDS, compute_seconds=1.0), {}


def compressor(note, patch):
    register(patch, compressors, subclass(note, RandK, "decode"))
    return job_of("bsp / allreduce / ef+users:0.2"), {}


def inner_compressor(note, patch):
    register(patch, compressors, subclass(note, Identity, "decode"))
    return job_of("bsp / allreduce / randk:0.2*users"), {}


def optimizer(note, patch):
    @dataclass(frozen=True)
    class Users(SGD):
        def open(self, *arguments):
            state = super().open(*arguments)
            state.step = noting(note, state.step)
            return state

    register(patch, optimizers, Users)
    return job_of("local:2 / allreduce / identity / whole / users:0.1"), {}


def step_size_factor(note, patch):
    register(patch, rate_factors, subclass(note, rate_factors["sqrt"], "at"))
    return job_of("local:2 / allreduce / identity / whole / sgd:0.1@users"), {}


def synchronization(note, patch):
    return with_part(sync=subclass(note, BSP, "steps")())


def schedule(note, patch):
    return with_part(schedule=subclass(note, Whole, "plan")())


def architecture(note, patch):
    return with_part(architecture=subclass(note, AllReduce, "open")())


def allreduce(note, patch):
    def users(comm, x, tag=0):
        yield from parse_allreduce("halving_doubling")(comm, x, tag)
        note(comm.rank)

    register(patch, allreduces, users)
    return job_of("bsp / allreduce:users"), {}


def allgather(note, patch):
    def users(comm, payload, out, tag=0):
        note(comm.rank, payload.tobytes())
        return bruck.allgather(comm, payload, out, tag)

    register(patch, allgathers, users)
    return job_of("bsp / allreduce:gather=users / randk:0.2"), {}


PROGRAMS = [
    *(callback, own_problem, subclass_of_a_problem, method_of_an_instance, method_of_a_class),
    *(layer_of_a_network, compute_seconds, straggler_model, subclass_of_run, compressor),
    *(inner_compressor, optimizer, step_size_factor, synchronization, schedule, architecture),
    *(allreduce, allgather, method_of_a_channel_state, method_of_an_optimizer_state),
]


def observe(program, calls):
    """Return what `program` sees and gets, and how often its ranks send and decode."""
    notes = []
    calls.clear()
    with pytest.MonkeyPatch.context() as patch:
        job, options = program(lambda *what: notes.append(what), patch)
        result = outcome(job, **options)
    assert notes
    return notes, result, dict(calls)


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_users_code_sees_a_run_without_shortcuts(program, calls):
    run = partial(observe, program, calls)
    assert run() == with_shortcuts_set(False, run)
    if program is not callback:  # which `simulate` rules out itself
        assert run() != with_shortcuts_set(True, run)


def test_no_built_in_state_counts_as_a_users():
    for registry in compressors, optimizers:
        list(registry)  # imports the built-in components
    assert shortcuts.may_take_shortcuts(job_of("bsp / allreduce / ef+randk:0.2"), NETWORK)


def test_workers_may_share_a_random_generator():
    def program():
        job = job_of()
        generator = np.random.default_rng(0)
        job.problem.draw = generator.standard_normal
        job.problem.normal = lambda worker, step: job.problem.draw(37)
        return outcome(job)

    assert program() == with_shortcuts_set(False, program)
    assert program() != with_shortcuts_set(True, program)


@pytest.mark.parametrize(
    "value",
    [
        np.random.default_rng(0),
        np.random.default_rng(0).normal,
        np.array([print], dtype=object),
        np.add,
        {"key": [(print,)]},
        mpiddl.comm.Request(),
        Quadratic,
    ],
    ids=lambda value: type(value).__name__,
)
def test_whatever_is_not_known_rules_the_shortcuts_out(value):
    job = job_of()
    job.problem.extra = [job.problem]  # a cycle
    assert shortcuts.may_take_shortcuts(job, NETWORK)
    job.problem.extra.append(value)
    assert not shortcuts.may_take_shortcuts(job, NETWORK)


@pytest.mark.parametrize("workers", [2, 8, MAX_UNBATCHED_RANKS])
@pytest.mark.parametrize(
    ("variant", "is_gathered"),
    [
        ("bsp / allreduce", False),
        ("local:2 / allreduce", False),
        ("ssp:2 / allreduce", False),
        ("bsp / allreduce:reduce=gather / randk:0.1,mask=private", True),
        ("local:2 / allreduce:reduce=gather / ef+randk:0.1,mask=private", True),
    ],
)
def test_with_a_users_problem_every_rank_sends_and_decodes(variant, is_gathered, workers, calls):
    mpiddl.simulate(mpiddl.Run(variant, UsersProblem(workers), ROUNDS, curve=False))
    steps = (
        workers.bit_length() - 1
    )  # of Bruck's all-gather; halving and doubling take as many each
    for rank in range(workers):
        assert calls["sends", rank] == ROUNDS * steps * (1 if is_gathered else 2)
        assert calls["decodings", rank] == ROUNDS * workers * is_gathered
