"""The choice of a rung for given measurements, and the table that it reads."""

from math import inf
from statistics import median

import pytest

from mpiddl.recipes import recipes
from mpiddl.variant import Variant
from mpiddl_extras import ladder
from mpiddl_extras.ladder import RUNGS, SPARSE, Conditions, choose
from tests.launcher import ROOT


def conditions(mbit, workers=2, optimizer="adam", **others):
    """Return those of a model with 2M parameters and 75 ms per step."""
    return Conditions(workers, 8_000_000, optimizer, 0.075, 1e-4, mbit * 125e3, 5e-11)._replace(
        **others
    )


@pytest.mark.slow
@pytest.mark.parametrize("local_steps", [False, True])
@pytest.mark.parametrize("optimizer", ladder.OPTIMIZERS)
@pytest.mark.parametrize("workers", [2, 3, 8, 32, 100])
def test_a_slower_link_never_gets_a_milder_rung(workers, optimizer, local_steps):
    links = [conditions(10**power, workers, optimizer) for power in range(5, -1, -1)]
    chosen = [choose(link, local_steps) for link in links]
    assert chosen == sorted(chosen, key=list(RUNGS).index)
    assert chosen[0] == "dense"
    assert chosen[3] in (ladder.ADAPTIVE if local_steps else ["powersgd"])
    assert any(RUNGS[name].outer for name in chosen) == local_steps


def test_on_hosts_of_eight_int8_pays_only_in_groups():
    ungrouped = conditions(20, workers=16, optimizer="", ranks_per_host=8)
    grouped = ungrouped._replace(group=8)
    assert choose(ungrouped) == "dense"
    assert choose(grouped) == "int8"

    exposed = {name: rung.step_costs(grouped)[1] for name, rung in RUNGS.items()}
    assert exposed.pop("int8") == pytest.approx(exposed["dense"] / 4, rel=0.02)
    assert exposed == {name: RUNGS[name].step_costs(ungrouped)[1] for name in exposed}


@pytest.mark.parametrize("local_steps", [False, True])
def test_an_optimizer_that_was_not_measured_goes_no_further_than_int8(local_steps):
    assert choose(conditions(10, optimizer=""), local_steps) == "int8"
    assert choose(conditions(1e5, optimizer=""), local_steps) == "dense"


@pytest.mark.parametrize(
    ("shapes", "name"),
    [
        (((500, 400),) * 10, "powersgd"),
        (((100, 250, 4, 2),) * 10, "powersgd"),
        (((2_000_000,),), "int8"),
        (((8, 2500), (2500, 8)) * 50, "int8"),  # adapters of rank 8
        (((1, 1000, 1000), (1000, 1000)), "int8"),
    ],
)
def test_powersgd_needs_layers_that_its_factors_shrink(shapes, name):
    assert choose(conditions(10, shapes=shapes)) == name


def test_powersgd_expects_more_steps_for_layers_that_it_shrinks_more():
    def fit(width, name="powersgd"):
        return RUNGS[name].fit(conditions(10, nbytes=4 * width**2, shapes=((width, width),)))

    assert fit(32).steps(2) == RUNGS["powersgd"].fit().steps(2)
    assert fit(8 * 29).steps(2) == pytest.approx(1.6, abs=0.05)
    assert "extrapolated" not in fit(8 * 29).describe(2)
    assert "extrapolated from smaller layers to 128-fold" in fit(1024).describe(2)
    assert fit(1024, "adaptive_loco_8") == RUNGS["adaptive_loco_8"].fit()


def test_many_workers_scatter_where_few_gather():
    few, many = (RUNGS[choose(conditions(50, workers), local_steps=True)] for workers in (4, 64))
    assert not few.scatters(4)
    assert many.scatters(64)
    assert not many.scatters(2)  # which would save no bytes


@pytest.mark.parametrize("local_steps", [False, True])
def test_a_rung_needs_its_memory(local_steps):
    name = choose(conditions(10), local_steps)
    needed = RUNGS[name].extra_bytes(conditions(10))
    assert choose(conditions(10, spare_bytes=needed), local_steps) == name
    assert choose(conditions(10, spare_bytes=needed - 1), local_steps) != name
    assert choose(conditions(10, spare_bytes=-1), local_steps) == "dense"


def test_room_for_a_rungs_steps_is_not_enough():
    name = choose(conditions(10), local_steps=True)
    # Beside what it holds, a worker loads its weights, the common model, the anchor and a residual.
    spare = RUNGS[name].step_bytes(conditions(10)) + 3 * conditions(10).nbytes
    assert choose(conditions(10, spare_bytes=spare), local_steps=True) != name
    assert RUNGS["dense"].step_bytes(conditions(10)) == 0


def test_the_fit_finds_a_power_law_in_its_own_tasks(monkeypatch):
    rung = RUNGS["adaptive_loco_8"]
    rows = [
        row | {"steps": 1.1 * int(row["workers"]) ** 0.2}
        if row["task"] in ladder.FITTED_TASKS
        else row
        for row in rung.runs()
    ]
    monkeypatch.setattr(ladder, "_table", lambda: rows)
    assert rung.fit() == pytest.approx((1.1, 0.2, 1, 32, 1))


@pytest.mark.parametrize("name", ["powersgd", *ladder.ADAPTIVE])
def test_the_manual_shows_the_fit_and_how_it_does_on_other_tasks(name):
    fit, counts = RUNGS[name].fit(), [0, 0, 0]
    for row in RUNGS[name].runs():
        if row["task"] not in ladder.FITTED_TASKS:
            low, high = fit.interval(int(row["workers"]))
            counts[(float(row["steps"]) >= low) + (float(row["steps"]) > high)] += 1
    cells = f"`{name}`", f"{fit.scale:.2f} n^{fit.exponent:.3f}", f"{fit.spread:.2f}", *counts
    assert " | ".join(map(str, cells)) in (ROOT / "docs/performance.md").read_text("utf-8")


def test_the_time_follows_the_formula(monkeypatch):
    monkeypatch.setattr(ladder.Rung, "relative_steps", lambda *_: 1.25)
    assert RUNGS["dense"].time_to_loss(conditions(64, 4)) == pytest.approx(1.25 * (0.0751 + 1.5))
    rung = RUNGS["adaptive_loco_8"]._replace(encode=10, decode=5)
    payload = rung.step_costs(conditions(8e-6, latency=0))[1] * 8  # at one byte per second
    assert payload == pytest.approx(2e6 * 0.06 * 7 / 8, rel=0.05)  # about 7 bits per entry
    exchange = 1e-4 + 2 * 3 * payload / 8e6 + (10 + 4 * 5) * 5e-11 * 8e6
    found = rung.time_to_loss(conditions(64, 4, ranks_per_host=2))
    assert found == pytest.approx(1.25 * (0.075 + exchange / 8))


def test_gradients_that_hide_behind_the_backward_pass_stay_dense():
    large = conditions(8000, nbytes=10**9, compute=2.0)  # one second of transfer
    assert choose(large, local_steps=True) == "dense"
    assert choose(large._replace(compute=0.5), local_steps=True) != "dense"


def test_the_mildest_within_a_tenth_is_taken():
    assert ladder.mildest({"a": 1.2, "b": 1.09, "c": 1.0}) == "b"
    assert ladder.mildest({"a": 1.2, "b": 1.11, "c": 1.0}) == "c"


def test_only_the_fastest_sparse_rung_competes():
    times = {"int8": 1.2, "adaptive_loco_4": 1.05, "adaptive_loco_8": 1.0}
    assert ladder.soonest(times) == "adaptive_loco_8"
    assert ladder.soonest(times | {"int8": 1.09}) == "int8"


@pytest.mark.parametrize("local_steps", [False, True])
def test_the_choice_reads_the_table(monkeypatch, local_steps):
    name = choose(conditions(100), local_steps)
    rows = ladder._table()
    own = [row for row in rows if row["variant"] == RUNGS[name].variant]
    others = [row for row in rows if row not in own]
    for changed in (others, others + [row | {"steps": "inf"} for row in own]):
        monkeypatch.setattr(ladder, "_table", lambda changed=changed: changed)
        assert choose(conditions(100), local_steps) != name


def test_a_sparse_rung_is_a_recipe_with_its_outer_optimizer():
    for name, rung in SPARSE.items():
        assert str(recipes[name]().optimizers.outer) == rung.outer
        assert recipes[name]().channel == Variant.parse(rung.variant).channel


def test_the_manual_shows_the_costs_of_each_rung():
    page = (ROOT / "docs/performance.md").read_text("utf-8")
    for name, rung in (ladder.COMPRESSED | ladder.FIXED).items():
        costs = [float(row["steps"]) for row in rung.runs()]
        summary = min(costs), median(costs), max(costs)
        cells = ["stalls" if cost == inf else f"{cost:.2f}" for cost in summary]
        assert " | ".join([f"`{name}`", str(len(costs)), *cells]) in page
