"""The convex and the strongly convex column of the table of rates."""

from math import isfinite

import pytest
import sympy as sp

from bench.predictions.translate import algorithm_of
from bench.rates.experiments import EXPERIMENTS
from bench.rates.methods import METHODS
from mpiddl import theory_of
from mpiddl_extras.claims.subjects import SUBJECTS
from theory.catalogue import THEOREMS, families
from theory.curves.guarantees import select_for_any_order, select_theorem
from theory.rates.cells import known_constants, order_for_row, order_in_class
from theory.rates.formats import format_rate, typeset_order
from theory.rates.methods import LOSSES, TABLE_OF_RATES
from theory.rates.orders import at_unit_scales, sigma, zeta
from theory.rates.table import CONVEX, STRONGLY_CONVEX
from theory.symbols import H, Mw, T, delta, mu, n, pi1, s, tau
from theory.verify.slopes import MEASURED_BY_THE_BENCH

p, q = sp.symbols("p q", positive=True)
NOISE = sigma / sp.sqrt(n * T)
CHOCO_LAG = 1 / (delta * p**2)


def drift(*coefficients):
    """Return the terms that gam^2 times these leave on a convex loss, at the tuned step size."""
    return [sp.cbrt(c / T**2) for c in coefficients]


def with_radius(steps):
    return [NOISE, *drift((steps * sigma) ** 2, (steps * zeta) ** 2), steps / T]


def test_each_method_has_a_row():
    assert [*TABLE_OF_RATES] == [method.name for method in METHODS] == [*EXPERIMENTS] == [*SUBJECTS]


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.name)
def test_a_record_describes_the_variant_that_the_bench_runs(method):
    row = TABLE_OF_RATES[method.name]
    setting = method.settings[0]
    algorithm = algorithm_of(setting.library_run(seed=0))
    select = select_for_any_order if algorithm.asynchronous else select_theorem
    theorem, constants = select(algorithm, replicated=not setting.term.shift)

    assert theorem == row.theorem("nonconvex")
    assert algorithm.asynchronous == bool(row.arrivals)
    assert isfinite(algorithm.staleness) == row.limits_lead
    if algorithm.asynchronous:
        known = known_constants(row.name).items()
        assert constants == {
            x: value for x, value in known if x.name in THEOREMS[theorem].symbol_names
        }


@pytest.mark.slow
def test_the_theorems_of_a_row_are_in_one_file_or_folder():
    home = {
        theorem.name: name.partition(".")[0]
        for name, family in families().items()
        for theorem in family.THEOREMS
    }
    for row in TABLE_OF_RATES.values():
        assert len({home[name] for name in row.theorems}) == 1, row.name


def test_verify_leaves_out_the_slopes_of_these_theorems_and_of_no_others():
    names = {name for row in TABLE_OF_RATES.values() for name in row.theorems[1:]}
    assert names == MEASURED_BY_THE_BENCH


@pytest.mark.slow
@pytest.mark.parametrize("name", ["async-nonconvex", "async-convex", "async-sc-gap"])
def test_several_servers_have_the_order_of_one_but_for_the_convex_drift_from_noise(name):
    one = order_for_row("SSP", name)
    several = order_for_row("SSP", name, sharded=True)
    assert at_unit_scales(one.rate) == at_unit_scales(several.rate)
    assert one.exponential == several.exponential
    assert sp.Add(*several.rate).subs(sigma, 0) == sp.Add(*one.rate).subs(sigma, 0)
    assert (several.rate == one.rate) == (name == "async-nonconvex")


@pytest.mark.slow
def test_no_cell_assumes_bounded_gradients():
    cells = [order_in_class(row, losses) for row in TABLE_OF_RATES for losses in LOSSES]
    assert len(cells) == 51
    for cell in cells:
        assert not THEOREMS[cell.theorem].symbol_names & {"G2", "Gmax2"}, cell.theorem


@pytest.mark.slow
@pytest.mark.parametrize(
    ("row", "terms"),
    [
        ("Local SGD", [NOISE, *drift(H * sigma**2, (H * zeta) ** 2), 1 / T]),
        ("Gossip", [NOISE, *drift(sigma**2 / p, (zeta / p) ** 2), 1 / T]),
        ("Pipelined SGD", [NOISE, tau / T]),
        ("Local gossip", [NOISE, *drift(H * sigma**2 / p, (H * zeta / p) ** 2), 1 / T]),
        ("SSP", [NOISE, *drift(s * sigma**2, (s * zeta) ** 2), s / T]),
        ("ASP, IID data", [NOISE, sp.sqrt(s) / T]),
        ("Local error feedback", with_radius(H / delta)),
        ("Compressed gossip", with_radius(1 / (delta * p**2))),
        ("Quantization", [sp.sqrt(q) * NOISE, zeta * sp.sqrt(q / (n * T)), 1 / T, q / (n * T)]),
    ],
)
def test_a_convex_order(row, terms):
    rate = order_in_class(row, CONVEX)
    assert {*rate.rate} == {*terms}
    assert rate.exponential is None
    assert "bounded" not in rate.assumptions


@pytest.mark.slow
@pytest.mark.parametrize(
    ("row", "drifts", "slowdown"),
    [
        ("Synchronous SGD", [], 1),
        ("Local SGD", [H * sigma**2, (H * zeta) ** 2], 1),
        ("Gossip", [sigma**2 / p, (zeta / p) ** 2], 1),
        ("Error feedback", [sigma**2 / delta, (zeta / delta) ** 2], 1 / delta),
        ("Pipelined SGD", [], tau),
        ("Local gossip", [H * sigma**2 / p, (zeta * H / p) ** 2], 1),
        ("Local error feedback", [(sigma * H / delta) ** 2, (zeta * H / delta) ** 2], H / delta),
        ("Eager-SGD", [s * sigma**2, (s * zeta) ** 2], s),
        ("ASP, IID data", [], s),
        ("Compressed gossip", [(sigma * CHOCO_LAG) ** 2, (zeta * CHOCO_LAG) ** 2], CHOCO_LAG),
    ],
)
def test_a_strongly_convex_order_has_its_powers_of_mu(row, drifts, slowdown):
    rate = order_in_class(row, STRONGLY_CONVEX)
    assert {*rate.rate} == {sigma**2 / (mu * n * T), *(c / (mu * T) ** 2 for c in drifts)}
    assert rate.exponential == (slowdown, slowdown / mu)
    assert rate.logarithmic
    assert rate.slowdown is None
    assert all("exp(-" in text for text in (typeset_order(rate), format_rate(rate, tex=False)))


@pytest.mark.slow
def test_the_period_multiplies_only_the_heterogeneity_in_the_noise_of_local_quantization():
    (method,) = (method for method in METHODS if method.name == "Local quantization")
    for rate in order_in_class(method.name, "nonconvex"), order_in_class(method.name, CONVEX):
        assert {sp.sqrt(q) * NOISE, zeta * sp.sqrt(H * q / (n * T))} == {*rate.rate[:2]}
    rate = order_in_class(method.name, STRONGLY_CONVEX)
    assert {q * sigma**2 / (mu * n * T), H * q * zeta**2 / (mu * n * T)} == {*rate.rate[:2]}


@pytest.mark.slow
def test_show_gives_the_order_with_its_exponential_term():
    found = theory_of("bsp-sc-gap")
    assert str(found.order) == str(sigma**2 / (mu * n * T) + sp.exp(-mu * T))
    assert "bsp-sc-gap" in str(theory_of("sgd"))


@pytest.mark.slow
def test_the_convex_orders_on_a_graph_are_for_weights_with_the_mean_1():
    terms = order_in_class("Stale gossip", CONVEX).rate
    assert drift((Mw * zeta) ** 2)[0] in terms
    assert not sp.Add(*terms).has(pi1)


@pytest.mark.slow
def test_an_exponential_term_with_a_sum_is_split_into_monomials():
    rate = order_in_class("Quantization", STRONGLY_CONVEX)
    assert {*rate.exponential.parts} == {(1, 1 / mu), (q / n, q / (n * mu))}
