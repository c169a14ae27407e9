"""`links --only scaling` from its options to its files, with tiny models."""

import json

import pytest

from bench.cli import parse
from bench.perfmodel.machine import MachineCosts, Timing, median_timing
from bench.perfmodel.workload import Layer, Workload
from bench.schedules.methods import METHODS, MODELS
from bench.schedules.scale_model import TimedQuadratic
from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.links.command import links
from mpiddl_extras.measuring.links.scaling import command, resources
from mpiddl_extras.measuring.links.scaling.plan import describe, make_plan

pytestmark = pytest.mark.mpi
FAST = MachineCosts(median_timing([1e-5]), median_timing([1e-8]), median_timing([1e-10]), 1 << 20)
TINY = Workload("tiny", 1, 1e-3, [Layer(name, (100, 100), 1.0) for name in "abc"])


@pytest.fixture
def path(comm, tmp_path, monkeypatch):
    """The JSON file of a run that measures nothing but its steps."""
    if comm.size > 3:
        pytest.skip("three ranks cover this test")
    monkeypatch.setattr("bench.schedules.methods.workload", lambda _: TINY)
    monkeypatch.setattr(command, "can_draw", lambda: False)
    monkeypatch.setattr(resources, "measure_machine", lambda _: FAST)
    monkeypatch.setattr(resources, "SPIN_SECONDS", 0.02)
    return tmp_path / "scaling.json"


def run(path, *options):
    links(parse(["links", "--only", "scaling", "--json", str(path), *options]))


def test_every_cell_is_saved_before_the_next_row_starts(comm, path, monkeypatch, capsys):
    saved = []
    time_row = command.time_row

    def record_and_time(*arguments):
        if path.exists():
            so_far = json.loads(path.read_text())
            saved.append((len(so_far["scaling"]), so_far["finished"]))
        return time_row(*arguments)

    monkeypatch.setattr(command, "time_row", record_and_time)
    run(path)
    if comm.rank:
        assert not capsys.readouterr().out
        return

    result = json.loads(path.read_text())
    cells = {(cell["model"], cell["workers"], cell["method"]): cell for cell in result["scaling"]}
    counts = range(1, comm.size + 1)
    assert list(cells) == [
        (m, n, name) for m in MODELS.values() for n in counts for name in METHODS
    ]
    assert all(cell["is_correct"] and len(cell["steps"]) == 4 for cell in cells.values())
    assert {cell["efficiency"] for cell in cells.values() if cell["workers"] == 1} == {1}
    assert saved == [(7 * rows, False) for rows in range(1, 2 * comm.size)]
    assert result["finished"]


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize(("hosts", "workers"), [("001", 2), ("011", 1)])
def test_servers_on_a_host_of_their_own(comm, path, monkeypatch, hosts, workers):
    host = int(hosts[comm.rank])
    monkeypatch.setattr("mpiddl.comm.mpi._machine", lambda raw: raw.Split(host))
    run(path, "--server-hosts", "1", "--quick")
    if comm.rank == 0:
        cells = json.loads(path.read_text())["scaling"]
        assert all(cell["is_correct"] and len(cell["steps"]) == 4 for cell in cells)
        last = cells[-1]
        assert [last[key] for key in ("workers", "hosts", "group")] == [workers, 1, workers]
        assert last["server_hosts"] == (workers > 1)


def test_a_wrong_model_on_the_last_rank_fails(comm, path, monkeypatch, capsys):
    monkeypatch.setattr(command, "methods_on", lambda _: METHODS[:1])
    monkeypatch.setattr("mpiddl_extras.measuring.links.scaling.cells.METHODS", METHODS[:1])
    monkeypatch.setattr("mpiddl_extras.measuring.links.scaling.cells.HEADERS", ("a", "b", "c"))
    if comm.rank == comm.size - 1:
        monkeypatch.setattr(TimedQuadratic, "is_sgd_model", lambda *_: False)
    if comm.rank:
        run(path)
        return
    with pytest.raises(SystemExit, match="1"):
        run(path)
    assert "FAILS" in capsys.readouterr().out


def test_a_link_that_cannot_be_measured_is_an_error_on_all_ranks(comm, monkeypatch):
    def disturbed(_):
        raise ConfigurationError("disturbed")

    monkeypatch.setattr(resources, "measure_machine", disturbed)
    with pytest.raises(ConfigurationError, match="disturbed"):
        resources._link(comm, ranks=2)


def test_ranks_that_were_placed_round_robin_are_ordered_by_host(comm, monkeypatch):
    monkeypatch.setattr(comm, "hosts", [rank % 2 for rank in range(comm.size)])
    with resources.by_host(comm) as ordered:
        former_ranks = ordered.allgather(comm.rank)
    assert former_ranks == [*range(0, comm.size, 2), *range(1, comm.size, 2)]


@pytest.mark.parametrize(("low", "is_said"), [(1.7e-10, False), (-2e-9, True)])
@pytest.mark.mpi(min_size=2)
def test_a_disturbed_measurement_of_the_link_is_pointed_out(comm, monkeypatch, low, is_said):
    timing = Timing(2e-10, low, 2.2e-10)
    costs = MachineCosts(timing, timing, timing, max_timed_bytes=1)
    monkeypatch.setattr(resources, "measure_machine", lambda _: costs)
    monkeypatch.setattr(resources, "SPIN_SECONDS", 0.05)
    lines = describe(make_plan(resources.measure_resources(comm), like=None))
    assert ("disturbed" in " ".join(lines)) == is_said
