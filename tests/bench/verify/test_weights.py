"""The assumptions and constants of the asynchronous theorems, on runs of the library."""

from dataclasses import replace
from functools import cache
from itertools import product

import numpy as np
import pytest

from bench.verify import weights
from bench.verify.summary import group_counts
from bench.verify.weights import ROUNDS, TIMINGS, VARIANTS, WORKERS, failed_checks
from mpiddl import Variant, theory_of
from mpiddl_extras.rules.runs.lookup.matching import described_algorithm
from theory.curves.guarantees import WITH_A_LEAD, select_for_any_order
from theory.curves.orders import ArrivalOrder, largest_lead
from theory.curves.weights import gradient_weights
from theory.symbols import s
from theory.testbed.weights import GradientWeights
from theory.verify.vacuous import Vacuous

pytestmark = pytest.mark.slow

SSP, ASP, EAGER, STALE_GOSSIP, ASYNC_GOSSIP, PAIRWISE = VARIANTS
CELLS = [
    f"{sync} / {architecture}".replace("asp / allreduce", EAGER)
    for sync, architecture in product(
        ("bsp", "local:4", "ssp:2", "asp"), ("allreduce", "ps", "gossip:ring")
    )
]


@cache
def with_slow_worker(variant):
    return weights.library_run(variant, TIMINGS["one slow worker"])


@pytest.mark.parametrize("variant", VARIANTS)
def test_a_run_obeys_the_theorem_only_with_its_own_coefficients(variant):
    run, order = with_slow_worker(variant)

    assert failed_checks(run, order) == []
    assert "reads" in failed_checks(run, replace(order, coefficients=1.001 * order.coefficients))
    assert "identity" in failed_checks(run, replace(order, weights=1.001 * order.weights))

    run = replace(run, virtual_iterates=run.virtual_iterates.copy())
    run.virtual_iterates[:, -1] += 1e-9
    assert failed_checks(run, order) == ["final model"]


@pytest.mark.parametrize("variant", [SSP, ASP, EAGER])
def test_a_read_lacks_at_most_one_gradient_of_each_other_worker(variant):
    _, order = with_slow_worker(variant)
    is_active = np.eye(WORKERS)[order.workers]

    assert np.isin(order.read_errors, (0, 1)).all()
    assert (order.read_errors @ is_active <= 1 - is_active).all()


@pytest.mark.parametrize("variant", VARIANTS)
def test_only_gossip_gives_unequal_weights(variant):
    _, order = with_slow_worker(variant)

    assert np.allclose(order.weights, 1) == ("gossip" not in variant)


@pytest.mark.parametrize("workers", [2, 3, 7])
def test_the_constants_stated_for_a_server_bound_those_of_its_orders(workers):
    algorithm = described_algorithm(Variant.parse(ASP), workers)
    _, stated = select_for_any_order(algorithm, replicated=False)
    in_turn = np.repeat(np.arange(workers), 9)
    shuffled = (np.random.default_rng(seed).permutation(in_turn) for seed in range(10))

    for pushes in in_turn, *shuffled:
        order = ArrivalOrder(9, [pushes.tolist()], None)
        found = gradient_weights(algorithm, order, 18).constants
        for name, bound in stated.items():
            assert found[str(name)] <= bound.subs(s, largest_lead(algorithm, order)) + 1e-12


@pytest.mark.parametrize("variant", VARIANTS)
def test_only_unbounded_staleness_favours_the_fast_workers(variant):
    _, order = with_slow_worker(variant)
    half = slice(WORKERS * ROUNDS // 2)  # in which all workers run
    shares = np.bincount(order.workers[half], order.weights[half]) / order.weights[half].sum()
    start = GradientWeights(
        order.workers[half], order.coefficients[half, half], order.weights[half], shares
    )

    is_unbounded = variant.startswith("asp")
    assert (shares[0] < 0.2) == is_unbounded
    assert (order.constants["Dw"] > ROUNDS / 10) == is_unbounded
    assert start.constants["Dw"] < 3


@pytest.mark.parametrize("variant", [*CELLS, PAIRWISE])
def test_every_cell_has_a_theorem_and_unbounded_staleness_a_caveat(variant):
    found = theory_of(variant)
    text = " ".join(found.text().split())

    assert found.order is not None
    assert ("favours the fast workers' data" in text) == variant.startswith("asp")
    assert ("the bound is empty" in text) == variant.startswith("asp")


@pytest.mark.parametrize(
    "parts", ["diff+topk:0.5", "identity / fused:25MB", "identity / whole / momentum:0.1"]
)
def test_gossip_beyond_the_assumptions_gets_no_theorem(parts):
    assert theory_of(f"{STALE_GOSSIP} / {parts}").theorem is None


def test_a_run_with_a_vacuous_bound_is_counted_apart():
    results = [weights.check_run(ASP, TIMINGS["one slow worker"]), [], ["bound failed"]]
    informative, vacuous = group_counts(results, "runs obey it")

    assert informative == (1, 2, "runs obey it")
    assert vacuous[:2] == (1, 3)
    assert weights.check_run(SSP, TIMINGS["random times"]) == []


@pytest.mark.parametrize("variant", VARIANTS)
def test_no_speedup_is_promised_where_the_lead_may_grow(variant):
    text = " ".join(theory_of(variant).text().split())

    assert ("equally fast workers drift apart" in text) == variant.startswith("asp")
    assert "linear after O(Dw" not in text


@pytest.mark.parametrize("variant", [SSP, ASP, EAGER, "asp / ps:servers=2"])
def test_the_best_order_that_applies_comes_first(variant):
    first = next(line for line in theory_of(variant).text(1000).splitlines() if " O(" in line)
    is_best = "O(sigma/sqrt(T*n) + 1/T)" in first and "if f_i = f" in first

    assert is_best == ("servers=2" not in variant)


def test_every_task_of_verify_theory_can_go_to_another_process():
    import pickle

    from bench.verify.__main__ import _groups_of_other_checks

    groups = _groups_of_other_checks()
    assert pickle.loads(pickle.dumps(groups)).keys() == groups.keys()


@pytest.mark.parametrize("variant", VARIANTS)
def test_a_run_on_a_quadratic_obeys_the_theorems_without_bounded_gradients(variant):
    found = weights.check_quadratic_run(variant, "random times")
    assert found == [] or (isinstance(found, Vacuous) and variant not in (SSP, ASP, EAGER))


@pytest.mark.parametrize("variant", [SSP, ASP, EAGER])
@pytest.mark.parametrize("timing", TIMINGS)
def test_the_constants_found_by_counting_bound_those_of_a_run(variant, timing):
    _, order = weights.library_run(variant, TIMINGS[timing])
    reads = np.eye(WORKERS)[order.workers].cumsum(axis=0)
    lead = np.ptp(reads, axis=1).max() - 1

    for constant, bound in WITH_A_LEAD.items():
        assert order.constants[constant.name] <= bound.subs(s, lead) + 1e-9
