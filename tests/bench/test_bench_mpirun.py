"""The bench command line under MPI: exit codes, output from one rank, and the files of --full."""

import json
from pathlib import Path

import pytest

import mpiddl
from bench.inputs.memory import CHECKER_BYTES, MARGIN, RANK_BYTES
from tests.launcher import launch, launch_commands, mpirun
from tests.sampling import sweep

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]
BENCH = ("-m", "mpiddl.bench")
SMALL = (
    *("--variant", "bsp", "--variant", "ef-sign", "--variant", "asp", "--steps", "8"),
    *("--seeds", "4", "--compute", "1e-5", "--quick", "--full"),
    *sweep(quick=("--problem", "breast_cancer"), full=()),
    *("--claims", "bytes_on_the_wire,bitwise_identical,linear_speedup,overlap"),
)
FREE = "ssp:1 / allreduce / ef+topk:free / whole"
TUNED = ("--full", "--claims", "none")  # planning the claims takes seconds on every rank
MOST_MB = 100  # peak memory of a rank that checks no rows
MOST_CHECKER_MB = MARGIN * (RANK_BYTES + CHECKER_BYTES) / 1e6
# The bench as on two cores, where two ranks check rows. Each rank saves its peak, and its role.
MEASURED_BENCH = """
import json, pathlib, sys
from mpi4py import MPI
import mpiddl.comm.mpi
from mpiddl.bench import main
from bench.curves.command import _TrainedRow
from bench.harness.header import peak_memory_mb
from bench.harness.pool import RankPool

mpiddl.comm.mpi.ranks_per_core = lambda machine: machine.size / 2
checked = []
def attempt(self, item, attempt=RankPool._attempt):
    checked.append(isinstance(item, _TrainedRow))
    return attempt(self, item)
RankPool._attempt = attempt

code = main(sys.argv[1:])
peak = {"rank": MPI.COMM_WORLD.rank, "checks_rows": any(checked), "mb": peak_memory_mb()}
pathlib.Path(sys.argv[-1], f"peak-{peak['rank']}.json").write_text(json.dumps(peak))
sys.exit(code)
"""


USAGE = [
    (["--help"], 0, "usage:"),
    (["run", "--help"], 0, "usage:"),
    (["--version"], 0, f"mpiddl {mpiddl.__version__}"),
    (["--nosuch"], 2, "--nosuch"),
    (["--variant", "nosuch"], 2, "nosuch"),
    (["--variant", "bsp / gossip:ring / mc+sign / whole / sgd:1"], 2, "keeps a residual"),
    (["--full", "--variant", "bsp / gossip:ring / mc+sign / whole / sgd:1"], 2, "keeps a residual"),
    (["--variant", "bsp / ps:servers=3 / identity / whole"], 2, "3 servers leave no rank"),
    ([*TUNED, "--variant", "bsp / ps:servers=3 / identity / whole"], 2, "3 servers leave no rank"),
    (["--network", "/nosuch/net.toml"], 2, "/nosuch/net.toml"),
    (["--variant", FREE, "--compute", "0"], 2, "no density satisfies"),
    ([*TUNED, "--variant", FREE, "--compute", "0"], 2, "no density satisfies"),
    (["report", "/nosuch"], 2, "/nosuch"),
    (["--out", "/proc/nosuch"], 2, "/proc/nosuch"),
    (["verify", "--theory", "/nosuch.json"], 2, "/nosuch.json"),
    (["list"], 0, "gossip-consensus"),
    (["advise", "--model", "nosuch"], 2, "unknown model 'nosuch'"),
    (["advise", "--stragglers", "slow:factor=0"], 2, "slow"),
    (["advise", "--model", "vgg16", "--nodes", "4", "--verbose"], 0, "hardware upgrade"),
    (["advise", "--model", "7B"], 2, "--compute 250ms"),
    (["advise", "--model", "7B", "--compute", "2s", "--network", "10Gb/s"], 0, "train.py"),
]


@pytest.mark.parametrize(("argv", "code", "expected"), USAGE)
def test_only_rank_0_prints_and_all_ranks_share_the_exit_code(argv, code, expected):
    check_usage(launch(3, [*BENCH, *argv], 60), code, expected)


def test_all_command_lines_in_one_job():
    jobs = launch_commands(3, [argv for argv, _, _ in USAGE])
    for job, (_, code, expected) in zip(jobs, USAGE, strict=True):
        check_usage(job, code, expected)


def check_usage(job, code, expected):
    assert job.code == code, job.all
    assert (job.out + job.err).count("usage:") <= 1, job.all
    assert expected in job.out + job.err, job.all
    assert "Traceback" not in job.err, job.all


def test_the_cells_command_prints_every_winner_that_it_writes(tmp_path):
    small = ("--workers", "4", "--steps", "4", "--grid", "0.3", "--seeds", "1")
    job = launch(1, [*BENCH, "cells", *small, "--out", str(tmp_path)])
    assert job.code == 0, job.all
    best = [one["algorithm"] for one in load(tmp_path, "cells") if one["best_of_cell"]]
    assert len(best) == 12
    assert all(name in job.out for name in best), job.all


def write_small(folder: Path) -> Path:
    job = launch(4, ["-c", MEASURED_BENCH, *SMALL, "--out", str(folder)], 180)
    assert job.code == 0, job.all
    assert str(folder) in job.out.splitlines()[-1], job.all
    assert "\x1b" not in job.out, job.all
    return folder


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    return write_small(tmp_path_factory.mktemp("first"))


def load(folder: Path, name: str):
    return json.loads((folder / f"{name}.json").read_text("utf-8"))


def test_curve_bytes_match_the_prediction(folder):
    curves = load(folder, "curves")
    assert {curve["n"] + curve["servers"] for curve in curves} == {4}
    for curve in curves:
        assert curve["bytes"][-1] == curve["bytes_predicted"][-1]
    real = [curve for curve in curves if curve["backend"] == "mpi"]
    assert len(real) == sweep(quick=1, full=2) * 3  # problems, variants
    for curve in real:
        twins = [other for other in curves if other["variant"] == curve["variant"]]
        twins = [o for o in twins if o["seed"] == 0 and o["problem"] == curve["problem"]]
        assert len(twins) == 2
        assert not curve["name"].startswith("bsp") or twins[0]["loss"] == twins[1]["loss"]


def test_claims_hold_and_the_machine_is_recorded(folder):
    verdicts = load(folder, "verdicts")
    assert {verdict["outcome"] for verdict in verdicts} == {"HOLDS"}
    machine = load(folder, "machine")
    assert machine["ranks"] == 4
    assert machine["peak_mb"]["others"] < MOST_CHECKER_MB
    assert all(row["identical"] for row in load(folder, "table"))


def test_only_ranks_that_check_rows_need_much_memory(folder):
    peaks = [load(folder, f"peak-{rank}") for rank in (1, 2, 3)]
    assert {peak["checks_rows"] for peak in peaks} == {False, True}
    for peak in peaks:
        assert peak["checks_rows"] or peak["mb"] < MOST_MB, peaks


def test_a_seed_gives_the_same_curves_except_for_wall_time(folder, tmp_path):
    first, second = load(folder, "curves"), load(write_small(tmp_path), "curves")
    for curves in (first, second):
        curves[:] = [c for c in curves if c["backend"] == "simulator" or c["name"] != "asp"]
        for curve in curves:
            if curve["backend"] == "mpi":
                curve.pop("seconds")
    assert first == second


NET = "alpha = 1e-3\nbeta = 1e-9\n"


def test_rank_0_reads_the_network_file(tmp_path):
    """All ranks use rank 0's copy of the file."""
    path = tmp_path / "net.toml"
    path.write_text(NET)
    few = ("--problem", "iso", "--variant", "bsp", "--steps", "4", "--claims", "none")
    job = launch(2, [*BENCH, "--full", *few, "--network", str(path), "--out", str(tmp_path)], 100)
    assert job.code == 0, job.all
    network = load(tmp_path, "machine")["run"]["network"]
    assert (network["name"], network["alpha"]) == ("net", 1e-3)
    path.write_text("alpha = 1")
    job = launch(2, [*BENCH, "--full", *few, "--network", str(path)], 100)
    assert job.code == 2, job.all
    assert job.err.count("and beta = SECONDS_PER_BYTE") == 1, job.all


@pytest.mark.parametrize("ranks", [1, 5])
def test_any_rank_count_works_and_omitted_variants_are_reported(ranks, tmp_path):
    few = (
        "--quick",
        "--problem",
        "breast_cancer",
        "--steps",
        "4",
        "--claims",
        "bitwise_identical",
    )
    job = launch(ranks, [*BENCH, "--full", *few, "--out", str(tmp_path)], 180)
    assert job.code == 0, job.all
    assert ("2 servers leave no rank" in job.out) is (ranks == 1), job.all
