"""Training on device arrays needs no host access and gives identical results."""

import numpy as np
import pytest

from mpiddl.compression import channel_types
from mpiddl.compression.draws import device_draws
from mpiddl.problems import problem
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.device_cases import COMPRESSORS
from tests.fake_device import FakeArray, FakeDevice
from tests.silent import SILENT

JOINT = ("gtopk", "oktopk", "scalecom")  # their collectives also use device arrays
LINES = [
    "bsp / allreduce / identity / layerwise / sgd:0.25",
    "local:3 / allreduce:ring / identity / whole / sgd:0.25",
    "bsp / allreduce / ef+topk:0.3 / whole / sgd:0.25",
    "bsp / allreduce / ef+topk:0.3*sign / whole / sgd:0.25",
    *(f"bsp / allreduce / ef+{method}:0.3 / whole / sgd:0.25" for method in JOINT),
    "bsp / allreduce / sign / layerwise / sgd:0.25",
    "local:2 / allreduce / ef+sign / whole / sgd:0.25",
    "bsp / gossip:ring / identity / whole / sgd:0.25",
    "bsp / ps / ef+topk:0.3 / layerwise / sgd:0.25",
    "ssp:1 / ps:servers=2,down=diff+sign / identity / whole / sgd:0.25",
    "bsp / allreduce / identity / layerwise / lars:0.1,decay=0.01",
    "local:2 / allreduce / identity / fused:40B / lamb:0.1@warmup:5",
]
CHANNELS = [
    *(f"ef+{method}" for method in COMPRESSORS if method not in SILENT),
    *(f"{memory}+each*sign" for memory in channel_types),
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    compare(line, dtype, clocks=12)


@pytest.mark.slow
@pytest.mark.parametrize("channel", CHANNELS)
def test_every_compressor_and_channel_runs_on_the_device(channel):
    compare(f"bsp / allreduce / {channel} / whole / sgd:0.1", np.float64, clocks=3)


@device_draws()
def compare(line, dtype, clocks):
    """Check that `line` gives bitwise identical results on the host and on a device."""
    host = problem("nc", 3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    on_host, on_device = (
        simulate(Run(Variant.parse(line), each, clocks, eval_every=3))
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for here, there in zip(on_host, on_device, strict=True):
        assert isinstance(there.x, FakeArray)
        assert np.array_equal(here.x, there.x.get())
    assert on_host[0].curve == on_device[0].curve
