from __future__ import annotations

from math import inf

import pytest

from bench.harness.sweep import TableSettings, TunedTable, final_gap, round_up
from bench.harness.variants import (
    NAMED_VARIANTS,
    VariantSpec,
    full_specs,
    parse_spec,
    step_size_grid,
)
from bench.perfmodel.cluster import NETWORKS
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem

ENTRIES = tuple(parse_spec(name) for name in ("bsp", "local-4", "top-k", "asp"))
TERMS = TableSettings(4, 5, 3, NETWORKS["10gbe"].network, 1e-5)
GRID = (0.1, 1.0, 3.0)


@pytest.fixture(scope="module")
def found(simulated):
    table = TunedTable("iso", ENTRIES, 16, GRID, TERMS)
    return table, simulated(table.tuning_jobs())


def test_all_variants_compute_the_same_number_of_gradients(found):
    for job in found[0].tuning_jobs():
        assert job.run.rounds * job.run.variant.sync.period == 16
        assert job.run.problem.seed == TERMS.seed
        assert job.network == TERMS.network


def test_dedicated_servers_are_not_workers(found):
    by_entry = {job.key[2]: job.run for job in found[0].tuning_jobs()}
    assert by_entry[parse_spec("bsp")].problem.workers == 4
    assert by_entry[parse_spec("asp")].problem.workers == 2
    assert {run.ranks for run in by_entry.values()} == {4}


def test_the_budget_is_rounded_up_to_a_multiple_of_all_periods():
    assert round_up(30, [parse_spec(name) for name in NAMED_VARIANTS]) == 32
    assert round_up(32, [parse_spec(name) for name in NAMED_VARIANTS]) == 32
    assert round_up(7, [parse_spec("bsp")]) == 7
    assert round_up(7, [parse_spec("local:3 / allreduce / identity / whole / sgd:1")]) == 9
    with pytest.raises(ConfigurationError, match="periods that divide each other"):
        round_up(128, [parse_spec(f"local:{period}") for period in range(2, 60)])


def test_the_best_step_size_is_chosen(found):
    table, outcomes = found
    for each, step_size in table.choose(outcomes).items():
        curves = {o: outcomes[table.key(each, o, TERMS.seed)].curve["loss"] for o in GRID}
        late = {other: loss[7 * len(loss) // 8 :].mean() for other, loss in curves.items()}
        assert late[step_size] == min(late.values()) < inf


@pytest.mark.parametrize("steps", [1, 2, 3, 4, 9])
def test_a_step_size_is_chosen_however_few_snapshots_there_are(simulated, steps):
    table = TunedTable("iso", [parse_spec("bsp")], steps, GRID, TERMS)
    assert table.choose(simulated(table.tuning_jobs()))[parse_spec("bsp")] in GRID[:2]  # 3 diverges


def test_final_runs_cover_all_seeds_and_one_uses_mpi(found):
    table, outcomes = found
    choice = table.choose(outcomes)
    jobs = table.final_jobs(choice)
    assert len(jobs) == len(ENTRIES) * TERMS.seeds
    for job in jobs:
        assert job.mpi is (job.run.problem.seed == TERMS.seed)
    known = {job.key for job in table.tuning_jobs()}
    assert {job.key for job in jobs if job.mpi} < known  # they are not simulated again


@pytest.mark.slow
def test_a_run_that_diverges_is_never_the_best(simulated):
    table = TunedTable("iso", [parse_spec("bsp")], 800, (0.5, 20.0), TERMS)
    outcomes = simulated(table.tuning_jobs())
    diverged = outcomes[table.key(parse_spec("bsp"), 20.0, TERMS.seed)]
    assert diverged.diverged
    assert final_gap(diverged) == inf
    assert table.choose(outcomes)[parse_spec("bsp")] == 0.5


def test_a_variant_with_its_own_step_size_is_run_once(simulated):
    fixed = parse_spec("bsp / allreduce / identity / whole / sgd:0.25")
    table = TunedTable("iso", [fixed], 4, GRID, TERMS)
    assert len(table.tuning_jobs()) == 1
    assert table.choose(simulated(table.tuning_jobs())) == {fixed: None}


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 8])
def test_impossible_variants_get_a_reason_and_all_others_are_valid(ranks):
    settings = TableSettings(ranks, 0, 3, TERMS.network, 0.0)
    cube = parse_spec("bsp / gossip:hypercube / identity / whole")
    entries = [*full_specs("breast_cancer", quick=False), cube]
    table = TunedTable("breast_cancer", entries, 16, (1.0,), settings)
    impossible = dict(table.unsupported())
    assert (parse_spec("ps-2") in impossible) is (ranks <= 2)
    assert (cube in impossible) is (ranks in (3, 5))
    assert all(impossible.values())
    left = [each for each in entries if each not in impossible]
    assert len(left) > len(entries) / 2
    for job in TunedTable("breast_cancer", left, 16, (1.0,), settings).tuning_jobs():
        job.run.check(ranks)


def test_a_large_model_has_fewer_snapshots():
    large = TunedTable("digits_mlp", ENTRIES, 64, GRID, TableSettings(32, 0, 3, TERMS.network, 0.0))
    small = TunedTable("breast_cancer", ENTRIES, 64, GRID, TERMS)
    for table, most in ((large, 12), (small, 17)):
        for job in table.tuning_jobs():
            assert 2 <= job.run.rounds / job.run.eval_every + 1 <= most


def test_grids_scale_with_the_smoothness():
    assert step_size_grid(problem("iso", 2, 0, L=4.0)) == tuple(
        g / 4 for g in step_size_grid(problem("iso", 2, 0))
    )
    assert len(step_size_grid(problem("breast_cancer", 2, 0))) >= 3
    assert len(step_size_grid(problem("digits_mlp", 2, 0))) >= 3


def test_an_unnamed_entry_is_named_after_its_variant():
    assert VariantSpec("bsp / allreduce:torus / identity / whole").name == "bsp / allreduce:torus"
