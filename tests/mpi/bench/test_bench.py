"""The job runner: small jobs run concurrently in groups, and rank 0 collects the results."""

import json
from dataclasses import replace

import numpy as np
import pytest

from bench.harness.jobs import Job, validate_jobs
from bench.harness.network import resolve_network
from bench.harness.root import exclusive_folder, from_root, require_folder, require_writable
from bench.harness.runner import JobRunner
from bench.harness.wrappers import PureAveraging
from bench.output.console import Progress
from bench.output.ownership import PANELS
from bench.perfmodel.cluster import named_network
from bench.perfmodel.machine import REPETITIONS, SIZES, message_seconds
from bench.verify.decentralized import UncheckedGossip
from mpiddl.architecture.gossip import Gossip
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from mpiddl_extras.measuring.links.hosts import find_placement

pytestmark = pytest.mark.mpi
VARIANT = "bsp / allreduce / ef+topk:0.3 / whole / sgd:0.1>sgd:1"


def jobs(most, traced=False):
    return [
        Job(
            (n, seed),
            Run(Variant.parse(VARIANT), problem("nc", n, seed), 5, eval_every=1),
            traced,
            mpi=True,
        )
        for n in (1, 2, 3, most)
        if n <= most
        for seed in range(3)
    ]


@pytest.mark.parametrize("traced", [False, True])
def test_jobs_of_every_size_match_the_simulator(comm, traced):
    found = JobRunner(comm, Progress(None)).run("test", jobs(comm.size, traced))
    if comm.rank:
        assert not found
        return
    for job in jobs(comm.size):
        outcome, alone = found[job.key], simulate(job.run)
        assert outcome.identical is True, outcome.difference
        assert np.array_equal(outcome.mpi_curve["loss"], alone[0].curve["loss"])
        assert outcome.sent == outcome.received == alone[0].curve["bytes"][-1]
        assert len(outcome.traces) == (job.ranks if traced else 0)
        for trace, result in zip(outcome.traces, alone, strict=False):
            assert np.array_equal(trace.final_model, result.x)


def test_a_job_that_diverges_does_not_stop_the_others(comm):
    divergent = Variant.parse("bsp / allreduce / identity / whole / sgd:1e200")
    batch = [Job("divergent", Run(divergent, problem("iso", 1, 0), 50), mpi=True), *jobs(comm.size)]
    found = JobRunner(comm, Progress(None)).run("test", batch)
    if comm.rank == 0:
        assert found["divergent"].diverged
        assert found["divergent"].identical is True
        assert not any(found[job.key].diverged for job in batch[1:])


ASYNCHRONOUS = {
    "asp / ps / identity / whole / sgd:0.1": 0,
    "asp / ps / ef+topk:0.3 / layerwise / sgd:0.1": 0,
    "ssp:1 / ps:servers=1 / qsgd:4 / whole / sgd:0.1": 1,
    "asp / ps:servers=2,down=diff+topk:0.3 / topk:0.3 / whole / sgd:0.1": 2,
}


def test_an_asynchronous_run_matches_its_replay(comm):
    batch = [
        Job(line, Run(Variant.parse(line), problem("nc", comm.size - servers, 0), 6), mpi=True)
        for line, servers in ASYNCHRONOUS.items()
        if servers < comm.size
    ]
    validate_jobs(batch)
    runner = JobRunner(comm, Progress(None))
    found = runner.run("test", batch)
    for outcome in found.values():
        assert outcome.identical is True, (outcome.job.key, outcome.difference)
        assert outcome.sent == outcome.received
        assert len(outcome.event_log) > 0
    if comm.size > 2:
        assert any("replayed" in stage for stage in runner.seconds)


def test_a_cached_job_runs_under_mpi_without_another_simulation(comm, monkeypatch):
    runner = JobRunner(comm, Progress(None))
    alone = [replace(job, mpi=False) for job in jobs(comm.size)]
    first = runner.run("first", alone)
    assert not any(outcome.mpi_curve for outcome in first.values())
    monkeypatch.setattr("bench.harness.runner.simulate_job", None)  # any further simulation fails
    second = runner.run("second", jobs(comm.size))
    assert all(outcome.identical for outcome in second.values())
    assert set(runner.outcomes) == ({job.key for job in alone} if comm.rank == 0 else set())


def test_jobs_larger_than_the_communicator_are_simulated(comm):
    many = problem("nc", 2 * comm.size, 0)
    found = JobRunner(comm, Progress(None)).run(
        "test", [Job("many", Run(Variant.parse(VARIANT), many, 3))]
    )
    assert [outcome.identical for outcome in found.values()] == [None] * (comm.rank == 0)


def test_rank_0_broadcasts_its_result_or_error(comm):
    assert from_root(comm, lambda: comm.rank) == 0

    def refuse():
        raise ConfigurationError("not here")

    with pytest.raises(ConfigurationError, match="not here"):
        from_root(comm, refuse)


def test_all_ranks_use_the_network_measured_by_rank_0(comm, monkeypatch):
    if comm.size == 1:
        with pytest.raises(ConfigurationError, match="needs two ranks.*--network 2e-5,8e-10"):
            resolve_network(comm, "measured")
        return
    seconds = message_seconds(comm)
    assert len(seconds) == (len(SIZES) if comm.rank in (0, comm.size - 1) else 0)
    assert all(len(turns) == REPETITIONS and min(turns) > 0 for turns in seconds.values())
    assert not comm.traffic.sent.messages
    timings = {size: [1e-5 + 1e-9 * size * (1 + comm.rank)] for size in SIZES}
    monkeypatch.setattr("bench.perfmodel.machine.message_seconds", lambda _: timings)
    monkeypatch.setattr("bench.perfmodel.machine.addition_seconds", lambda: [2e-10])
    assert resolve_network(comm, "measured").network == named_network("1e-5,1e-9,2e-10").network


def test_links_need_several_hosts(comm):
    with pytest.raises(ConfigurationError, match="make cluster"):
        find_placement(comm)


def test_an_invalid_job_is_rejected_on_all_ranks(comm):
    bad = Variant.parse("bsp / gossip:ring / mc+sign / whole / sgd:1")
    with pytest.raises(ConfigurationError, match="keeps a residual"):
        validate_jobs([*jobs(comm.size), Job("bad", Run(bad, problem("iso", 1, 0), 5))])


def test_only_a_protected_result_rules_its_folder_out(comm, tmp_path, monkeypatch):
    (tmp_path / "cells.json").touch()
    monkeypatch.setattr("os.access", lambda *_: False)  # root may write any file
    require_folder(comm, tmp_path, {"advice.json": PANELS})
    with pytest.raises(ConfigurationError, match="cells.json cannot be written: it is read-only"):
        require_folder(comm, tmp_path, {"advice.json": PANELS, "cells.*": PANELS})


def test_a_folder_that_rank_0_cannot_write_is_rejected_on_all_ranks(comm, tmp_path):
    place = tmp_path / "file"
    if comm.rank == 0:
        place.write_text("")
    with pytest.raises(ConfigurationError, match="cannot be written"):
        require_folder(comm, place, {})
    with pytest.raises(ConfigurationError, match="write the name of a file"):
        require_writable(comm, tmp_path)
    require_writable(comm, tmp_path / "new" / "file")
    require_folder(comm, tmp_path if comm.rank == 0 else place, {})  # only rank 0 checks


def test_a_folder_in_use_is_refused_on_all_ranks(comm, tmp_path):
    with exclusive_folder(comm, tmp_path), pytest.raises(ConfigurationError, match="another run"):
        exclusive_folder(comm, tmp_path).__enter__()


def test_a_matrix_that_is_not_doubly_stochastic_moves_the_mean(comm):
    if comm.size < 3:
        pytest.skip("a lopsided ring needs three ranks")
    means, ring = {}, Variant.parse("bsp / gossip:ring / identity / whole / sgd:1")
    for topology, architecture in (
        ("ring", Gossip("ring")),
        ("lopsided", UncheckedGossip("ring", matrix_name="lopsided")),
    ):
        variant = replace(ring, architecture=architecture)
        job = Job(
            topology,
            Run(variant, PureAveraging(isotropic_quadratic(comm.size, 0)), 5),
            traced=True,
            mpi=True,
        )
        found = JobRunner(comm, Progress(None)).run("test", [job])
        if comm.rank == 0:
            means[topology] = np.mean(
                [trace.query_points for trace in found[topology].traces], axis=0
            )[1:]
    if comm.rank == 0:
        assert np.allclose(means["ring"], means["ring"][0])
        assert not np.allclose(means["lopsided"], means["lopsided"][0])
        assert json.dumps(means["ring"].tolist())
