"""Faults in one component on one rank: servers, asynchronous workers, graphs and MPI."""

import textwrap
from pathlib import Path

import pytest

from tests.launcher import Job, interrupt, launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]


HEAD = '''
import os, sys, time
import numpy as np
import mpiddl
from mpi4py import MPI
from mpiddl.architecture.server_messages import Server
from mpiddl.errors import ConfigurationError
from mpiddl.problems.base import BaseProblem

size, rank = MPI.COMM_WORLD.size, MPI.COMM_WORLD.rank

def started():
    open(os.environ["STARTED"], "w").close()

def train(line, rounds=200, name="breast_cancer", **options):
    variant = mpiddl.Variant.parse(line)
    problem = mpiddl.problem(name, size - variant.architecture.servers, 5)
    return mpiddl.run(mpiddl.Run(variant, problem, rounds, **options))

def print_error(refused):
    """Check that all ranks raise the same error, and print it on rank 0."""
    try:
        refused()
        message = None
    except ConfigurationError as error:
        message = str(error).replace("\\n", " ")
    everyone = MPI.COMM_WORLD.allgather(message)
    assert message is not None and len(set(everyone)) == 1, everyone
    if rank == 0:
        print(message)
'''


@pytest.fixture
def run_program(launch_program):
    """Return a function that runs `HEAD` and a program body, by default on four ranks."""
    return lambda body, ranks=4, **extra: launch_program(
        HEAD + textwrap.dedent(body), ranks, **extra
    )


PLACEMENTS = {
    "dedicated servers": "ps:servers=2",
    "colocated servers": "ps",
}
FAULTS = {
    "a server that receives": ("Server.decode_push", "rank == size - 1"),
    "a server that replies": ("Server.send_reply", "rank == size - 1"),
    "a worker that samples": ("type(mpiddl.problem('breast_cancer', 2)).batch", "rank == 1"),
}


@pytest.mark.sampled
@pytest.mark.parametrize("sync", ["asp", "ssp:2", "bsp"])
@pytest.mark.parametrize("servers", PLACEMENTS)
@pytest.mark.parametrize("who", FAULTS)
def test_an_exception_on_one_rank_ends_the_job_with_one_message(run_program, who, servers, sync):
    method, where = FAULTS[who]
    owner, _, name = method.rpartition(".")
    job = run_program(
        f"""
        kind, calls = {owner}, []
        usual = kind.{name}

        def faulty(self, *args, **options):
            calls.append(1)
            if {where} and len(calls) == 20:
                started()
                raise ValueError("faulty")
            return usual(self, *args, **options)

        kind.{name} = faulty
        train("{sync} / {PLACEMENTS[servers]} / identity / whole / sgd:0.1")
        """
    )
    assert job.code == 1, job.all
    assert job.err.count("ValueError: faulty") == 1, job.all
    rank = 1 if "worker" in who else 3
    assert job.err.count(f"failed on rank {rank} of 4") == 1, job.all


@pytest.mark.parametrize(
    "line", ["asp / ps:servers=1", "ssp:2 / ps", "bsp / gossip:ring", "bsp / allreduce"]
)
def test_ctrl_c_at_the_launcher_ends_all_ranks(tmp_path, line):
    endless = f"train('{line} / identity / whole / sgd:0.01', rounds=1000000, eval_every=100000)"
    job = interrupt(3, HEAD, endless, tmp_path)
    assert job.code != 0, job.all


BAD_GRAPHS = {
    "two components": ("0 1\n2 3\n", "connected"),
    "an edge with two weights": ("0 1 .2\n1 2 .2\n2 3 .2\n1 0 .3\n", "duplicates line 1"),
    "a rank that is not there": ("0 1\n1 2\n2 7\n", "7"),
    "rows that do not add up": ("0.5 0.5 0 0\n" * 4, "sums to"),
    "a word": ("0 1\n1 x\n", "x"),
}


def test_invalid_graphs_are_rejected_on_all_ranks(run_program, tmp_path):
    for number, (text, _) in enumerate(BAD_GRAPHS.values()):
        (tmp_path / f"graph-{number}.txt").write_text(text)
    refused = run_program(
        f"""
        for number in range({len(BAD_GRAPHS)}):
            path = {str(tmp_path)!r} + f"/graph-{{number}}.txt"
            print_error(lambda: train(f"bsp / gossip:{{path}} / identity / whole / sgd:0.1"))
        """
    )
    assert refused.code == 0, refused.all
    for line, (_, message) in zip(refused.out.splitlines(), BAD_GRAPHS.values(), strict=True):
        assert message in line.replace(str(tmp_path), ""), refused.all


RING = "0 1\n1 2\n2 3\n3 0\n"
ON_RANK_2 = {
    "another graph": "open(path, 'w').write('0 1\\n1 2\\n2 3\\n')",
    "no graph": "os.remove(path)",
    "a broken graph": "open(path, 'w').write('0 1\\nx y\\n')",
}


@pytest.mark.parametrize("what", ON_RANK_2)
def test_the_graph_file_of_another_rank_is_ignored(run_program, tmp_path, what):
    job = run_program(
        f"""
        folder = {str(tmp_path)!r} + f"/of-{{rank}}"
        os.mkdir(folder)
        os.chdir(folder)
        path = "./graph.txt"
        open(path, "w").write({RING!r})
        if rank == 2:
            {ON_RANK_2[what]}
        started()
        with mpiddl.guard():
            shared, ring = (train(f"bsp / gossip:{{one}} / sgd:0.1") for one in (path, "ring"))
            np.testing.assert_allclose(shared.x, ring.x, rtol=0, atol=1e-12)
        """
    )
    assert job.code == 0, job.all


@pytest.mark.parametrize("level", ["single", "funneled", "serialized"])
def test_low_thread_levels_are_supported(run_program, level):
    """Neither overlap nor parameter servers need threads."""
    job = run_program(
        """
        train("bsp / allreduce / identity / layerwise / sgd:0.1", rounds=20)
        train("asp / ps / ef+topk:0.1 / layerwise / sgd:0.1", rounds=20)
        if rank == 0:
            print("done", MPI.Query_thread())
        """,
        MPI4PY_RC_THREAD_LEVEL=level,
    )
    assert job.code == 0, job.all
    assert job.out.count("done") == 1, job.all
    assert job.out.split()[-1] != str(3), job.all  # MULTIPLE was not given


REPEATABLE = [
    "bsp / allreduce:ring / identity / layerwise / sgd:0.3",
    "bsp / allreduce / ef+topk:0.1 / fused:100B / sgd:0.3",
    "local:4 / allreduce / identity / whole / sgd:0.3",
    "bsp / gossip:exponential,gamma=1 / diff+qsgd:4 / layerwise / sgd:0.3",
    "bsp / ps:servers=1 / ef+sign / layerwise / sgd:0.3",
]


def test_deterministic_variants_are_reproducible_on_all_ranks(run_program):
    body = f"""
        from hashlib import sha256
        for line in {REPEATABLE!r}:
            sums = sha256(train(line, rounds=12).x.tobytes()).hexdigest()
            everyone = MPI.COMM_WORLD.gather(sums)
            if rank == 0:
                print(line, *everyone)
        """
    first, second = run_program(body), run_program(body)
    assert first.code == second.code == 0, first.all
    assert first.out == second.out
    assert len(first.out.splitlines()) == len(REPEATABLE)
    for line in first.out.splitlines()[:3]:
        assert len(set(line.split()[-4:])) == 1, "all-reduces leave equal models"


ARRAYS = {
    "another dtype": "np.ones(4, np.float32 if rank == 2 else np.float64)",
    "another size": "np.ones(4 + (rank == 2))",
    "nothing": "np.ones(0 if rank == 2 else 4)",
    "another type": "[1.0] * 4 if rank == 2 else np.ones(4)",
    "a mask": "np.ma.masked_array(np.ones(4), rank == 2) if rank == 2 else np.ones(4)",
}


def test_mismatched_arrays_are_rejected_on_all_ranks(run_program):
    makers = ", ".join(f"lambda: {text}" for text in ARRAYS.values())
    refused = run_program(
        f"""
        comm = mpiddl.MPICommunicator()
        for make in ({makers}):
            print_error(lambda: mpiddl.allreduce(make(), comm))
        """
    )
    assert refused.code == 0, refused.all
    lines = refused.out.splitlines()
    assert len(lines) == len(ARRAYS), refused.all
    assert all(line.startswith("ranks disagree") for line in lines), refused.all


ANY_NUMBER = [
    "bsp / allreduce / identity / layerwise",
    "bsp / allreduce / diff+topk:0.1 / whole",
    "local:4 / allreduce / ef+sign / whole",
    "bsp / ps / identity / whole",
    "asp / ps / ef+sign / whole",
    "ssp:1 / ps / identity / layerwise",
    "bsp / gossip:exponential,gamma=0.3 / diff+topk:0.1 / whole",
    *(
        f"bsp / allreduce:{name} / identity / whole"
        for name in ("ring", "torus", "tree", "double_tree", "recursive_doubling", "hierarchical")
    ),
    *(
        f"bsp / gossip:{graph} / identity / whole"
        for graph in ("ring", "complete", "torus", "star", "path", "exponential")
    ),
]
SERVERS = [f"{sync} / ps:servers=2 / identity / whole" for sync in ("bsp", "ssp:3", "asp")]
HYPERCUBE = "bsp / gossip:hypercube / identity / whole"


def bench(out: Path, ranks: int, *variants: str) -> Job:
    named = [arg for variant in variants for arg in ("--variant", variant)]
    small = ["--problem", "iso", "--steps", "4", "--grid", "0.1", "--claims", "none"]
    return launch(ranks, ["-m", "mpiddl.bench", "--full", *small, *named, "--out", str(out)], 120)


@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 6, 7])
def test_bench_runs_every_architecture_on_any_number_of_ranks(tmp_path, ranks):
    job = bench(tmp_path, ranks, *ANY_NUMBER, *SERVERS * (ranks > 2), *[HYPERCUBE] * (ranks < 3))
    assert job.code == 0, job.all
    assert "left out" not in job.out, job.all


@pytest.mark.parametrize(
    ("ranks", "variant", "message"),
    [
        (3, HYPERCUBE, "use 2 or 4 ranks"),
        (6, HYPERCUBE, "use 4 or 8 ranks"),
        (2, SERVERS[2], "no rank for a worker"),
        (5, "bsp / allreduce:hierarchical:2 / identity / whole", "run on 4 or 6 ranks"),
    ],
)
def test_an_unsupported_rank_count_gets_one_error_with_alternatives(
    tmp_path, ranks, variant, message
):
    job = bench(tmp_path, ranks, variant)
    assert job.code == 2, job.all
    assert job.err.count("mpiddl: error") == 1, job.all
    assert message in job.err, job.all
