"""Synchronization modes and architectures under MPI when a rank fails, pauses or differs."""

import re
import subprocess
import sys
import textwrap
from hashlib import sha256

import pytest

from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from tests.fault_cases import LATE, TOGETHER, line_of
from tests.launcher import ROOT, environment, interrupt, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]


HEAD = """
import os, signal, sys, time
from hashlib import sha256
from dataclasses import replace
import numpy as np
import mpiddl
from mpi4py import MPI
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.event_log import EVENT_FIELDS, SNAPSHOT_LOG, replay_order_of
from mpiddl.train import Run, run, simulate
from tests.fault_cases import LATE, TOGETHER, UNEVEN, Poisoned, line_of, shards

size, rank = MPI.COMM_WORLD.size, MPI.COMM_WORLD.rank
CELLS = [*LATE, *TOGETHER]

def started():
    open(os.environ["STARTED"], "w").close()

def job(cell, rounds=6, problem=None, rule="sgd:0.1", **options):
    variant = line_of(cell, rule)
    workers = size - variant.architecture.servers
    problem = problem or mpiddl.problem("nc", workers, seed=1, d=6, layers=2, zeta2=0.5)
    return Run(variant, problem, rounds, **options)

def equal_on_all(value):
    everyone = MPI.COMM_WORLD.allgather(value)
    assert all(one == everyone[0] for one in everyone), everyone
"""


@pytest.fixture
def run_program(launch_program):
    """Return a function that runs `HEAD` and a program body, by default on four ranks."""
    return lambda body, ranks=4, **extra: launch_program(
        HEAD + textwrap.dedent(body), ranks, **extra
    )


# -------------------------------------------------------------------------------- one rank fails

FAILING = {  # (cell, what fails, the rank)
    "the coordinator of eager SGD": ("asp / allreduce:quorum=solo", "gradient", 0),
    "an asynchronous neighbour": ("asp / gossip:ring", "gradient", 3),
    "a passive peer": ("asp / pairwise:ring", "gradient", 1),
    "a backup worker": ("bsp / ps:backup=1", "gradient", 1),
    "a server": ("asp / dc_asgd:servers=1", "decode_push", 3),
    "an EASGD server": ("asp / easgd", "decode_push", 2),
}


@pytest.mark.parametrize("what", FAILING)
def test_an_exception_on_one_rank_ends_the_job_with_one_message(run_program, what):
    cell, method, culprit = FAILING[what]
    job = run_program(
        f"""
        from mpiddl.architecture.server_messages import Server
        this = job({cell!r}, rounds=10**6, eval_every=10**6)
        kind = type(this.problem) if {method!r} == "gradient" else Server
        usual, calls = getattr(kind, {method!r}), []

        def faulty(*given):
            calls.append(1)
            if rank == {culprit} and len(calls) == 20:
                started()
                raise ValueError("faulty")
            return usual(*given)

        setattr(kind, {method!r}, faulty)
        run(this)
        """
    )
    assert job.code == 1, job.all
    assert job.err.count("ValueError: faulty") == 1, job.all
    assert job.err.count(f"failed on rank {culprit} of 4") == 1, job.all


@pytest.mark.parametrize("cell", ["asp / pairwise:ring", "asp / allreduce:quorum=majority"])
def test_a_killed_rank_ends_the_job(run_program, cell):
    job = run_program(
        f"""
        def compute(worker, step):
            if (worker, step) == (1, 20):
                started()
                os.kill(os.getpid(), signal.SIGKILL)
            return 0.0

        run(job({cell!r}, rounds=10**6, eval_every=10**6, compute_seconds=compute))
        """
    )
    assert job.code not in (0, 2), job.all


@pytest.mark.parametrize("cell", ["asp / pairwise:ring", "asp / allreduce:quorum=solo"])
def test_ctrl_c_ends_all_ranks(tmp_path, cell):
    endless = f"run(job({cell!r}, rounds=10**6, eval_every=10**6))"
    job = interrupt(3, HEAD, endless, tmp_path)
    assert job.code != 0, job.all


def test_nan_is_reported_on_all_ranks_in_every_cell(run_program):
    job = run_program(
        """
        comm = mpiddl.MPICommunicator()  # reused, to detect state left by the previous run
        for at, cell in enumerate(CELLS):
            variant, rounds = line_of(cell), 6
            worker = at % (size - variant.architecture.servers)
            step = variant.sync.start(rounds) - 1 if at % 3 == 0 else at % 3
            problem = mpiddl.problem("iso", size - variant.architecture.servers, 1, d=6, layers=2)
            bad = Poisoned(problem, worker, step, np.nan)
            this, found = job(cell, rounds, bad, eval_every=1), None
            try:
                run(this, comm)
            except Diverged as error:
                found = error.result.diverged
            equal_on_all(found)
            clock = next(c for c in range(rounds) if variant.sync.start(c + 1) > step)
            late = "backup" in cell and not MPI.COMM_WORLD.allreduce(bad.met)
            assert found == (worker, clock) or late and found is None, (cell, found, worker, clock)
        if rank == 0:
            print("all", len(CELLS))
        """
    )
    assert job.code == 0, job.all
    assert job.out.startswith("all"), job.all


# ------------------------------------------------------------------------------- one rank differs


def test_mismatched_or_invalid_runs_are_rejected_before_any_message(run_program):
    job = run_program(
        """
        def asp(**options):
            return job("asp / gossip:ring", **options)

        once = replay_order_of(simulate(asp())[0].events)
        other = replay_order_of(simulate(asp(rounds=5))[0].events)
        lost = {at: order for at, order in once.items() if at != (0, 1)}
        changed = {**once, (0, 2): [*once[0, 2][:-1], once[0, 2][-1] - 3]}
        different = "asp / pairwise:ring" if rank == 2 else "asp / gossip:ring"
        two = mpiddl.problem("nc", size, seed=2 + (rank == 1), d=6, layers=2, zeta2=0.5)
        wrong = {
            "other texts": lambda: job(different),
            "other graphs": lambda: job(f"bsp / d2:random_regular:2;seed={rank // 3}"),
            "other seeds": lambda: asp(problem=two),
            "other clocks": lambda: asp(rounds=6 + (rank == 3)),
            "other ends": lambda: asp(rounds_per_worker=(6, 6, 6, 6 - rank % 2)),
            "an order here only": lambda: asp(replay_order=once if rank else None),
            "an order of another run": lambda: asp(replay_order=other),
            "an order with a gap": lambda: asp(replay_order=lost),
            "an order that goes back": lambda: asp(replay_order=changed),
            "an order of another cell": lambda: job("asp / pairwise:ring", replay_order=once),
            "an order of nothing": lambda: job("bsp / d2:ring", replay_order=once),
            "more backups than workers": lambda: job("bsp / ps:servers=1,backup=3"),
            "more than all": lambda: job("asp / allreduce:quorum=5"),
            "ends of others": lambda: asp(rounds_per_worker=(6, 6)),
            "ends where all wait": lambda: job("bsp / dynamic:1", rounds_per_worker=(6, 6, 6, 2)),
            "no worker": lambda: Run(
                line_of("asp / dc_asgd:servers=4"), mpiddl.problem("iso", 1, 0), 6
            ),
            "a graph that goes one way": lambda: job("asp / pairwise:exponential"),
        }
        comm = mpiddl.MPICommunicator()
        for what, make in wrong.items():
            message = None
            try:
                run(make(), comm)
            except ConfigurationError as error:
                message = str(error)
            assert message is not None, what
            if "other" not in what:
                equal_on_all(message)
            assert comm.traffic.sent.messages == 0, what
            if rank == 0:
                print(what, "|", message)
        run(asp(replay_order=once), comm)  # and it still works
        """
    )
    assert job.code == 0, job.all
    lines = job.out.splitlines()
    assert len(lines) == 17, job.all
    assert all(len(line.partition("|")[2]) > 20 for line in lines), job.all


def test_an_invalid_variant_on_one_rank_ends_the_job(run_program):
    job = run_program(
        """
        started()
        with mpiddl.guard():
            run(job("asp / allreduce:quorum=solo" if rank != 2 else "asp / allreduce:quorum=sole"))
        """
    )
    assert job.code == 2, job.all
    assert job.err.count("mpiddl: error") == 1, job.all
    assert "use allreduce:quorum=majority" in job.err, job.all


BAD_GRAPH = """
from dataclasses import replace
from mpiddl.event_log import replay_order_of
folder = {folder!r} + f"/of-{{rank}}"
os.mkdir(folder)
os.chdir(folder)
open("graph.txt", "w").write("0 1\\n1 2\\n2 3\\n" + "3 0\\n" * (rank != 2))
started()
with mpiddl.guard():
    result = run(job({cell!r}))
    if rank == 0:
        order = None if result.events is None else replay_order_of(result.events)
        print((simulate(replace(job({cell!r}), replay_order=order))[0].x == result.x).all())
"""


@pytest.mark.parametrize("cell", ["bsp / d2:./graph.txt", "asp / pairwise:./graph.txt"])
def test_all_ranks_use_the_graph_of_rank_0(run_program, tmp_path, cell):
    job = run_program(BAD_GRAPH.format(folder=str(tmp_path), cell=cell))
    assert (job.code, job.out.strip()) == (0, "True"), job.all


# ------------------------------------------------------------------------------------ what works


def test_every_cell_matches_the_simulator_with_uneven_shards(run_program):
    """Results are bitwise identical; timing-dependent runs are replayed."""
    job = run_program(
        """
        comm = mpiddl.MPICommunicator()  # reused, to detect state left by the previous run
        for at, cell in enumerate(CELLS):
            workers = size - line_of(cell).architecture.servers
            rows = max(2, list(UNEVEN.values())[at % len(UNEVEN)](workers))
            this, order = job(cell, problem=shards(workers, rows)), None
            result = run(this, comm)
            if this.variant.timing_dependent and rank == 0:
                order = replay_order_of(result.events)
            this = replace(this, replay_order=MPI.COMM_WORLD.bcast(order))
            assert np.array_equal(simulate(this)[rank].x, result.x), cell
            if this.variant.timing_dependent and rank == 0:
                rows = result.events[result.events[:, 0] != SNAPSHOT_LOG]
                missing = rows[:, EVENT_FIELDS.index("staleness")]
                assert missing.max() <= this.variant.sync.staleness, cell
                if "backup" not in cell:
                    pushers = rows[:, EVENT_FIELDS.index("worker")].tolist()
                    assert {*pushers} == set(range(workers)), cell
        if rank == 0:
            print("all", len(CELLS))
        """
    )
    assert job.code == 0, job.all
    assert job.out.startswith("all"), job.all


SERVER_OPTIONS = re.compile("servers=.,?|backup=1")
ON_ONE = [SERVER_OPTIONS.sub("", cell).removesuffix(":") for cell in [*LATE, *TOGETHER]]


def test_one_rank_gives_the_same_result_with_and_without_mpirun(run_program, tmp_path):
    """The result matches the simulator's, and no message is sent."""
    body = f"""
for cell in {ON_ONE!r}:
    result = run(job(cell))
    print(sha256(result.x.tobytes()).hexdigest(), result.curve["messages"][-1])
"""
    launched = run_program(body, 1)
    file = tmp_path / "alone.py"
    file.write_text(HEAD + body)
    options = {"env": environment(), "cwd": ROOT, "text": True, "capture_output": True}
    alone = subprocess.run([sys.executable, str(file)], timeout=60, **options)
    assert launched.code == alone.returncode == 0, launched.all + alone.stderr
    assert launched.out == alone.stdout
    task = problem("nc", 1, seed=1, d=6, layers=2, zeta2=0.5)
    for cell, line in zip(ON_ONE, launched.out.splitlines(), strict=True):
        again = simulate(Run(line_of(cell), task, 6))[0]
        assert line == f"{sha256(again.x.tobytes()).hexdigest()} 0.0", cell


def test_a_paused_rank_increases_staleness(run_program):
    """One rank sleeps in its gradient; the others advance up to the staleness bound."""
    job = run_program(
        """
        class Sleepy:
            def __init__(self, problem):
                self.problem = problem

            def __getattr__(self, name):
                return getattr(self.problem, name)

            def gradient(self, x, batch, out):
                if rank == 1 and self.steps == 3:
                    time.sleep(pause)
                self.steps += 1
                return self.problem.gradient(x, batch, out)

            steps = 0

        for cell in (
            "asp / gossip:ring",
            "asp / pairwise:ring",
            "asp / easgd:servers=1",
            "asp / allreduce:quorum=solo",
            "ssp:2 / gossip:complete",
        ):
            this = job(cell, rounds=12, compute_seconds=0.002)
            began = time.monotonic()
            run(this)
            pause = 10 * min(MPI.COMM_WORLD.allgather(time.monotonic() - began))
            result = run(replace(this, problem=Sleepy(this.problem)))
            if rank == 0:
                rows = result.events[result.events[:, 0] != SNAPSHOT_LOG]
                late, delays = (rows[:, EVENT_FIELDS.index(k)] for k in ("staleness", "delay"))
                print(cell, "|", late.max(), delays.max())
        """
    )
    assert job.code == 0, job.all
    found = {}
    for line in job.out.splitlines():
        cell, numbers = line.split("|")
        late, _ = map(float, numbers.split())
        found[cell.strip()] = late
    assert len(found) == 5
    for cell in ("asp / gossip:ring", "asp / easgd:servers=1"):
        assert found[cell] >= 5, job.all
    assert found["ssp:2 / gossip:complete"] == 2, job.all


@pytest.mark.parametrize("level", ["single", "funneled"])
def test_low_thread_levels_are_supported(run_program, level):
    job = run_program(
        """
        for cell in CELLS[::2]:
            run(job(cell, rounds=3))
        if rank == 0:
            print("done", MPI.Query_thread())
        """,
        MPI4PY_RC_THREAD_LEVEL=level,
    )
    assert job.code == 0, job.all
    assert job.out.split()[0] == "done", job.all
    assert job.out.split()[1] == str(("single", "funneled").index(level)), job.all


def test_deterministic_variants_are_reproducible(run_program):
    """Every rank's model matches that of a simulation in another process."""
    job = run_program(
        """
        for cell in CELLS:
            this = job(cell, rounds=8)
            if not this.variant.timing_dependent:
                everyone = MPI.COMM_WORLD.gather(sha256(run(this).x.tobytes()).hexdigest())
                if rank == 0:
                    print(cell, "|", *everyone)
        """
    )
    assert job.code == 0, job.all
    lines = job.out.splitlines()
    assert len(lines) > 12
    for line in lines:
        cell, sums = line.split(" | ")
        variant = line_of(cell)
        task = problem("nc", 4 - variant.architecture.servers, seed=1, d=6, layers=2, zeta2=0.5)
        again = simulate(Run(variant, task, 8))
        assert sums.split() == [sha256(one.x.tobytes()).hexdigest() for one in again]
        if "allreduce" in cell:
            assert len(set(sums.split())) == 1, line
