"""`Trainer(weight=)` against NumPy loops: x <- outer(x, sum_i w_i C(D_i) / sum_i w_i)."""

import csv

import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import BLOCK_ENTRIES, on_host
from mpiddl.errors import ConfigurationError
from tests.fake_device import FakeDevice

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.enough(4)]
WEIGHTS = 10, 30, 160, 0
STEPS = 11  # within a round of local steps
ENTRIES = 24


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def gradient(worker, x):
    rng = np.random.default_rng(worker)
    return rng.uniform(0.5, 2, x.size) * (x - rng.normal(size=x.size))


def top_quarter(v):
    return np.where(abs(v) >= np.sort(abs(v))[-v.size // 4], v, 0)


def scaled_sign(v):
    return abs(v).mean() * np.sign(v)


def momentum(means):
    return 0.7 * sum(0.9**age * mean for age, mean in enumerate(reversed(means)))


def adam(means):
    ages = np.arange(len(means))[::-1]
    first = np.average(means, axis=0, weights=0.9**ages)
    second = np.average(np.square(means), axis=0, weights=0.999**ages)
    return 0.05 * first / (np.sqrt(second) + 1e-8)


def expected_model(
    weights,
    steps=STEPS,
    period=1,
    compress=lambda v: v,
    feedback=False,
    outer=lambda means: means[-1],
    delay=0,
    local_rate=0.1,
    stops=None,
    entries=ENTRIES,
):
    """Return the final model. Without a `local_rate`, the workers send their gradients."""
    x = np.zeros(entries)
    residuals = np.zeros((len(weights), entries))
    means = []
    for start in range(0, steps, period):
        total = np.zeros(entries)
        present = 0
        for worker, weight in enumerate(weights):
            count = min(period, (stops or {}).get(worker, steps) - start)
            if count > 0:
                update = local_update(worker, x, count, local_rate) + residuals[worker]
                residuals[worker] = feedback * (update - compress(update))
                total += weight * compress(update)
                present += weight
        means.append(total / (present or 1))
        if len(means) > delay:
            x = x - outer(means[: len(means) - delay])
    return x - sum(means[len(means) - delay :])


def local_update(worker, x, steps, rate):
    if rate is None:
        return gradient(worker, x)
    y = x
    for _ in range(steps):
        y = y - rate * gradient(worker, y)
    return x - y


def open_trainer(comm, variant, weights=WEIGHTS, entries=ENTRIES, **options):
    weight = weights[comm.rank] if comm.rank < len(weights) else None
    return mpiddl.Trainer(np.zeros(entries), variant, comm, weight=weight, **options)


def take_steps(trainer, until=STEPS):
    while trainer.is_worker and trainer.steps < until:
        trainer.step(gradient(trainer.rank, trainer.params))


def train(comm, variant, weights=WEIGHTS, steps=STEPS, entries=ENTRIES, folder=None):
    with open_trainer(comm, variant, weights, entries) as trainer:
        if folder:
            trainer.load(folder)
        take_steps(trainer, steps)
    return trainer.params


def assert_close(found, expected):
    np.testing.assert_allclose(found, expected, rtol=0, atol=1e-12)


FAMILIES = {
    "bsp / allreduce / sgd:0.1": {},
    "bsp / allreduce:auto / sgd:0.1": {},
    "bsp / ps / sgd:0.1": {},
    "bsp / shared / sgd:0.1": {},
    "local:4 / allreduce / sgd:0.1": {"period": 4},
    "local:4 / ps / sgd:0.1": {"period": 4},
    "local:4 / shared / sgd:0.1": {"period": 4},
    "local:4 / allreduce:group=RANKS / sgd:0.1": {"period": 4},
    "local:4 / ps:group=RANKS / sgd:0.1": {"period": 4},
    "local:4 / ps / identity / partitioned:64B,credit=128B / sgd:0.1": {"period": 4},
    "bsp / allreduce / topk:0.25 / sgd:0.1": {"compress": top_quarter},
    "local:4 / allreduce / sign / sgd:0.1": {"period": 4, "compress": scaled_sign},
    "bsp / allreduce / ef+topk:0.25 / sgd:0.1": {"compress": top_quarter, "feedback": True},
    "bsp / ps:servers=1 / ef+topk:0.25 / sgd:0.1": {"compress": top_quarter, "feedback": True},
    "local:4 / ps / sgd:0.1>momentum:0.7": {"period": 4, "outer": momentum},
    "local:4 / allreduce / sgd:0.1>adam:0.05": {"period": 4, "outer": adam},
    "bsp / ps / adam:0.05": {"local_rate": None, "outer": adam},
    "ssp:2 / allreduce / sgd:0.1": {"delay": 2},
}


@pytest.mark.parametrize("text", FAMILIES)
def test_each_family_applies_the_weighted_mean(comm, text):
    variant = mpiddl.Variant.parse(text.replace("RANKS", "2" if comm.size == 4 else "3"))
    workers = comm.size - variant.architecture.servers
    found = train(comm, variant, WEIGHTS[:workers])
    assert_close(found, expected_model(WEIGHTS[:workers], **FAMILIES[text]))
    assert not np.allclose(found, expected_model([1] * workers, **FAMILIES[text]), atol=1e-3)


@pytest.mark.parametrize("text", ["bsp / ps", "bsp / allreduce", "local:2 / allreduce"])
def test_long_vectors_are_weighted(comm, text):
    variant = mpiddl.Variant.parse(f"{text} / sgd:0.1")
    entries = 5 * BLOCK_ENTRIES
    expected = expected_model(WEIGHTS[: comm.size], 2, variant.sync.period, entries=entries)
    assert_close(train(comm, variant, steps=2, entries=entries), expected)


def test_arrays_on_a_device_are_weighted(comm):
    device = FakeDevice()
    start = device.array(np.zeros(ENTRIES), np.float64)
    expected = expected_model(WEIGHTS[: comm.size], 3, period=4)
    with mpiddl.Trainer(start, "local:4 / sgd:0.1", comm, weight=WEIGHTS[comm.rank]) as trainer:
        for _ in range(3):
            trainer.step(device.array(gradient(comm.rank, on_host(trainer.params)), np.float64))
        with trainer.mean_model():
            assert_close(on_host(trainer.params), expected)
    assert_close(on_host(trainer.params), expected)


def test_the_callers_gradient_is_not_scaled(comm):
    with open_trainer(comm, "bsp / ps / sgd:0.1") as trainer:
        trainer.step(own := np.ones(ENTRIES))
    assert own.tolist() == [1] * ENTRIES


@pytest.mark.parametrize("variant", ["asp / ps / sgd:0.1", "ssp:2 / ps / sgd:0.1"])
def test_an_asynchronous_server_weights_each_push(comm, variant):
    x = np.zeros(ENTRIES)
    read = [x] * comm.size
    with open_trainer(comm, variant) as trainer:
        for worker in 3 * list(range(comm.size)):  # in turn, so that the order is known
            if worker == comm.rank:
                trainer.step(gradient(worker, trainer.params))
            mpiddl.allreduce(0.0, comm)
            share = WEIGHTS[worker] / sum(WEIGHTS[: comm.size])
            read[worker] = x = x - 0.1 * share * gradient(worker, read[worker])
    assert_close(trainer.params, x)


@pytest.mark.parametrize("stops", [{2: 6}, {0: 0, 1: 4}, {0: 4, 1: 4, 2: 4}])
def test_a_server_averages_over_the_workers_that_have_not_closed(comm, stops):
    found = train(comm, "local:4 / ps / sgd:0.1", steps=stops.get(comm.rank, STEPS))
    assert_close(found, expected_model(WEIGHTS[: comm.size], period=4, stops=stops))


@pytest.mark.parametrize("variant", ["local:4 / ps / qsgd", "bsp / allreduce / ef+powersgd:1"])
def test_equal_weights_change_no_bit(comm, variant):
    variant += " / sgd:0.1"
    assert np.array_equal(train(comm, variant, [0.1] * 4), train(comm, variant, ()))


@pytest.mark.parametrize(
    ("architecture", "stops"), [("allreduce", {}), ("ps", {}), ("ps", {1: 4})], ids=str
)
def test_the_mean_model_and_checkpoints_are_weighted_within_a_round(
    comm, folder, architecture, stops
):
    from mpi4py import MPI

    variant = f"local:4 / {architecture} / sgd:0.1"
    expected = expected_model(WEIGHTS[: comm.size], period=4, stops=stops)
    with open_trainer(comm, variant) as trainer:
        take_steps(trainer, stops.get(comm.rank, STEPS))
        if comm.rank not in stops:
            with trainer.mean_model():
                assert_close(trainer.params, expected)
            trainer.save(folder)
    assert_close(mpiddl.load_model(folder)["params"], expected)

    pair = MPI.COMM_WORLD.Split(comm.rank < 2)
    if comm.rank < 2:  # closing completes the round
        assert_close(train(pair, variant, [1, 5], folder=folder), expected)
    pair.Free()


def test_a_checkpoint_resumes_bitwise(comm, folder):
    variant = "local:4 / allreduce / ef+topk:0.25 / sgd:0.1"
    with open_trainer(comm, variant) as trainer:
        take_steps(trainer, 6)
        trainer.save(folder)
        take_steps(trainer)
    assert np.array_equal(train(comm, variant, folder=folder), trainer.params)


@pytest.mark.parametrize("text", ["bsp / ps", "local:4 / allreduce", "bsp / shared"])
def test_the_gradient_of_a_worker_of_weight_zero_is_ignored(comm, text):
    variant = mpiddl.Variant.parse(f"{text} / sgd:0.1")
    weights = [0, 1, 3, 2][: comm.size]
    own = np.full(ENTRIES, np.nan)
    with open_trainer(comm, variant, weights) as trainer:
        for _ in range(STEPS):
            trainer.step(gradient(comm.rank, trainer.params) if comm.rank else own)
    assert_close(trainer.params, expected_model(weights, period=variant.sync.period))
    assert np.isnan(own).all()


@pytest.mark.parametrize("light", [0, 1e-30])
def test_a_light_first_worker_leaves_no_rounding_error_in_a_mean(comm, folder, light):
    with open_trainer(comm, "local:4 / allreduce / sgd:0.1", [light, 1, 1, 1]) as trainer:
        trainer.step(np.ones(ENTRIES))
        if comm.rank == 0:
            trainer.params[...] = 1e17
        with trainer.mean_model():
            mean = trainer.params.copy()
        trainer.save(folder)
    assert_close(mean, -0.1)
    assert np.array_equal(mpiddl.load_model(folder)["params"], mean)


def test_the_log_is_weighted(comm, folder):
    weights = np.array([3, 0, 1, 4][: comm.size])
    shares = weights / weights.sum()
    gradients = np.array([gradient(worker, np.zeros(ENTRIES)) for worker in range(comm.size)])
    with open_trainer(comm, "local:4 / sgd:0.1", weights, log=folder / "log.csv") as trainer:
        for _ in range(2):
            trainer.log_loss(float(comm.rank) if weights[comm.rank] else np.nan)
            trainer.step(gradients[comm.rank])
    comm.rendezvous()
    _, row, *_ = csv.DictReader((folder / "log.csv").read_text().splitlines())

    mean = shares @ gradients
    spread = shares @ ((gradients - mean) ** 2).sum(axis=1)
    variance = spread / (1 - shares @ shares)
    expected = {
        "loss": shares @ np.arange(comm.size),
        "consensus2": 0.1**2 * spread,
        "heterogeneity": spread,
        "grad_variance": variance,
        "grad_norm2": mean @ mean - variance * (shares @ shares),
    }
    assert {name: float(row[name]) for name in expected} == pytest.approx(expected)


@pytest.mark.parametrize(
    ("variant", "part"),
    [
        ("bsp / gossip:ring", "gossip"),
        ("asp / pairwise:complete", "pairwise"),
        ("asp / dc_asgd", "dc_asgd"),
        ("asp / staleness_aware", "staleness_aware"),
        ("asp / buffered:2", "buffered"),
        ("local:4 / easgd", "easgd"),
        ("local:4 / dynamic:0.1", "dynamic"),
        ("bsp / ps:backup=1", "backup"),
        ("asp / allreduce:quorum=solo", "quorum"),
        ("asp / ps / adam:0.01", "adam"),
        ("recipe:signum", "signs"),
        ("bsp / allreduce / each*signs", "signs"),
        ("bsp / allreduce / ef+threshold:0.1", "threshold"),
        ("bsp / allreduce / mc:0.9,clip=0.01+topk:0.5", "clip"),
        ("recipe:one_bit_adam", "one_bit_adam"),
        ("local:4 / allreduce / int8 / whole / sgd:0.1>adaptive:1", "adaptive"),
    ],
)
def test_a_variant_without_a_weighted_mean_is_refused_by_name(comm, variant, part):
    with pytest.raises(ConfigurationError, match=f"weight.*because.*{part}"):
        open_trainer(comm, variant)


@pytest.mark.parametrize(
    "wrong", [-1, np.nan, np.inf, 10**400, "3", True, [1], None], ids=lambda one: str(one)[:5]
)
def test_a_bad_weight_on_one_rank_is_refused_on_all(comm, wrong):
    with pytest.raises(ConfigurationError, match="weight"):
        open_trainer(comm, "bsp", [1, wrong, 1, 1])


def test_weights_that_are_all_zero_are_refused(comm):
    with pytest.raises(ConfigurationError, match="weight"):
        open_trainer(comm, "bsp", [0] * 4)
