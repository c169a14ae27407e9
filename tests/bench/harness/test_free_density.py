"""The density that `topk:free` selects."""

import pytest

from bench.harness.variants import parse_spec, resolve_auto_density
from bench.perfmodel.cluster import NETWORKS
from mpiddl.errors import ConfigurationError
from mpiddl.problems.quadratic import isotropic_quadratic
from theory.rates.tradeoffs import hidden_density

NETWORK = NETWORKS["10gbe"].network
LINE = "ssp:1 / allreduce / ef+topk:free / whole"


@pytest.mark.slow
@pytest.mark.parametrize(("n", "seconds"), [(2, 3e-5), (5, 1e-4), (8, 7e-5)])
def test_the_density_is_the_largest_that_computation_hides(n, seconds):
    objective = isotropic_quadratic(n, 0, d=4000)
    (found,) = resolve_auto_density([parse_spec(LINE)], objective, seconds, NETWORK)
    compressor = found.parsed.channel.compressor
    most = hidden_density(seconds, n=n, b=4000, w=8, latency=NETWORK.alpha, byte_time=NETWORK.beta)
    assert compressor.count(4000) <= 4000 * most < min(4000, 1.01 * compressor.count(4000))
    assert found.text == LINE.replace("free", str(compressor.ratio))


def test_a_slow_gradient_gives_density_1_and_duplicates_are_merged():
    asked = [parse_spec(LINE), parse_spec(LINE.replace("free", "1.0")), parse_spec("bsp")]
    assert resolve_auto_density(asked, isotropic_quadratic(4, 0), 1.0, NETWORK) == tuple(asked[1:])


def test_no_density_is_free_if_the_latency_is_too_high():
    with pytest.raises(ConfigurationError, match="no density satisfies topk:free: 4 ranks"):
        resolve_auto_density([parse_spec(LINE)], isotropic_quadratic(4, 0), NETWORK.alpha, NETWORK)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / allreduce / qsgd:free / whole", "qsgd"),
        ("bsp / allreduce / randk:free / whole", "use randk:0.01"),
        (
            "bsp / allreduce / topk:free*qsgd:4 / whole",
            "requires allreduce with the schedule whole",
        ),
        (
            "bsp / allreduce / ef+topk:free / layerwise",
            "requires allreduce with the schedule whole",
        ),
        ("bsp / ps / ef+topk:free / whole", "requires allreduce with the schedule whole"),
        (
            "bsp / ps:down=ef+topk:free / identity / whole",
            "requires allreduce with the schedule whole",
        ),
    ],
)
def test_unsupported_variants_are_refused(line, message):
    with pytest.raises(ConfigurationError, match=message):
        parse_spec(line)
