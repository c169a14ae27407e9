"""Compressor constants: stated by mpiddl, proved by the theory, and measured."""

import numpy as np
import pytest

from mpiddl.compression import Contractive, MessageKey, Unbiased, compressors
from theory.communication.compressors import ERROR_BOUNDS
from theory.communication.compressors.outcomes import MOMENTS, adversarial_vectors

pytestmark = pytest.mark.slow

K = 2
CASES = {  # name in the theory: the compressor, in which {share} is K / b, and the theory's k or s
    "identity": ("identity", 1),
    "topk": ("topk:{share}", K),
    "sign": ("sign", 1),
    "randk": ("randk:{share}", K),
    "qsgd, s = 1": ("qsgd:1", 1),
    "qsgd, s > 1": ("qsgd:4", 4),
    "fp16": ("fp16", 1),
    "terngrad": ("terngrad", 1),
    "natural": ("natural", 1),
    "onebit": ("onebit", 1),
    "bf16": ("bf16", 1),
    "dithering": ("dithering:4", 4),
    "int8": ("int8:4", 4),
    "sketchml": ("sketchml:1", 1),
    "topk*sign": ("topk:{share}*sign", K),
    "factors": ("factors:1", 1),
    "powersgd": ("powersgd:1", 1),
    "atomo": ("atomo:1", 1),
    "threshold": ("threshold:2", 2),
    "sampled": ("sampled:{share}", K),
    "gaussiank": ("gaussiank:{share}", K),
    "bernoulli": ("bernoulli:{share}", K),
    "optimal": ("optimal:{share}", K),
    "variance": ("variance", 1),
    "adacomp": ("adacomp:4", 4),
    "threelc": ("threelc:1.5", 6),
    "binary": ("binary:{share}", K),
    "randk*natural": ("randk:{share}*natural", K),
    "topk*natural": ("topk:{share}*natural", K),
}
UNBIASED = {name for name, bound in ERROR_BOUNDS.items() if bound.unbiased}
RANDOM = UNBIASED.intersection(CASES) - {"identity"} | {"sampled"}
DRAWS = {**dict.fromkeys(RANDOM, 400), "topk*natural": 400}
DRAWS |= {"factors": 400, "powersgd": 400, "atomo": 300}  # else 1
JOINT = {"countsketch", "gtopk", "oktopk", "scalecom"}  # equal to topk on one rank
JOINT |= {"gradiveq"}  # equal to factors on one rank
CODED = {"elias"}  # qsgd with another encoding


def make_compressor(name, b):
    return compressors.parse(CASES[name][0].format(share=K / b))


def round_trip(compressor, x, draw):
    payload, out = (
        np.zeros(compressor.wire_format(x.size, x.dtype).nbytes, np.uint8),
        np.empty_like(x),
    )
    key = MessageKey(0, 0, 0, draw)
    used = compressor.encode(x, payload, key)
    compressor.decode(payload[:used], out, key)
    return out


@pytest.mark.sampled
@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("b", [2, 8, 100, 10_000])
def test_the_stated_constant_is_the_proved_one(name, b):
    parameter = CASES[name][1]
    stated, constant = make_compressor(name, b).error_bound(b), ERROR_BOUNDS[name]
    proved = constant.at(b=b, k=parameter, s=parameter)
    assert isinstance(stated, Unbiased if constant.unbiased else Contractive)
    value = stated.omega if constant.unbiased else stated.delta
    assert value == pytest.approx(proved, rel=1e-13)


@pytest.mark.parametrize("name", CASES)
def test_mean_and_compression_error_match_the_theory(name):
    """Mean and squared error over many keys match the theory, also for worst-case vectors.

    With ties or signed zeros, only the error is determined.
    """
    compressor, parameter, constant = make_compressor(name, 6), CASES[name][1], ERROR_BOUNDS[name]
    rows = adversarial_vectors(6, 4, np.random.default_rng(0))[:9]
    means, losses = MOMENTS[name](rows, parameter)
    for x, mean, loss in zip(rows, means, losses, strict=True):
        draws, two = DRAWS.get(name, 1), (x**2).sum()
        decoded = np.stack([round_trip(compressor, x, draw) for draw in range(draws)])
        if constant.unbiased:
            tolerance = 5 * decoded.std(axis=0) / np.sqrt(draws) + 0.02 * np.sqrt(two)
            assert (np.abs(decoded.mean(axis=0) - mean) <= tolerance).all()
        found = ((decoded - x) ** 2).sum(axis=1)
        tolerance = 5 * found.std() / np.sqrt(draws) + (0.02 if draws > 1 else 1e-12) * two
        assert found.mean() == pytest.approx(loss, abs=tolerance)


def test_a_wrong_number_of_levels_is_detected():
    """Negative control: one level has a larger error than four levels allow."""
    x = np.ones(6)
    decoded = np.stack([round_trip(compressors.parse("qsgd:1"), x, draw) for draw in range(2000)])
    loss = MOMENTS["qsgd, s > 1"](x[None], 4)[1][0]
    assert ((decoded - x) ** 2).sum(axis=1).mean() > 2 * loss
