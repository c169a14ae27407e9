"""No view of another dtype is misaligned, which the fake device refuses as a GPU does.

Layers, buckets, shards and payloads have odd sizes here, so what follows them has an odd offset.
"""

import pytest

import mpiddl
from mpiddl.compression import compressors
from mpiddl.compression.draws import device_draws
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError
from tests import device_checks as checks
from tests.fake_device import FakeDevice

pytestmark = pytest.mark.slow

every_dtype = pytest.mark.parametrize("dtype", checks.DTYPES)
NAMES = [name for name in checks.COMPRESSORS if name in compressors]
WRAPPERS = [
    name for name in NAMES if hasattr(compressors.parse(name), "inner") and name != "bernoulli"
]
WITH_COLLECTIVES = ("ef+oktopk:0.3", "ef+gtopk:0.3", "ef+powersgd:1", "randk:0.3,mask=shared")


@every_dtype
@pytest.mark.parametrize("text", checks.COMPRESSORS)
def test_compressor(text, dtype):
    checks.check_odd_offsets(FakeDevice(), text, dtype, exact=False)


@pytest.mark.parametrize("outer", WRAPPERS)
def test_nested_compressor(outer):
    checks.check_odd_offsets(FakeDevice(), f"{outer}*qsgd:3", "float64", exact=False)


def train(cell, channel, dtype):
    def trained(device):
        problem = mpiddl.problem("digits_mlp", 3, hidden=3, dtype=dtype, device=device)
        variant = mpiddl.Variant.parse(f"{cell} / {channel} / layerwise / sgd:0.1")
        return mpiddl.simulate(mpiddl.Run(variant, problem, 2, curve=False))[0].x

    with device_draws():
        expected = trained("cpu")
    checks.assert_same(trained(FakeDevice()), expected, exact=False)


@every_dtype
@pytest.mark.parametrize("channel", ["identity", *checks.CHANNELS, *WITH_COLLECTIVES])
def test_channel(channel, dtype):
    train("bsp / allreduce", channel, dtype)


@every_dtype
@pytest.mark.parametrize("cell", checks.CELLS)
def test_architecture(cell, dtype):
    refusals = []
    for channel in ("int8", "diff+int8", "identity"):  # the first that it accepts
        try:
            return train(cell, channel, dtype)
        except ConfigurationError as error:
            refusals.append(error)
    pytest.fail(str(refusals))


def test_checksum():
    checks.check_checksum(FakeDevice())


def test_a_wide_field_after_an_odd_one_is_detected():
    wire = WireFormat(signs=("uint8", 3), scale=("float32", 1))
    with pytest.raises(ValueError, match="misaligned"):
        wire.views(FakeDevice().namespace.empty(wire.nbytes, "uint8"))
