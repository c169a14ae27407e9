"""The rows of --full are tuned, and get every check of the default run."""

import json

import pytest

from bench.harness.variants import FULL_STEPS, STEP_SIZE_GRIDS
from tests.launcher import launch, mpirun

pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="needs mpirun")]
ROWS = (
    *("--quick", "--problem", "breast_cancer", "--claims", "none", "--variant", "bsp"),
    *("--variant", "bsp / allreduce / ef+scaled", "--variant", "bsp / allreduce / ef+scaled:0.5"),
)
DEFAULT = ("--sharding", "replicated", "--steps", str(FULL_STEPS.quick), "--grid", "0.3,1,3")
# It equals its own reference, but with a factor of 0.5 it breaks the bound that it declares.
COMPRESSOR = """
from dataclasses import dataclass
from mpiddl.compression import BaseCompressor, Contractive, compressors
from mpiddl.compression.wire import WireFormat

@compressors.register("scaled")
@dataclass(frozen=True)
class Scaled(BaseCompressor):
    factor: float = 1.0

    def wire_format(self, b, dtype):
        return WireFormat(values=("float32", b))

    def error_bound(self, b):
        return Contractive(0.99)

    def encode(self, v, payload, key):
        payload.view("float32")[...] = self.factor * v
        return 4 * v.size

    def decode(self, payload, out, key):
        out[...] = payload.view("float32")

    def reference(self, v, key):
        return (self.factor * v).astype("float32")
"""


def bench(folder, *options):
    plugin = folder.with_suffix(".py")
    plugin.write_text(COMPRESSOR)
    arguments = "--plugin", str(plugin), *ROWS, *options, "--out", str(folder)
    return launch(2, ["-m", "mpiddl.bench", *arguments], 120), folder


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """The job and folder of --full, and those of the default run in the same setting."""
    root = tmp_path_factory.mktemp("runs")
    return bench(root / "full", "--full"), bench(root / "default", *DEFAULT)


def load(folder, name):
    return json.loads((folder / f"{name}.json").read_text("utf-8"))


def failed(row):
    return {name for name, check in row["checks"].items() if check["status"] == "failed"}


def test_the_rows_equal_those_of_the_default_run_in_the_same_setting(runs):
    rows, default_rows = (load(folder, "table") for _, folder in runs)
    assert rows[0]["checks"]["prediction"]["status"] == "passed"
    for row, default_row in zip(rows, default_rows, strict=True):
        for key in ("checks", "step_size", "gap", "predicted_gap", "bytes_to_target", "verdict"):
            assert row[key] == default_row[key]


def test_the_grid_of_the_problem_is_recorded(runs):
    (_, folder), _ = runs
    setting = load(folder, "machine")["run"]["problems"]["breast_cancer"]
    assert setting["grid"] == [*STEP_SIZE_GRIDS["breast_cancer"][:-1]]


def test_a_bug_that_the_reference_shares_fails_its_row_and_the_run(runs):
    for job, folder in runs:
        bsp, correct, faulty = load(folder, "table")
        assert job.code == 1, job.all
        assert not failed(bsp) | failed(correct)
        assert "compressor" in failed(faulty)
        assert "reference" not in failed(faulty)


def test_the_report_says_that_the_rows_are_tuned(runs):
    for _, folder in runs:
        assert "step sizes tuned among 0.3, 1, 3" in (folder / "report.html").read_text("utf-8")


# Only the claim's runs end with another model in the simulator than under MPI.
DIFFERING_CLAIM = """
import dataclasses, sys
from mpiddl.bench import main
from bench.harness import runner

def simulate_job(job, simulate_job=runner.simulate_job):
    execution = simulate_job(job)
    if job.key[0] != "linear_speedup":
        return execution
    return dataclasses.replace(execution, digests=("other",) * job.ranks)
runner.simulate_job = simulate_job
sys.exit(main(sys.argv[1:]))
"""


def test_a_claims_run_that_differs_from_its_simulation_fails_the_run(tmp_path):
    few = "--quick", "--problem", "iso", "--variant", "bsp", "--claims", "linear_speedup"
    job = launch(2, ["-c", DIFFERING_CLAIM, "--full", *few, "--out", str(tmp_path)])
    verdicts = {verdict["name"]: verdict["outcome"] for verdict in load(tmp_path, "verdicts")}
    assert job.code == 1, job.all
    assert verdicts == {"linear_speedup": "HOLDS", "bitwise_identical": "FAILS"}
