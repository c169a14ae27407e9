"""The bench with ``--device cuda``."""

import json
import re

from bench.harness.variants import DEFAULT_PROBLEMS
from tests.launcher import launch

# Only the rows use the device. The other tables run on the CPU, where tests/bench checks them.
BENCH = """
import atexit, runpy, sys
from unittest.mock import patch
from tests.cupy import emulator, mock_runtime
report = lambda: f"GPU {mock_runtime._gpu()} ran {mock_runtime.counts['launch']} kernels\\n"
atexit.register(lambda: sys.stderr.write(report()))
patch("bench.laws.command.measure_laws").start()
runpy.run_module("mpiddl.bench", run_name="__main__")
"""


def check_bench(ranks, folder, *options):
    arguments = ["-c", BENCH, "--device", "cuda", "--quick", "--out", str(folder), *options]
    job = launch(ranks, arguments, limit=900, extra={"MPIDDL_CUDA_AWARE": "0"})
    assert job.code == 0, job.all
    assert "HOLDS" in job.out
    assert "GPU messages are staged" in job.out
    assert json.loads((folder / "machine.json").read_text())["gpu_messages"] == "staged"
    assert not re.search("FAILS|UNDECIDED", job.out), job.out
    assert {*re.findall(r"GPU (\d) ran \d{4}", job.err)} == {"0", "1"}, job.err
    without_gpu = {"PYTHONPATH": "", "CUDA_VISIBLE_DEVICES": ""}
    replay = launch(1, ["-m", "mpiddl.bench", "replay", str(folder)], extra=without_gpu)
    assert replay.code == 0, replay.all


def test_quick_bench_holds(tmp_path):
    check_bench(4, tmp_path, *(f"--problem={name}" for name in DEFAULT_PROBLEMS))


def test_random_compressors_hold_and_replay_without_a_gpu(tmp_path):
    variants = "--variant", "ssp:1 / ps / qsgd:15 / whole", "--variant", "rand-k"
    check_bench(2, tmp_path, "--problem", "breast_cancer", *variants)
