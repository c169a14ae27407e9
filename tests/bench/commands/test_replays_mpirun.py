"""The commands `replay`, `trace` and `speed`."""

import json
import subprocess
import sys

import pytest

from mpiddl_extras.measuring.speed.collectives import ALGORITHMS, CASES, UNITS
from tests.launcher import ROOT, environment, launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]
BENCH = ("-m", "mpiddl.bench")

RECORD = """
import sys
from pathlib import Path
import mpiddl
from bench.output.files import write
from bench.perfmodel.cluster import NETWORKS
from bench.harness.recordings import to_json
from mpiddl.comm.mpi import MPICommunicator

VARIANTS = {
    "asp": "asp / ps / ef+topk:0.2 / layerwise / sgd:0.3",
    "ssp": "ssp:2 / ps:servers=1 / identity / whole / sgd:1",
}
with mpiddl.guard(), MPICommunicator() as comm:
    for name, line in VARIANTS.items():
        variant = mpiddl.Variant.parse(line)
        problem = mpiddl.problem("breast_cancer", comm.size - variant.architecture.servers, 3)
        job = mpiddl.Run(variant, problem, rounds=30, eval_every=5)
        result = mpiddl.run(job, comm)
        if comm.rank == 0:
            folder = Path(sys.argv[1]) / "replays"
            folder.mkdir(exist_ok=True)
            record = to_json(job, result.curve, result.events, NETWORKS["1gbe"], 1e-5)
            write(folder / f"{name}--{problem.name}.json", record)
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with two runs recorded under MPI."""
    made = tmp_path_factory.mktemp("recorded")
    job = launch(4, ["-c", RECORD, str(made)], 60)
    assert job.code == 0, job.all
    return made


def run_serial(*arguments):
    """Run bench as one process, without a launcher."""
    return subprocess.run(
        [sys.executable, *BENCH, *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        env=environment(),
        cwd=ROOT,
    )


def test_a_single_process_replay_is_bitwise_identical(folder, tmp_path):
    job = run_serial("replay", str(folder), "--trace", str(tmp_path / "t.json"))
    assert job.returncode == 0, job
    assert job.stdout.count("yes") == 2, job.stdout
    for name in ("asp", "ssp"):
        trace = json.loads((tmp_path / f"t-{name}--breast_cancer.json").read_text("utf-8"))
        assert trace["traceEvents"]


def test_bench_marks_and_records_timing_dependent_runs(tmp_path):
    options = ["--problem", "breast_cancer", "--steps", "6", "--grid", "1", "--claims", "none"]
    named = ["--variant", "asp", "--variant", "bsp", "--variant", "ssp-3", "--out", str(tmp_path)]
    job = launch(4, [*BENCH, "--full", *options, *named], 60)
    assert job.code == 0, job.all
    rows = json.loads((tmp_path / "table.json").read_text("utf-8"))
    assert [row["repeatable"] for row in rows] == [False, True, False]
    assert [row["staleness"] is None for row in rows] == [False, True, False]
    recorded = sorted(path.name for path in (tmp_path / "replays").iterdir())
    assert recorded == ["asp--breast_cancer.json", "ssp-3--breast_cancer.json"]
    again = run_serial("replay", str(tmp_path))
    assert again.returncode == 0, again
    assert again.stdout.count("yes") == 2, again.stdout


def test_only_rank_0_prints_a_replay(folder):
    job = launch(3, [*BENCH, "replay", str(folder), "--run", "ssp--breast_cancer"], 60)
    assert job.code == 0, job.all
    assert job.out.count("ssp--breast_cancer") == 1, job.all
    assert "asp--" not in job.out.replace("ssp--", ""), job.all


@pytest.fixture
def corrupted(folder, tmp_path):
    """Return a function that copies the folder and edits one recording."""

    def change(edit):
        (tmp_path / "replays").mkdir()
        for path in (folder / "replays").iterdir():
            content = json.loads(path.read_text("utf-8"))
            if path.name.startswith("asp"):
                edit(content)
            (tmp_path / "replays" / path.name).write_text(json.dumps(content))
        return tmp_path

    return change


def test_a_replay_mismatch_exits_with_code_1(corrupted):
    where = corrupted(lambda content: content["curve"]["loss"].__setitem__(3, 0.25))
    job = launch(2, [*BENCH, "replay", str(where)], 60)
    assert job.code == 1, job.all
    assert job.out.count("asp--breast_cancer differs: loss, row 3: recorded 0.25") == 1, job.all
    assert job.out.count("yes") == 1, job.all
    assert "Traceback" not in job.err, job.all


@pytest.mark.parametrize("ranks", [1, 3])
def test_a_missing_or_corrupt_recording_gets_one_error(corrupted, tmp_path, ranks):
    broken = corrupted(lambda content: content.pop("seed"))
    for where, expected in ((broken, "has no 'seed'"), (tmp_path / "nosuch", "no recorded run")):
        job = launch(ranks, [*BENCH, "replay", str(where)], 60)
        assert job.code == 2, job.all
        assert job.err.count(expected) == 1, job.all
        assert "Traceback" not in job.err, job.all


@pytest.mark.parametrize(
    ("argv", "code", "expected"),
    [
        (["replay"], 2, "DIR"),
        (["replay", ".", "--network", "nosuch"], 2, "nosuch"),
        (["trace", "bsp"], 2, "--json"),
        (["trace", "nosuch", "--json", "t.json"], 2, "nosuch"),
        (["trace", "bsp", "--problem", "nosuch", "--json", "t.json"], 2, "nosuch"),
        (["trace", "bsp", "--json", "/proc/nosuch/t.json"], 2, "/proc/nosuch"),
        (["trace", "bsp", "--network", "/nosuch.toml", "--json", "t.json"], 2, "/nosuch.toml"),
        (["speed"], 2, "mpirun -np 4"),
        (["replay", "--help"], 0, "usage:"),
        (["trace", "--help"], 0, "usage:"),
        (["speed", "--help"], 0, "usage:"),
    ],
)
def test_usage(argv, code, expected):
    job = run_serial(*argv)
    assert job.returncode == code, job
    assert expected in job.stdout + job.stderr, job
    assert "Traceback" not in job.stderr, job


def test_any_variant_can_be_traced(tmp_path):
    job = launch(2, [*BENCH, "trace", "bsp", "--json", str(tmp_path / "t.json")], 60)
    assert job.code == 0, job.all
    assert json.loads((tmp_path / "t.json").read_text("utf-8"))["traceEvents"]


# The command with few repetitions and a given limit for the simulator, the only one on two ranks.
SPEED = """
import sys
from dataclasses import replace
from mpiddl_extras.measuring.speed import auto, collectives, exchanges, rounds, simulator
auto.MAX_MEMORY, rounds.ROUNDS, rounds.REPETITIONS = 8 << 10, 3, 1
from mpiddl.bench import main

collectives.CASES = [replace(case, calls=1, repetitions=2) for case in collectives.CASES]
exchanges.ENTRIES, exchanges.LIMITS = 1001, {}  # the limits are those of a long model
exchanges.REPETITIONS = simulator.REPETITIONS = 2
simulator.RANKS, simulator.MIN_RATE = 8, float(sys.argv[1])
sys.exit(main(["speed", "--json", sys.argv[2]]))
"""


@pytest.mark.parametrize(("least", "code"), [("0", 0), ("1e30", 1)])
def test_speed_writes_its_measurements(tmp_path, least, code):
    file = tmp_path / "speed.json"
    job = launch(2, ["-c", SPEED, least, str(file)])
    assert job.code == job.out.count("FAILS") == code, job.all
    measures = json.loads(file.read_text("utf-8"))["measures"]
    rows = [(one["what"], one["unit"]) for one in measures]
    assert len(set(rows)) == len(rows)
    sums = {(f"{name}, {case}", unit) for name in ALGORITHMS for case in CASES for unit in UNITS}
    assert sums < set(rows)
    assert all(0 < one["low"] <= one["median"] <= one["high"] for one in measures)


EXCHANGES = """
from mpiddl.comm.mpi import MPICommunicator
from mpiddl_extras.measuring.speed import exchanges
exchanges.ENTRIES, exchanges.REPETITIONS = 1001, 1
with MPICommunicator() as comm:
    for row in exchanges.time_exchanges(comm):
        print(row.label)
"""


def test_speed_times_a_ring_whose_workers_end_at_different_models():
    job = launch(4, ["-c", EXCHANGES])
    assert job.code == 0, job.all
    assert "gossip:ring step" in job.out
