"""NumPy against CuPy on a GPU, real or emulated; skipped without one."""

import os

import numpy as np
import pytest

from mpiddl.arrays import all_finite
from mpiddl.devices import select
from mpiddl.errors import ConfigurationError
from mpiddl.optim import optimizers
from tests import device_checks as checks
from tests.launcher import launch
from tests.mpiddl.architecture.test_half_sum import mean_of, updates

pytestmark = pytest.mark.gpu
SIZE = int(os.environ.get("GPU_CHECK_SIZE", 25_000_000))


@pytest.fixture(scope="module")
def gpu():
    try:
        return select("cuda")
    except ConfigurationError as error:
        pytest.skip(str(error))


@pytest.mark.parametrize("text", checks.COMPRESSORS)
def test_compressor(gpu, text):
    for dtype in checks.DTYPES:
        checks.check_compressor(gpu, text, checks.vector(dtype), exact=False)
        checks.check_compressor(gpu, text, np.zeros(301, dtype))
        checks.check_odd_offsets(gpu, text, dtype, exact=False)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", checks.DTYPES)
@pytest.mark.parametrize("text", [*checks.COMPRESSORS, "clip*terngrad", "qsgd:1,bucket=1"])
def test_compressor_on_extreme_values(gpu, text, dtype):
    v = checks.vector(dtype)
    largest = np.finfo(dtype).max
    near_overflow = v * (largest / 4), np.where(v == v.max(), largest * 0.6, v)
    for extreme in (*checks.awkward_vectors(dtype), *near_overflow):
        checks.check_compressor(gpu, text, extreme, exact=False)


def test_checksum_at_any_address(gpu):
    checks.check_checksum(gpu)


@pytest.mark.parametrize("values", [[], [1], [3e38, 3e38], [1, np.nan], [1, -np.inf], [np.inf, 1]])
def test_all_finite(gpu, values):
    assert all_finite(gpu.namespace.array(values, "float32")) == np.isfinite(values).all()


@pytest.mark.parametrize("text", checks.MORE_VARIANTS)
def test_simulated_training(gpu, text):
    checks.check_training(gpu, text, exact=False)


@pytest.mark.parametrize("channel", ["fp16", "bf16"])
@pytest.mark.parametrize("size", [1e-20, 3.4e38])
def test_a_sum_in_16_bits_equals_numpy(gpu, channel, size):
    v = updates(3) * size
    mean, _ = mean_of(channel, gpu.namespace.asarray(v))
    assert np.array_equal(mean, mean_of(channel, v)[0])


@pytest.mark.parametrize("reduce", ["gather", "scatter"])
def test_simulated_groups(gpu, reduce):
    text = f"bsp / allreduce:reduce={reduce},group=2 / ef+sign / whole / sgd:0.1"
    checks.check_training(gpu, text, exact=False, workers=4)


@pytest.mark.parametrize("architecture", ["ps:", "ps:servers=1,", "gossip:ring,gamma=0.3,"])
def test_simulated_groups_of_servers_and_gossip(gpu, architecture):
    text = f"local:2 / {architecture}group=2 / diff+int8 / whole / sgd:0.1"
    checks.check_training(gpu, text, exact=False, workers=4)


@pytest.mark.parametrize("text", checks.OPTIMIZERS)
def test_optimizer(gpu, text):
    for dtype in checks.DTYPES:
        checks.check_optimizer(gpu, text, dtype, exact=False)


@pytest.mark.parametrize("name", checks.PROBLEMS)
def test_problem(gpu, name, small_fashion_mnist):
    checks.check_problem(gpu, name, "float64", exact=False)


@pytest.mark.parametrize("text", ["fp16", "int8", "sign", "qsgd:4", "topk:0.01"])
def test_compressor_on_a_long_vector(gpu, text):
    checks.check_compressor(gpu, text, checks.vector("float64", SIZE // 10), exact=False)
    v = gpu.namespace.asarray(checks.vector("float32", SIZE))
    print(checks.bandwidth(gpu, v, lambda: checks.round_trip(gpu.namespace, text, v)))


@pytest.mark.parametrize("text", ["sgd:0.1", "adam:0.1"])
def test_optimizer_on_a_long_vector(gpu, text):
    x, g = gpu.namespace.zeros(SIZE, "float32"), gpu.namespace.ones(SIZE, "float32")
    optimizer = optimizers.parse(text).open(x, (slice(0, SIZE),))
    optimizer.apply(x, g, 0)
    checks.assert_same(x, np.full(SIZE, -0.1, "float32"), exact=False)
    print(checks.bandwidth(gpu, x, lambda: optimizer.apply(x, g, 0)))


def test_collectives_and_training_on_two_ranks(gpu):
    job = launch(2, ["-m", "tests.gpu.two_ranks", str(SIZE)], limit=900)
    assert job.code == 0, job.all
    if os.environ.get("MPIDDL_CUDA_AWARE") == "1":
        assert "direct on" in job.out
    print(job.out)


def test_cuda_modules_on_two_ranks(gpu):
    if not pytest.importorskip("torch").cuda.is_available():
        pytest.skip("this PyTorch has no CUDA support")
    job = launch(2, ["-m", "tests.gpu.two_ranks", "pytorch"], limit=900)
    assert job.code == 0, job.all
