"""Orders that keep the noise and the heterogeneity apart, and those of several servers."""

import pytest

from mpiddl_extras.claims import implying
from mpiddl_extras.claims.statement import read_claim

pytestmark = pytest.mark.slow

GOSSIP = "σ/√(nT) + ({0}σ²/({1}T²))^(1/3) + ({2}ζ²/({3}T²))^(1/3) + H/(pT)"
STRONG_GOSSIP = "σ²/(μnT) + {0}σ²/({1}μ²T²) + {2}ζ²/({3}μ²T²) + exp(-μT)"
GOSSIP_POWERS = {"H": "√(H)", "p": "√(p)", "H²": "H", "p²": "p"}
QUANTIZED = "σ√({0}/(nT)) + ζ√({1}{2}/(nT)) + ({3}σ²/T²)^(1/3) + (Hζ/T)^(2/3) + H/T + Hq/(nT)"
STRONG_QUANTIZED = "{0}σ²/(μnT) + {1}{2}ζ²/(μnT) + ({3}σ² + H²ζ²)/(μT)² + Hq exp(-μT/(Hq))"
QUANTIZED_POWERS = {"q": "√(q)", "H": "√(H)", "(q)": "√(q)", "(H)": "√(H)"}
STRONG_CHOCO = "σ²/(μnT) + (σ² + ζ²)/({0}{1}μ²T²) + exp(-δp²μT)/(δp²)"
CHOCO_POWERS = {"δ²": "δ", "p^4": "p^3"}


def follows(name, order, given):
    return bool(implying.follows(read_claim(name, order, f"similar, T >= 1, {given}")))


@pytest.mark.parametrize(
    ("row", "losses", "order", "powers"),
    [
        ("Local gossip", "nonconvex", GOSSIP, GOSSIP_POWERS),
        ("Local gossip", "convex", GOSSIP, GOSSIP_POWERS),
        ("Local gossip", "strongly convex", STRONG_GOSSIP, GOSSIP_POWERS),
        ("Local quantization", "nonconvex", QUANTIZED, QUANTIZED_POWERS),
        ("Local quantization", "convex", QUANTIZED, QUANTIZED_POWERS),
        ("Local quantization", "strongly convex", STRONG_QUANTIZED, QUANTIZED_POWERS),
        ("Compressed gossip", "strongly convex", STRONG_CHOCO, CHOCO_POWERS),
    ],
)
def test_an_order_follows_and_none_with_one_power_too_small(row, losses, order, powers):
    right = [f" {power} " for power in powers]
    assert follows(row, order.format(*right), losses)

    for position, wrong in enumerate(powers.values()):
        changed = [*right[:position], f" {wrong} ", *right[position + 1 :]]
        assert not follows(row, order.format(*changed), losses), order.format(*changed)


@pytest.mark.parametrize("variant", ["ssp:3 / ps", "asp / ps:servers=2"])
def test_several_servers_get_the_table_s_order_but_none_that_needs_one_server(variant):
    one_server = f"{variant.split()[0]} / ps:servers=1"
    assert follows(variant, "1/√(nT) + (s/T)^(2/3) + s/T", "nonconvex")

    for order, given in [
        ("σ/√(nT) + (sσ²/T²)^(1/3) + (sζ/T)^(2/3) + s/T", "convex"),
        ("1/√(nT) + 1/T", "nonconvex, iid"),
    ]:
        assert follows(one_server, order, given)
        assert not follows(variant, order, given)


@pytest.mark.parametrize(
    ("row", "order", "losses"),
    [
        ("Local quantization", "√(Hq/(nT)) + (H/T)^(2/3)", "nonconvex"),
        ("Compressed gossip", "1/(μnT) + 1/(δp²μT)² + exp(-μT)", "strongly convex"),
    ],
)
def test_bounded_gradients_still_give_their_own_order(row, order, losses):
    assert implying.follows(read_claim(row, order, f"bounded, T >= 1, {losses}"))
