from math import inf

import pytest

from bench.harness.sweep import Sweep, round_up
from bench.harness.variants import (
    NAMED_VARIANTS,
    VariantSpec,
    full_specs,
    parse_spec,
    step_size_grid,
)
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.tables import ProblemTable, require_runnable
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem

ENTRIES = tuple(parse_spec(name) for name in ("bsp", "local-4", "top-k", "asp"))
NETWORK = NETWORKS["10gbe"].network
SEEDS = range(5, 8)
GRID = (0.1, 1.0, 3.0)


def table_of(name, ranks, steps):
    return ProblemTable(name, {}, ranks, 0, NETWORK, stragglers.parse("constant:1e-5", 0), steps)


def sweep_of(specs, steps=16):
    table = table_of("iso", 4, steps)

    def run(spec, step_size, seed):
        return table.job(spec, step_size, seed).run

    return Sweep(specs, lambda spec: spec.step_sizes(GRID), SEEDS, lambda *key: key, run, NETWORK)


def final_loss(spec, outcome):
    return inf if outcome.diverged else outcome.curve["loss"][-1]


@pytest.fixture(scope="module")
def found(simulated):
    search = sweep_of(ENTRIES)
    return search, simulated(search.tuning_jobs())


def test_all_variants_compute_the_same_number_of_gradients(found):
    for job in found[0].tuning_jobs():
        assert job.run.rounds * job.run.variant.sync.period == 16
        assert job.run.problem.seed == SEEDS.start
        assert job.network == NETWORK


def test_dedicated_servers_are_not_workers(found):
    by_entry = {job.key[0]: job.run for job in found[0].tuning_jobs()}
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
    search, outcomes = found
    for spec, step_size in search.choose(outcomes, final_loss).items():
        losses = {other: final_loss(spec, outcomes[spec, other, SEEDS.start]) for other in GRID}
        assert losses[step_size] == min(losses.values()) < inf


def test_final_runs_cover_all_seeds_and_one_uses_mpi(found):
    search, outcomes = found
    jobs = search.final_jobs(search.choose(outcomes, final_loss), mpi=True)
    assert len(jobs) == len(ENTRIES) * len(SEEDS)
    for job in jobs:
        assert job.mpi is (job.run.problem.seed == SEEDS.start)
    known = {job.key for job in search.tuning_jobs()}
    assert {job.key for job in jobs if job.mpi} < known  # they are not simulated again


def test_a_variant_with_its_own_step_size_is_run_once(simulated):
    fixed = parse_spec("bsp / allreduce / identity / whole / sgd:0.25")
    search = sweep_of([fixed], steps=4)
    assert len(search.tuning_jobs()) == 1
    assert search.choose(simulated(search.tuning_jobs()), final_loss) == {fixed: None}


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 8])
def test_impossible_variants_get_a_reason_and_all_others_are_valid(ranks):
    cube = parse_spec("bsp / gossip:hypercube / identity / whole")
    entries = [*full_specs("breast_cancer", quick=False), cube]
    table = table_of("breast_cancer", ranks, 16)
    impossible = {}
    for spec in entries:
        try:
            require_runnable(table, spec)
        except ConfigurationError as error:
            impossible[spec] = str(error)
    assert (parse_spec("ps-2") in impossible) is (ranks <= 2)
    assert (cube in impossible) is (ranks in (3, 5))
    assert all(impossible.values())
    assert len(impossible) < len(entries) / 2


def test_a_large_model_has_fewer_snapshots():
    large, small = (
        table_of(name, 32, 64).job(parse_spec("bsp"), 0.1).run
        for name in ("digits_mlp", "breast_cancer")
    )
    assert small.eval_every < large.eval_every <= large.rounds


def test_grids_scale_with_the_smoothness():
    assert step_size_grid(problem("iso", 2, 0, L=4.0)) == tuple(
        g / 4 for g in step_size_grid(problem("iso", 2, 0))
    )
    assert len(step_size_grid(problem("breast_cancer", 2, 0))) >= 3
    assert len(step_size_grid(problem("digits_mlp", 2, 0))) >= 3


def test_an_unnamed_entry_is_named_after_its_variant():
    assert VariantSpec("bsp / allreduce:torus / identity / whole").name == "bsp / allreduce:torus"
