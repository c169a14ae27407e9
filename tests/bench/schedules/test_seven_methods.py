"""The seven methods take their predicted times, and a broken schedule does not."""

import io
import json
from dataclasses import asdict, replace
from functools import cache

import pytest
from rich.console import Console

from bench.output.schema import build
from bench.schedules import measuring
from bench.schedules.command import LINK, QUICK_WORKERS, WORKERS, simulations
from bench.schedules.measuring import TimedRun, judge, simulate_method
from bench.schedules.methods import METHODS, Setting, columns
from bench.schedules.prediction import predicted_seconds
from bench.schedules.section import section
from bench.schedules.table import ScheduleRecord, print_schedules
from mpiddl import Network, core, train
from mpiddl.schedule import priority
from tests.code_blocks import blocks, lesson
from tests.mutants.catalogue import MUTANTS
from tests.sampling import sweep

pytestmark = pytest.mark.slow
BUGS = [mutant for mutant in MUTANTS if mutant.name.startswith("schedule/")]


@cache
def table(workers):
    return [simulate_method(*task) for task in simulations(workers)]


def printed(records):
    console = Console(file=io.StringIO(), width=100)
    print_schedules(console, records)
    return [line.rstrip() for line in console.file.getvalue().strip().splitlines()]


def test_the_lesson_shows_the_table_and_claims_what_it_shows():
    records = table(WORKERS)
    assert {record.verdict for record in records} == {"HOLDS"}
    assert all(record.least <= record.measured for record in records)
    (shown,) = (block for block in blocks(lesson(8), "text") if "least possible" in block)
    assert shown.replace("[...]\n", "") in "\n".join(printed(records))

    resnet = {record.method: record.measured for record in records[:7]}
    bert = {record.method: record.measured for record in records[7:14]}
    for steps in (resnet, bert):
        assert steps["MG-WFBP"] < steps["WFBP-A2A"] < steps["BSP-A2A"] < steps["BSP-PS"]
        assert steps["WFBP-PS"] < steps["WFBP-A2A"]
    assert min(bert.values()) > 1.9 * records[7].compute


@pytest.mark.parametrize("workers", [2, 3, 8])
def test_the_table_holds_on_other_numbers_of_workers(workers):
    assert [record for record in table(workers) if record.verdict != "HOLDS"] == []


@pytest.mark.sampled
@pytest.mark.parametrize("dedicated", [False, True])
@pytest.mark.parametrize(("model", "workers"), [("vgg16", 3), ("inception3", 5), ("gpt2", 2)])
@pytest.mark.parametrize("method", METHODS)
def test_other_models_and_links_are_predicted(method, model, workers, dedicated):
    record = simulate_method(method, Setting(model, workers, Network(6e-4, 2e-6), dedicated))
    assert record.reason == ""


@pytest.mark.parametrize("workers", sweep(quick=[QUICK_WORKERS], full=[QUICK_WORKERS, WORKERS]))
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_seeded_bug_fails(bug, workers, monkeypatch):
    module = train if bug.file == "train/__init__.py" else priority
    mutated = dict(vars(module))
    exec(bug.source(), mutated)
    if module is train:
        monkeypatch.setattr(measuring, "rank_program", mutated["rank_program"])
    else:
        monkeypatch.setattr(core, "CreditScheduler", mutated["CreditScheduler"])

    uneven = columns(workers, LINK, dedicated_servers=True)[-1]
    record = simulate_method("ByteScheduler-PS", uneven)
    assert record.verdict == "FAILS"
    assert "times the predicted time" in printed([record])[-1]


def test_an_order_that_is_forgotten_between_renewals_fails(monkeypatch):
    after_round = priority._SharedOrder.after_round

    def forgetful(self, clock):
        self._order = None
        return after_round(self, clock)

    monkeypatch.setattr(priority._SharedOrder, "after_round", forgetful)
    uneven = columns(QUICK_WORKERS, LINK, dedicated_servers=True)[-1]
    assert simulate_method("ByteScheduler-PS", uneven).verdict == "FAILS"


def test_a_wrong_plan_fails(monkeypatch):
    monkeypatch.setattr("mpiddl.schedule.merged.merge", lambda nbytes, *_: [range(len(nbytes))])
    assert simulate_method("MG-WFBP", Setting("resnet50", 2, LINK)).verdict == "FAILS"


def test_a_layer_that_runs_before_its_update_fails(monkeypatch):
    pull = core.Core.pull

    def one_late(self, layer=None, through_round=None):
        if layer == 6:
            yield from pull(self, 5)
        if layer != 5:
            yield from pull(self, layer, through_round)

    monkeypatch.setattr(core.Core, "pull", one_late)
    record = simulate_method("WFBP-PS", Setting("resnet50", 2, LINK))
    assert record.reason == "the final model is not that of synchronous SGD"


@pytest.mark.parametrize("ratio", [0.94, 1.06, float("nan")])
def test_any_simulated_step_fails_on_either_side_of_its_prediction(ratio):
    setting = Setting("resnet50", 2, LINK)
    predicted = predicted_seconds("BSP-PS", setting)
    timed = TimedRun([predicted, ratio * predicted, predicted], True)
    assert judge("BSP-PS", setting, timed, "simulator").verdict == "FAILS"


@pytest.mark.parametrize(
    ("host_cost", "ratio", "verdict"),
    [(1e-6, 1.2, "UNDECIDED"), (1e-6, 1.4, "FAILS"), (1e-6, 0.8, "FAILS"), (3e-7, 1.12, "FAILS")],
)
def test_only_a_host_that_is_slow_beside_its_link_leaves_a_miss_open(host_cost, ratio, verdict):
    setting = Setting("resnet50", 2, LINK, host_byte_seconds=host_cost)
    timed = TimedRun([ratio * predicted_seconds("BSP-PS", setting)], True)
    lines = printed([judge("BSP-PS", setting, timed, "mpi")])
    assert any(line.startswith("BSP-PS") and line.endswith(verdict) for line in lines)


@pytest.mark.parametrize(("method", "buckets"), [("BSP-A2A", 1), ("WFBP-PS", 54)])
def test_the_host_pays_for_each_bucket_also_where_the_link_is_free(method, buckets):
    setting = Setting("resnet50", 2, Network(0.0, 1e-15), host_bucket_seconds=1e-3)
    added = predicted_seconds(method, setting) - setting.workload.seconds
    assert added == pytest.approx(buckets * 1e-3, rel=1e-3)


def test_a_stored_record_is_drawn_and_its_text_stays_text():
    record = replace(simulate_method("MG-WFBP", Setting("bert_base", 2, LINK)), model="<b>[red]")
    stored = build(ScheduleRecord, json.loads(json.dumps(asdict(record))), "schedules.json")
    assert stored == record
    assert {bar.what for bar in stored.timeline.workers[0]} == {"forward", "backward", "message"}
    assert str(section([stored])).count("<svg") == 1
    assert "<b>[red]" not in str(section([stored]))
    assert "<b>[red]" in " ".join(printed([stored]))
