"""Every entry of the table of rates is about a variant that the library runs."""

from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from bench.harness.runner import simulate_job
from bench.harness.variants import parse_spec
from bench.predictions.adapters import order_of
from bench.predictions.planning import plan_row
from tests.bench.tables import table_of
from theory.catalogue import THEOREMS
from theory.curves.algorithm import Algorithm
from theory.curves.guarantees import select_for_any_order
from theory.curves.measures import _steps_of_v, measure
from theory.curves.orders import ArrivalOrder, largest_lead
from theory.rates.table import Combination, rows
from theory.testbed.algorithms import Choco, Synchronous

pytestmark = pytest.mark.slow

ENTRIES = {
    (row.combination, result.theorem): result
    for row in rows()
    for result in (*row.convex, *row.nonconvex)
}
# The parameter that selects each mechanism of a recursion, and the value that turns it off.
OFF = {"H": 1, "tau": 0, "mom": 0, "lam": 0, "delta": 1, "omega": 0}


def variants(setting, result):
    """Yield the variants that an entry describes, with the mechanisms that its theorem names."""
    fields = THEOREMS[result.theorem].setting.trial_fields
    is_choco = isinstance(THEOREMS[result.theorem].setting.algorithm, Choco)
    synchronization = {"BSP": "bsp", "SSP": "ssp:2", "ASP": "asp", "local SGD": "local:2"}
    graph = "ring,gamma=0.05" if is_choco else "ring"
    asynchronous = setting.synchronization == "ASP"
    architectures = {
        "PS": "ps:servers=1" if {"IID data", "one server"} & {*result.remarks} else "ps:servers=2",
        "all-reduce": "allreduce:quorum=majority" if asynchronous else "allreduce",
        "gossip": "pairwise:ring" if asynchronous else f"gossip:{graph}",
    }
    channel = {
        "quantization": "qsgd:64",
        "biased quantization": "sign",
        "sparsification": "topk:0.5",
    }
    channel = channel.get(setting.compression, "identity")
    if "random-k without error feedback" in result.remarks:
        channel = "randk:0.5"
    elif is_choco:
        channel = f"diff+{channel}"
    elif result.theorem == "diana":
        channel = f"diana+{channel}"
    elif channel != "identity" and fields.get("compressor") == "topk":
        channel = f"ef+{channel}"
    for name in setting.architecture.split(" / "):
        parts = [synchronization[setting.synchronization], architectures[name], channel, "whole"]
        yield " / ".join(parts + ["momentum:0.01"] * setting.momentum)


@cache
def planned(text, iid=False):
    table = table_of("logistic", ranks=5, sharding="replicated" if iid else None)
    return table, *plan_row(table, parse_spec(text), None)


def mechanisms(theorem, off):
    """Return what distinguishes a theorem's recursion from synchronous SGD, but for those `off`."""
    fields, found = theorem.setting.trial_fields, set(theorem.setting.parameters) - {"sigma2", "a"}
    algorithm = theorem.setting.algorithm
    compressor = {"topk": "delta", "qsgd": "unbiased"}.get(fields.get("compressor"))
    return found - off | {
        compressor,
        fields.get("topology") and "lam",
        fields.get("gossip"),
        type(algorithm)
        if "topology" in fields and not isinstance(algorithm, Synchronous)
        else None,
    } - off - {None}


def mismatch(setting, result):
    """Return why the bench would not apply the entry's recursion to its variants, if so."""
    for text in variants(setting, result):
        _, plan, found = planned(text, "IID data" in result.remarks)
        if isinstance(found, str):
            return f"{text}: {found}"
        if plan.algorithm.uplink.lossless != (setting.compression == "none"):
            return f"{text}: the bytes are those of another channel"
        listed = {name for name, value in OFF.items() if f"{name}={value}" in result.remarks}
        selected = {name for name, value in OFF.items() if found.values.get(name) == value}
        if mechanisms(THEOREMS[result.theorem], listed) != mechanisms(found.theorem, selected):
            return f"{text}: the bench selects {found.theorem.name}"
    return ""


@pytest.mark.parametrize(("setting", "theorem"), ENTRIES, ids=str)
def test_the_bench_selects_a_theorem_about_the_recursion_of_each_entry(setting, theorem):
    result = ENTRIES[setting, theorem]
    if result.theorem.startswith(("asgd-any-delay", "async-")):  # as in the measured rates
        for text in variants(setting, result):
            iid = "IID data" in result.remarks
            _, plan, _ = planned(text, iid)
            selected, _ = select_for_any_order(plan.algorithm, iid)
            assert THEOREMS[selected].setting.recursion == THEOREMS[theorem].setting.recursion
    else:
        assert mismatch(setting, result) == ""


@pytest.mark.parametrize(
    ("setting", "theorem", "remarks", "why"),
    [
        (("gossip", "SSP", "none"), "composition-G", ("H=1", "delta=1", "mom=0"), "async-"),
        (("gossip", "BSP", "sparsification"), "composition-sc", ("H=1", "tau=0"), "none of"),
        (("PS", "ASP", "sparsification"), "asgd-feedback", (), "replicated"),
        (("PS", "ASP", "none"), "asgd-sc", (), "selects ssp-shards"),
        (("all-reduce", "SSP", "none"), "pr-sgd", ("H=1",), "selects pipelined-sgd-nonconvex"),
    ],
)
def test_a_misplaced_entry_is_detected(setting, theorem, remarks, why):
    result = replace(next(iter(ENTRIES.values())), theorem=theorem, remarks=remarks)
    assert why in mismatch(Combination(*setting), result)


def measured(text, step_factor=1.0, **changes):
    """Return the guarantee of a variant, and a measurement of the quantity that it bounds."""
    table, plan, found = planned(text, "servers=1" in text)
    job = table.job(plan.spec, plan.step_size or plan.grid[0])
    order = order_of(plan.algorithm, simulate_job(job).event_log, job.run.rounds)
    experiment = replace(
        found.experiment, step_size=step_factor * found.experiment.step_size, **changes
    )
    rounds, model = plan.algorithm.rounds_for(256), table.objective(plan.spec)
    return found, measure(
        plan.algorithm, model, plan.optimum, experiment, rounds, 4, 0, order, True
    )


@pytest.mark.parametrize(
    ("text", "theorem"),
    [
        ("ssp-3", "ssp-shards"),
        ("asp", "ssp-shards"),
        ("asp-qsgd", "ssp-shards"),
        ("eager-majority", "ssp-shards"),
        ("easgd-4", "easgd"),
        ("ssp:1 / ps:servers=1 / ef+topk:0.8 / whole", "asgd-feedback"),
        ("local:2 / allreduce / identity / whole / momentum:0.01", "local-momentum-G"),
        ("local:2 / gossip:ring / identity / whole / momentum:0.01", "composition-G"),
        ("local:2 / allreduce / ef+topk:0.8 / whole / momentum:0.01", "composition-G"),
        ("ssp:2 / allreduce / identity / whole / momentum:0.01", "composition-G"),
    ],
)
def test_the_bound_holds_and_fails_for_gradient_ascent(text, theorem):
    for sign in (1, -1):
        found, (steps, samples, _, constants) = measured(text, sign)
        initial_constants = constants if sign > 0 else {}
        bound = found.bound(found.experiment.step_size, steps, **initial_constants)
        assert (found.theorem.name, samples.mean() < min(bound, found.initial_error)) == (
            theorem,
            sign > 0,
        )


@pytest.mark.parametrize(
    "text", ["ssp-3", "local:2 / allreduce / identity / whole / momentum:0.01"]
)
def test_the_virtual_sequence_stays_near_the_model_at_the_right_speed_only(text):
    def error(*step_factor, **changes):
        return measured(text, *step_factor, **changes)[1].samples.mean()

    at_model = error(quantity="gradient")
    assert abs(error() - at_model) < abs(error(0.5) - at_model) / 4


def test_the_virtual_sequence_takes_gradients_by_round_or_by_arrival():
    order = ArrivalOrder(2, [[0, 0, 1, 1]], None)
    assert _steps_of_v(order, 2, 2, by_arrival=False).tolist() == [[0, 0], [1, 1]]
    assert _steps_of_v(order, 2, 2, by_arrival=True).tolist() == [[0, 1], [0, 1]]


def test_compression_enlarges_the_bound_on_shards():
    found = planned("asp-qsgd")[2]
    lossless = replace(found, values={**found.values, "omega": 0})
    assert found.bound(1e-3, 64) > lossless.bound(1e-3, 64)


@pytest.mark.parametrize(
    ("pushes", "lead"), [([0, 1, 0, 1], 1), ([0, 0, 0, 1, 1, 1], 3), ([0, 1, 1, 1, 0, 0], 2)]
)
def test_the_lead_of_an_order(pushes, lead):
    served = Algorithm(2, (), "ps", staleness=np.inf)
    assert largest_lead(served, ArrivalOrder(len(pushes) // 2, [pushes], None)) == lead
    rounds = [(np.array([i]), np.array([i])) for i in pushes]
    eager = replace(served, architecture="allreduce")
    assert largest_lead(eager, ArrivalOrder(len(pushes) // 2, [rounds], None)) == lead
