"""The twelve cells: their runs, the best algorithm of each, and the output files."""

import json
from dataclasses import replace
from math import inf
from xml.etree import ElementTree

import pytest

from bench.compare.cells import CELLS
from bench.compare.cells.files import plot_svg, save
from bench.compare.cells.results import AlgorithmResult, CellResults
from bench.compare.cells.runs import CellSettings, CellSweep
from bench.harness.jobs import Outcome
from bench.harness.runner import simulate_job
from bench.harness.targets import Target
from bench.output.schema import ARCHITECTURES, SYNCHRONIZATIONS, CellRecord, build
from bench.report.cells import section
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError

SMALL = CellSettings(Network(2e-5, 8e-10), workers=4, steps=16, grid=(0.3, 3.0), seeds=2)
KEYS = {
    *("synchronization", "architecture", "algorithm", "seconds_to_target", "bytes_to_target"),
    *("final_loss", "outcome"),
}


@pytest.fixture(scope="module")
def results():
    made, found = CellSweep(SMALL), {}
    for job in made.tuning_jobs():
        found[job.key] = Outcome.of(job, simulate_job(job), None, None)
    choice = made.choose(found, None)
    for job in made.final_jobs(choice):
        found[job.key] = Outcome.of(job, simulate_job(job), None, None)
    return CellResults(made, choice, found, "10gbe")


def test_all_twelve_cells_can_run():
    assert set(CELLS) == {
        (mode, architecture) for mode in SYNCHRONIZATIONS for architecture in ARCHITECTURES
    }
    assert not CellSweep(CellSettings(Network(0.0, 0.0))).left_out


def test_every_algorithm_belongs_to_its_cell():
    for algorithm in CellSweep(SMALL).algorithms:
        (mode, architecture), variant = algorithm.cell, algorithm.spec.parsed
        sync = variant.sync
        stale = "asp" if sync.staleness == inf else "ssp" if sync.staleness else ""
        assert mode == (stale or ("bsp" if sync.period == 1 else "local"))
        served, gossip = variant.architecture.has_servers, hasattr(variant.architecture, "graph")
        assert architecture == ("ps" if served else "gossip" if gossip else "allreduce")


def test_under_asp_the_straggler_runs_fewer_rounds():
    made = CellSweep(SMALL)
    for algorithm in made.algorithms:
        run = made.run(algorithm, 1.0, 0)
        if algorithm.cell[0] == "asp":
            assert run.rounds_per_worker is not None
            assert (
                run.rounds_per_worker[0]
                == max(1, run.rounds // 4)
                < run.rounds_per_worker[1]
                == run.rounds
            )
        else:
            assert run.rounds_per_worker is None


def test_periods_longer_than_the_run_are_left_out():
    made = CellSweep(replace(SMALL, steps=3))
    assert {one.name for one in made.algorithms} < {one.name for one in CellSweep(SMALL).algorithms}
    assert {one.spec.parsed.sync.period for one in made.left_out} == {4}
    assert all("rounds = 0" in why for why in made.left_out.values())


def test_the_straggler_must_be_an_existing_worker():
    assert CellSweep(replace(SMALL, stragglers="slow:1e-3,worker=3")).algorithms
    with pytest.raises(ConfigurationError, match="choose a worker from 0 to 3"):
        CellSweep(replace(SMALL, stragglers="slow:1e-3,worker=4"))


@pytest.mark.slow
def test_the_best_of_a_cell_reaches_the_target_first(results):
    for cell, best in results.best.items():
        others = [one for one in results.all if one.algorithm.cell == cell]
        assert all(best.sort_key <= one.sort_key for one in others)
    assert len(results.best) == 12


@pytest.mark.slow
def test_asynchronous_algorithms_finish_before_the_straggler(results):
    ends = {
        one.algorithm.name: float(one.runs[0].curve["seconds"][-1])
        for one in results.all
        if one.status != "diverged"
    }
    assert ends["Downpour"] < 0.5 * ends["S-SGD"]
    assert ends["AD-PSGD"] < 0.5 * ends["D-PSGD"]


@pytest.mark.slow
def test_json_records_have_the_documented_fields(results):
    objects = json.loads(json.dumps(results.contents()))
    assert len(objects) == sum(map(len, CELLS.values()))
    for one in objects:
        assert one.keys() >= KEYS
        assert (one["seconds_to_target"] is None) == (one["outcome"] != "reached")
        assert (one["bytes_to_target"] is None) == (one["outcome"] != "reached")
    marked = [
        (one["synchronization"], one["architecture"]) for one in objects if one["best_of_cell"]
    ]
    assert len(marked) == len(set(marked)) == 12


@pytest.mark.slow
def test_divergence_is_reported(results):
    one = results.all[0]
    broken = [replace(run, diverged=True) for run in one.runs]
    saved = AlgorithmResult(one.algorithm, one.step_size, broken, None).as_dict(False, "here")
    assert (saved["outcome"], saved["final_loss"], saved["seconds_to_target"]) == (
        "diverged",
        None,
        None,
    )


@pytest.mark.slow
def test_a_run_that_ends_above_the_target_has_not_reached_it(results):
    made, choice = results.cells, results.choice
    found = {run.job.key: run for one in results.all for run in one.runs}
    strict = CellResults(made, replace(choice, target=Target(-1.0, "no")), found, "10gbe")
    assert {one.status for one in strict.all} == {"not reached"}
    assert strict.all[0].cost is None


@pytest.mark.slow
def test_a_target_needs_a_run_that_converges(results):
    made = CellSweep(replace(SMALL, grid=(0.3,)))
    found = {}
    for job in made.tuning_jobs()[:1]:
        found[job.key] = replace(Outcome.of(job, simulate_job(job), None, None), diverged=True)
    with pytest.raises(ConfigurationError, match="diverges with every step size"):
        made.choose(found, None)


@pytest.mark.slow
def test_files_are_built_from_the_records(results, tmp_path):
    names = save(tmp_path, results.contents())
    assert names == ["cells.json", "cells.svg"]
    saved = json.loads((tmp_path / "cells.json").read_text("utf-8"))
    root = ElementTree.parse(tmp_path / "cells.svg").getroot()
    svg_text = "".join(root.itertext())
    assert all(architecture in svg_text for architecture in ARCHITECTURES.values())
    records = [build(CellRecord, one, "cells.json") for one in saved]
    ((_, _, html),) = section(records, with_plots=True)
    for one in records:
        if one.best_of_cell:
            assert one.algorithm in html
            assert one.algorithm in svg_text or one.outcome == "diverged"
    assert list(section([], with_plots=True)) == []


@pytest.mark.slow
def test_a_curve_with_missing_values_is_drawn(results):
    objects = results.contents()
    objects[0]["curve"]["loss"][-1] = None
    objects[0] |= {"outcome": "diverged", "seconds_to_target": None}
    records = [build(CellRecord, one, "cells.json") for one in objects]
    ElementTree.fromstring(plot_svg(records))
