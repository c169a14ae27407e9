"""What a run's rows do to its exit code, and what it leaves in a folder."""

from dataclasses import replace

import pytest

from bench.curves.judging import RowJudge
from bench.harness.runner import simulate_job
from bench.harness.variants import parse_spec
from bench.predictions.checks import Status
from bench.predictions.study import run_study
from bench.run.options import RunOptions
from tests.bench.curves.test_large_data import checked_row
from tests.bench.outputs import run_output
from tests.bench.tables import table_of


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bsp", "asp"])
@pytest.mark.parametrize("differs", [False, True])
def test_a_row_that_differs_from_the_simulator_fails_the_run(name, differs):
    table, spec = table_of(steps=8), parse_spec(name)
    judge = RowJudge(RunOptions(claims=("bitwise_identical",)))
    (plan,) = judge.plan([(table, spec)])
    study = run_study(table, plan)
    under_mpi = simulate_job(table.job(spec, study.step_size))
    if differs:  # too little for the comparison with the reference
        loss = under_mpi.curve["loss"] * (1 + 1e-14)
        under_mpi = replace(under_mpi, curve=under_mpi.curve | {"loss": loss})
    row = judge.judge(table, plan, study, under_mpi)

    failed = {name for name, check in row.checks.items() if check.status is Status.FAILED}
    assert failed == ({"simulator"} if differs else set())
    output, text = run_output()
    output.ask("curves").add(row)
    assert output.finish([], []) == int(differs)
    assert ("column loss" in " ".join(text().split())) == differs


@pytest.mark.slow
def test_a_step_size_that_diverges_is_never_the_best():
    table = table_of("iso", steps=400)
    assert simulate_job(table.job(parse_spec("bsp"), 20.0)).diverged
    for grid in (0.5, 20.0), (20.0, 0.5):
        assert checked_row(table, "bsp", grid).study.step_size == 0.5


@pytest.mark.slow
def test_an_earlier_runs_results_are_removed(tmp_path):
    names = "rates.json", "convex_rates.json", "table.json"
    for name in names:
        (tmp_path / name).write_text("[{}]")
    output, _ = run_output("--out", tmp_path)
    output.finish([], [])
    assert [path.name for path in tmp_path.glob("*.json")] == ["machine.json"]


@pytest.mark.slow
def test_nothing_is_written_without_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    output, text = run_output()
    output.ask("curves").add(checked_row(table_of(steps=8), "bsp"))
    assert output.finish([], []) == 0
    assert not [*tmp_path.iterdir()]
    assert "--out" in text().splitlines()[-1]
