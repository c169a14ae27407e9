"""Synchronous servers are simulated as one shard, with the results of the run with all messages."""

import pickle
import sys
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.problems import Event
from mpiddl.problems.placement import OnDevice
from mpiddl.train import one_shard
from tests.fake_device import FakeDevice

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

STRAGGLERS = mpiddl.stragglers.parse("lognormal:0.001", seed=1)


def job_of(variant, workers=6, d=37, dtype="float64", rounds=4, **options):
    problem = mpiddl.problem("nc", workers, d=d, layers=3, zeta2=1.0, dtype=dtype)
    return mpiddl.Run(variant, problem, rounds, **options)


def outcome(job, network=None, **options):
    """Return all that `simulate` returns, in a form that compares bit by bit."""
    try:
        results = mpiddl.simulate(job, network, **options)
    except mpiddl.Diverged as error:
        results = [error.result]
    first = results[0]
    return {
        "models": [np.where(np.isnan(one.x), 7.0, one.x).tobytes() for one in results],
        "others": [replace(one, x=None, curve=None, events=None) for one in results],
        "curve": repr(first.curve and first.curve.rows),
        "events": (first.events.dtype, first.events.shape, first.events.tobytes()),
    }


@pytest.fixture
def joined(monkeypatch):
    """The jobs that have been simulated as one shard."""
    jobs = []
    count = one_shard.counted_by_shard
    monkeypatch.setattr(
        "mpiddl.train.counted_by_shard", lambda job, result: jobs.append(job) or count(job, result)
    )
    return jobs


def differences(job, network=None):
    found, with_all_messages = outcome(job, network), outcome(job, network, trace=[])
    return [name for name in found if found[name] != with_all_messages[name]]


@pytest.mark.parametrize("sync", ["bsp", "local:3", "post_local:3,after=2"])
@pytest.mark.parametrize("architecture", ["ps", "easgd:0.7"])
@pytest.mark.parametrize("schedule", ["whole", "layerwise"])
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"workers": 9, "d": 7, "compute_seconds": 0.01},  # some ranks have no shard
        {"dtype": "float32", "compute_seconds": STRAGGLERS, "eval_every": 3},
        {"workers": 5, "d": 70_000, "compute_seconds": STRAGGLERS, "curve": False},
    ],
)
def test_one_shard_changes_no_result(sync, architecture, schedule, options, joined):
    job = job_of(f"{sync} / {architecture} / identity / {schedule} / momentum:0.05", **options)
    assert not differences(job)
    assert joined == [job]


@pytest.mark.parametrize("name", list(optimizers))
@pytest.mark.parametrize("template", ["bsp / ps / {}", "local:2 / ps / sgd:0.1>{}"])
def test_every_optimizer_of_a_server_steps_each_entry_by_itself(name, template):
    try:
        job = job_of(template.format(f"{name}:0.01"))
        job.check(job.ranks)
    except mpiddl.ConfigurationError:
        pytest.skip("sharded servers refuse this optimizer")
    assert not differences(job)


@pytest.mark.parametrize(("architecture", "rounds"), [("ps", 1), ("easgd", 2)])
def test_only_the_shards_that_overflow_become_nan(architecture, rounds, joined):
    job = job_of(f"bsp / {architecture} / sgd:3>sgd:3e38", d=12, dtype="float32", rounds=rounds)
    with pytest.raises(mpiddl.Diverged) as caught:
        mpiddl.simulate(job)
    assert joined == [job]
    assert 0 < np.isnan(caught.value.result.x).sum() < 12
    assert not differences(job)
    assert not differences(replace(job, rounds=rounds + 2))


@pytest.mark.parametrize(
    ("job", "network"),
    [
        (job_of("bsp / ps"), mpiddl.Network(1e-5, 1e-8)),
        (job_of("bsp / ps / topk:0.3"), None),
        (job_of("bsp / ps:down=fp16"), None),
        (job_of("bsp / easgd:down=fp16"), None),
        (job_of("bsp / ps:backup=1"), None),
        (job_of("bsp / ps:group=2"), None),
        (job_of("bsp / ps:servers=2"), None),
        (job_of("ssp:1 / ps"), None),
        (job_of("bsp / ps", rounds_per_worker=(1, 2, 3, 4, 4, 4)), None),
    ],
)
def test_other_runs_keep_their_shards(job, network, joined):
    assert not differences(job, network)
    assert not joined


@pytest.mark.parametrize("workers", [6, 33])
def test_workers_that_share_a_generator_get_the_numbers_of_the_run_with_all_messages(workers):
    def with_shared_generator(**options):
        generator = np.random.default_rng(0)
        job = job_of("bsp / ps", workers, rounds=3, compute_seconds=lambda *_: generator.random())
        return outcome(job, **options)

    assert with_shared_generator() == with_shared_generator(trace=[])


class Targets:
    """A user's problem, in which each worker is drawn to a point of its own."""

    name, seed, dtype, options, optimum = "targets", 0, np.float64, frozendict(), None
    layout = Layout(("w", "b"), ((300,), (7,)))

    def __init__(self, workers):
        self.workers = workers
        self.targets = np.random.default_rng(0).normal(size=(workers, self.layout.size))

    def start(self):
        return np.zeros(self.layout.size)

    def batch(self, worker, step):
        return self.targets[worker] / (1 + step)

    def gradient(self, x, batch, out):
        yield from ((Event.PARAMS_NEEDED, layer) for layer in (0, 1))
        out[...] = x - batch
        yield from ((Event.GRAD_READY, layer) for layer in (1, 0))

    def full_gradient(self, x, worker=None):
        return x - self.targets.mean(axis=0)

    def loss(self, x):
        return np.square(x - self.targets).mean()


@pytest.mark.parametrize("variant", ["local:2 / ps", "bsp / easgd / identity / layerwise"])
def test_a_users_problem_is_joined_above_32_ranks_with_the_same_results(variant, joined):
    mpiddl.simulate(mpiddl.Run(variant, Targets(32), rounds=1))
    assert not joined

    job = mpiddl.Run(variant, Targets(33), rounds=2)
    assert not differences(job)
    assert joined == [job]


def test_a_problem_on_a_device_is_joined_with_the_results_of_the_host(joined):
    job = job_of("local:2 / ps", workers=33, rounds=2)
    on_host = mpiddl.simulate(job)[0]
    on_device = mpiddl.simulate(replace(job, problem=OnDevice(job.problem, FakeDevice())))[0]
    assert len(joined) == 2
    assert np.array_equal(on_device.x.get(), on_host.x)
    assert np.array_equal(on_device.events, on_host.events)


def test_the_events_of_all_shards_are_listed_once_and_only_if_they_are_read(monkeypatch):
    calls = []
    list_events = one_shard._events_by_shard
    job = job_of("bsp / ps")
    stored = pickle.dumps(mpiddl.simulate(job)[0])
    monkeypatch.setattr(
        one_shard, "_events_by_shard", lambda *given: calls.append(1) or list_events(*given)
    )

    result = mpiddl.simulate(job)[0]
    assert not calls
    assert result.events is result.events
    assert len(calls) == 1
    monkeypatch.undo()
    assert np.array_equal(pickle.loads(stored).events, result.events)


def calls_per_step(variant, workers, problem=None, **options):
    """Return the calls of Python and C functions for one worker's step, with the set-up."""
    job = job_of(variant, workers, d=1000, rounds=2)
    job = replace(job, problem=problem(workers)) if problem else job
    calls = 0

    def count(frame, event, argument):
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        mpiddl.simulate(job, **options)
    finally:
        sys.setprofile(None)
    return calls / workers / job.rounds


@pytest.mark.parametrize("variant", ["bsp / ps", "local:2 / easgd / identity / layerwise"])
def test_a_step_costs_no_more_on_ten_times_the_workers(variant):
    mpiddl.simulate(job_of(variant))  # imports
    assert calls_per_step(variant, 320) < 1.5 * calls_per_step(variant, 32)


def test_a_step_of_a_users_problem_costs_no_more_on_four_times_the_workers():
    mpiddl.simulate(job_of("local:2 / ps"))  # imports
    few, many = (calls_per_step("local:2 / ps", workers, Targets) for workers in (40, 160))
    assert many < 1.3 * few


def test_with_all_messages_a_step_costs_more_on_more_workers():
    mpiddl.simulate(job_of("bsp / ps"), trace=[])
    assert calls_per_step("bsp / ps", 24, trace=[]) > 1.5 * calls_per_step("bsp / ps", 8, trace=[])
