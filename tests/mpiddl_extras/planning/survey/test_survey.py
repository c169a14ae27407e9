"""The survey's hosts and networks: closed forms, each mechanism alone, the fit, scores, files."""

from dataclasses import replace
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from bench.perfmodel.models import workload
from bench.perfmodel.step import predict_step
from bench.perfmodel.workload import ITEMSIZE, Layer, Workload
from mpiddl.errors import ConfigurationError
from mpiddl.schedule import schedules
from mpiddl_extras.planning.model.transfers import ServerPipeline
from mpiddl_extras.planning.survey import results
from mpiddl_extras.planning.survey.fit import (
    MODELS,
    NETWORKS,
    PARAMETERS,
    Fit,
    fit,
    robust_least_squares,
)
from mpiddl_extras.planning.survey.methods import (
    ETHERNET,
    METHODS,
    NIC_BYTE_SECONDS,
    ClusterCosts,
    Negotiation,
    mg_wfbp_plan,
    simulate,
    step_seconds,
)
from mpiddl_extras.planning.survey.results import (
    findings,
    held_out,
    linear_scaling,
    published_results,
    score,
)
from mpiddl_extras.planning.survey.table import calibration_table, find_mislabelled, read

PLAIN = ClusterCosts(
    gpus=4, startup=0.0, local_latency=0.0, hop_latency=0.0, bus_beta=0.0, host_bus_beta=0.0,
    link_beta=0.0, copy_beta=0.0, connection_beta=0.0, server_overhead=1.0, contention=0.0,
)  # fmt: skip
FREE = Negotiation(0.0, 0.0)
INITIAL = Fit(
    {name: one.initial for name, one in PARAMETERS.items()},
    {},
    find_mislabelled(calibration_table(), *NETWORKS[:2]),
)
BERT = workload("bert_base")


def exposed(method: str, cluster: ClusterCosts, workers: int, model: Workload = BERT) -> float:
    return simulate(model, method, cluster, workers).exposed_seconds


def test_the_vendored_table_is_complete_and_mislabelled_networks_are_found():
    rows = calibration_table()
    assert set(rows) == set(product(MODELS, NETWORKS, METHODS, (1, 4, 8)))
    assert INITIAL.mislabelled == {
        *(("BERT-Large", "BSP-PS"), ("BERT-Large", "WFBP-PS"), ("ResNet-50", "BSP-PS"))
    }
    for model, name in MODELS.items():
        alone = rows[model, NETWORKS[0], "BSP-PS", 1]
        assert workload(name).batch == alone.batch
        assert workload(name).seconds == pytest.approx(alone.seconds)


@pytest.mark.parametrize("workers", [1, 3, 4, 8, 100])
def test_ring_and_server_times_match_their_formulas(workers: int):
    start, hop, byte = 1e-3, 1e-4, 1e-9
    size, passes, far = BERT.bytes, 2 * (workers - 1), workers > 4
    latency = replace(PLAIN, startup=start, local_latency=hop, hop_latency=3 * hop)
    started = start + passes * hop * (3 if far else 1) if passes else 0.0
    assert exposed("BSP-A2A", latency, workers) == pytest.approx(started, abs=1e-12)
    moved = passes / workers * size * byte
    assert exposed("BSP-A2A", replace(PLAIN, bus_beta=byte), workers) == pytest.approx(moved)
    copied = exposed("BSP-A2A", replace(PLAIN, copy_beta=byte), workers)
    assert copied == pytest.approx(moved * far)
    for method in METHODS:
        assert exposed(method, PLAIN, workers) < (0.1 if far else 1e-9)  # the interface is left
    interface = 2 * NIC_BYTE_SECONDS * size * far  # of a host: its bytes cross the bus once more
    assert exposed("BSP-PS", PLAIN, workers) == pytest.approx(interface, abs=1e-9)
    served = exposed("BSP-PS", replace(PLAIN, host_bus_beta=100 * byte), workers)
    assert served == pytest.approx(200 * size * byte * (workers > 1), rel=1e-3)


def test_bus_and_both_link_directions_are_pipelined():
    model = Workload("one", 1, 3.0, (Layer("a", (100,), 1.0),))
    plan = schedules.parse("partitioned:4B,credit=1GB").plan(model.layout, ITEMSIZE)
    waits = [
        predict_step(model, plan, ServerPipeline(*way), after_backward=True).exposed_seconds
        for way in ((1, 0), (0, 1), (1, 9))
    ]
    assert waits[0] == 2 * 400  # push and pull
    assert waits[1] == 400 + 4  # all pushes, then the pull of the last piece
    assert waits[2] == 4 + 9 * 400 + 9 * 4 + 4


def test_each_mechanism_affects_the_step_time():
    ring = replace(PLAIN, bus_beta=2e-10)
    busy = replace(ring, contention=1.0)
    assert exposed("WFBP-A2A", busy, 8) > 1.2 * exposed("WFBP-A2A", ring, 8)
    assert exposed("BSP-A2A", busy, 8) == exposed("BSP-A2A", ring, 8)
    kernel = replace(PLAIN, copy_beta=1e-9)  # contention does not slow the network
    assert exposed("WFBP-A2A", replace(kernel, contention=1.0), 8) == exposed("WFBP-A2A", kernel, 8)
    starts = [exposed("WFBP-A2A", replace(PLAIN, hop_latency=1e-4), workers) for workers in (8, 32)]
    assert starts[1] > 4 * starts[0]
    crowded = replace(PLAIN, connection_beta=2e-9)
    assert exposed("BSP-PS", crowded, 8) > 3.5 * exposed("BSP-PS", crowded, 32)
    least = Negotiation(1.0, 1e-3)
    floor = 1.0 + len(BERT.layers) * (1e-3 + 2 * 1e-5 * 3)
    slow = step_seconds(BERT, "ByteScheduler-A2A", replace(PLAIN, hop_latency=1e-5), 8, least)
    assert slow == pytest.approx(floor, rel=1e-3)
    assert step_seconds(BERT, "WFBP-A2A", PLAIN, 8, least) == pytest.approx(BERT.seconds)
    assert step_seconds(BERT, "ByteScheduler-A2A", PLAIN, 8, FREE) == pytest.approx(BERT.seconds)
    ran = [INITIAL.seconds("BERT-Large", network, "WFBP-PS", 8) for network in NETWORKS[:2]]
    assert ran[0] == ran[1]
    assert ran[0] > 1.5 * replace(INITIAL, mislabelled=()).seconds(
        "BERT-Large", NETWORKS[1], "WFBP-PS", 8
    )


def test_the_latency_of_32_gpus_merges_nearly_all_layers():
    for name in MODELS.values():
        model = workload(name)
        sizes, ready = (ITEMSIZE * model.layer_sizes).tolist(), model.ready_times.tolist()
        groups = {gpus: mg_wfbp_plan(sizes, ready, *ETHERNET[gpus]) for gpus in ETHERNET}
        assert len(groups[32]) == 1 < len(groups[8]) < len(sizes)
        assert [layer for group in groups[8] for layer in group] == list(range(len(sizes)))
    model = workload("resnet50")  # even if its layers take a fifth longer
    ready = (1.2 * model.ready_times).tolist()
    groups = mg_wfbp_plan((ITEMSIZE * model.layer_sizes).tolist(), ready, *ETHERNET[32])
    most = max(model.layer_sizes[group.start : group.stop].sum() for group in groups)
    assert most > 0.99 * model.layer_sizes.sum()


def test_robust_least_squares_ignores_an_outlier():
    x = np.linspace(0, 1, 20)
    y = np.where(np.arange(20) == 7, 90.0, 2 + 3 * x)
    found, errors = robust_least_squares(lambda p: (p[0] + p[1] * x - y) / 0.01, np.zeros(2))
    assert np.allclose(found, [2, 3], atol=0.01)
    assert np.all(errors < 0.02)


@pytest.mark.slow
def test_the_fit_improves_on_its_initial_values_and_is_deterministic():
    rows = {key: row for key, row in calibration_table().items() if key[0] == "ResNet-50"}
    some = {key: row for key, row in rows.items() if key[2] in ("BSP-A2A", "BSP-PS", "MG-WFBP")}
    found = fit(some)
    assert found == fit(some)
    scores = [score(some, {key: one.throughput(key) for key in some}) for one in (found, INITIAL)]
    assert scores[0].mean < scores[1].mean < 0.03


def test_scores_match_a_worked_example(tmp_path: Path):
    path = tmp_path / "table.csv"
    names, rates = ("BSP-A2A", "BSP-PS", "MG-WFBP", "WFBP-PS"), (100.0, 200.0, 300.0, 305.0)
    lines = (
        f"BERT-Base,64,10GbE-TCP,{name},16,{rate}" for name, rate in zip(names, rates, strict=True)
    )
    path.write_text("\n".join(["model,batch_size,network,method,gpus,samples_per_s", *lines]))
    rows = read(path)
    good = dict(zip(rows, (110.0, 200.0, 300.0, 244.0), strict=True))  # 10, 0, 0, 20 % off
    found = score(rows, good)
    assert (found.median, found.mean, found.max_error) == pytest.approx((0.05, 0.075, 0.2))
    assert found.p90 == pytest.approx(0.17)
    assert (found.correct, found.settings) == (1, 1)  # 300 is within 3 % of 305
    assert found.rank_correlation == pytest.approx(0.8)
    wrong = score(rows, dict(zip(rows, rates[::-1], strict=True)))
    assert (wrong.correct, wrong.rank_correlation) == (0, pytest.approx(-1))
    assert score(rows, dict.fromkeys(rows, 1.0)).rank_correlation == 0
    assert held_out({**calibration_table(), **rows}, calibration_table()) == rows
    assert {key[3] for key in held_out(calibration_table(), calibration_table())} == {4, 8}
    key = next(iter(rows))
    assert (
        linear_scaling(calibration_table(), key) == 2 * calibration_table()[*key[:3], 8].throughput
    )


HEAD = "model,batch_size,network,method,gpus,samples_per_s\n"
ONE = "ResNet-50,{}, 10GbE-TCP,BSP-A2A,{},253\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no header"),
        ("model,gpus\na,1\n", "not a table of results"),
        (f"{HEAD}a,1,b,c,4,-3\n", "line 2"),
        (f"{HEAD}a,1,b,c,4\n", "line 2"),
        (f"{HEAD}BERT,8,b,c,4,3\n", "BERT-Base"),
        (f"{HEAD}{2 * ONE.format(64, 16)}", "line 3: this setting is a duplicate"),
        (f"{HEAD}{ONE.format(32, 16)}", "batches of 64 samples, not 32"),
        (f"{HEAD}{ONE.format(64, 1)}", "add multi-GPU rows"),
    ],
)
def test_an_invalid_table_is_refused(tmp_path: Path, text: str, message: str):
    (tmp_path / "table.csv").write_text(text)
    with pytest.raises(ConfigurationError, match=message):
        results.read_measurements(tmp_path / "table.csv")


@pytest.mark.slow
def test_predictions_have_the_documented_csv_format(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(results, "fit", lambda rows: INITIAL)
    made = results.SurveyResults({})
    head, *lines = made.lines()
    assert head == "model,network,method,gpus,predicted,anchored"
    cells = [line.split(",") for line in lines]
    assert {tuple(one[:4]) for one in cells} == set(
        product(MODELS, NETWORKS, METHODS, ("4", "8", "16", "32"))
    )
    for *names, gpus, predicted, anchored in cells:
        assert float(predicted) > 0
        if gpus == "8":
            assert float(anchored) == pytest.approx(
                calibration_table()[*names, 8].throughput, abs=0.01
            )
    assert made.scores["fitted to them"].mean < 0.03
    assert all(finding.holds for finding in findings(INITIAL))
    assert len(list(published_results(INITIAL))) == 14


def test_throughput_per_gpu_never_rises_with_more_gpus():
    """Except where more servers mean more connections."""
    for model, network, method in product(MODELS, NETWORKS[::2], METHODS):
        took = [INITIAL.seconds(model, network, method, gpus) for gpus in (1, 4, 8, 16, 32)]
        assert all(now >= before * 0.999 for before, now in zip(took, took[1:], strict=False))
