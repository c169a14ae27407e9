"""Problems, device selection and device random numbers, on the fake device."""

import sys

import numpy as np
import pytest
from scipy import stats

import mpiddl
from mpiddl import devices
from mpiddl.arrays import BLOCK_ENTRIES
from mpiddl.compression import compressors
from mpiddl.compression.draws import CounterGenerator, device_draws
from mpiddl.errors import ConfigurationError
from mpiddl.problems import to_device
from tests import device_checks as checks
from tests.device_cases import NUMPY_ONLY
from tests.device_checks import awkward_vectors
from tests.fake_device import FakeDevice


@pytest.mark.parametrize("name", NUMPY_ONLY)
def test_fake_device_refuses_what_only_numpy_accepts(name):
    device = FakeDevice()
    NUMPY_ONLY[name](np, np.ones(2, "uint8"))
    with pytest.raises((TypeError, AttributeError)):
        NUMPY_ONLY[name](device.namespace, device.array([1, 1], "uint8"))


@pytest.mark.slow
@pytest.mark.parametrize("name", checks.PROBLEMS)
def test_gradients_are_computed_on_the_device_from_resident_data(name, small_fashion_mnist):
    device = FakeDevice()
    problem = mpiddl.problem(name, 3, device=device)
    checks.assert_same(checks.gradient(problem), checks.gradient(problem.host), exact=True)
    device.uploaded = 0
    model_bytes = checks.gradient(problem, step=1).nbytes
    assert device.uploaded - model_bytes <= 16 * 8  # the indices of a batch, or its noise


def test_metrics_accept_device_models_and_ranks_compare_the_device():
    problem = mpiddl.problem("digits", 2, device=FakeDevice())
    host = to_device(problem, "cpu")
    assert problem.loss(problem.start()) == problem.loss(host.start()) == host.loss(host.start())
    assert problem.options != host.options


def test_numpy_only_problem_is_refused_with_a_remedy():
    host = mpiddl.problem("iso", 2)
    host._span_gradient = lambda x, out, span: np.multiply(np.ones(10), x, out=out)
    with pytest.raises(ConfigurationError, match="namespace"):
        checks.gradient(to_device(host, FakeDevice()))


@pytest.mark.parametrize("name", ["gpu", "cuda:", "cuda:-1", "cuda:x", "", 0, "cuda:" + "9" * 99])
def test_unknown_device_is_refused(name):
    with pytest.raises(ConfigurationError, match="use cpu, cuda or cuda:N"):
        mpiddl.problem("iso", 2, device=name)


def test_missing_cupy_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "cupy", None)
    with pytest.raises(ConfigurationError, match=r"mpiddl\[cuda\]"):
        mpiddl.problem("iso", 2, device="cuda")


def test_local_rank_of_mpirun_overrides_the_scheduler(monkeypatch):
    monkeypatch.setenv("SLURM_LOCALID", "0")
    monkeypatch.setenv("OMPI_COMM_WORLD_LOCAL_RANK", "3")
    assert devices.local_rank() == 3
    monkeypatch.setenv("OMPI_COMM_WORLD_LOCAL_RANK", "x")
    with pytest.raises(ConfigurationError, match="not a rank"):
        devices.local_rank()


@pytest.mark.parametrize("text", "fp16 int8 sign qsgd:4 topk terngrad natural randk".split())
def test_long_vectors_match_the_blocked_host_code_without_uploads(text):
    device, v = FakeDevice(), checks.vector("float64", BLOCK_ENTRIES + 13)
    checks.check_compressor(device, text, v, exact=False)
    assert device.uploaded == v.nbytes


def test_topk_breaks_ties_like_the_host():
    for v in awkward_vectors("float32"):
        checks.check_compressor(FakeDevice(), "topk:0.1", v)


def generator(seed=0):
    return CounterGenerator(np, np.random.default_rng(seed))


def test_distributions():
    u = generator().random(50_000)
    assert stats.kstest(u, "uniform").pvalue > 1e-3 > stats.kstest(u**1.05, "uniform").pvalue
    assert stats.pearsonr(u[1:], u[:-1]).pvalue > 1e-3
    assert stats.pearsonr(u, generator(1).random(u.size)).pvalue > 1e-3
    assert stats.kstest(generator().standard_normal(u.size), "norm").pvalue > 1e-3
    assert stats.chisquare(np.bincount(generator().integers(3, 10, u.size))[3:]).pvalue > 1e-3


@pytest.mark.slow
def test_sampled_indices_are_distinct_and_pairs_are_uniform():
    draws, pairs = generator(), np.zeros((5, 5))
    for b in (1, 2, 7, 1000):
        assert sorted(draws.choice(b, b, replace=False)) == [*range(b)]
    for _ in range(500):
        pairs[*draws.choice(5, 2, replace=False)] += 1
    assert stats.chisquare(pairs[~np.eye(5, dtype=bool)]).pvalue > 1e-3


@device_draws()
def check_unbiased(text, messages=250):
    v = np.linspace(0.6, 1.9, 8, dtype="float32")
    errors = np.array([checks.round_trip(np, text, v, turn) - v for turn in range(messages)])
    assert (abs(errors.mean(axis=0)) <= 4 * stats.sem(errors) + 1e-5).all(), "biased"
    relative = (errors**2).sum(axis=1) / (v @ v)
    assert (
        relative.mean()
        <= compressors.parse(text).error_bound(8).omega + 4 * stats.sem(relative) + 1e-6
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", "qsgd:1 terngrad natural dithering:1 randk:0.25 bernoulli:0.3 optimal:0.3".split()
)
def test_device_draws_keep_compressors_unbiased(text):
    check_unbiased(text)


def test_skewed_draws_are_detected(monkeypatch):
    random = CounterGenerator.random
    monkeypatch.setattr(CounterGenerator, "random", lambda *args: 1 + (random(*args) - 1) ** 2)
    with pytest.raises(AssertionError, match="biased"):
        check_unbiased("qsgd:1")
