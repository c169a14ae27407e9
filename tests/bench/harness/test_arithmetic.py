"""Comparisons between processes that round differently."""

import platform
import sys
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.commands.replay import differences
from bench.harness.arithmetic import describe_mismatch, fingerprint
from bench.harness.jobs import Job, Outcome
from bench.harness.recordings import Recording
from bench.harness.runner import simulate_job
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl_extras.experiments.bitwise_identical import BitwiseIdentical
from tests.launcher import launch


@pytest.mark.parametrize(
    ("other_cpu", "column", "error", "verdict"),
    [
        (True, "loss", 0, "HOLDS"),
        (True, "loss", 1e-14, "UNDECIDED"),
        (False, "loss", 1e-14, "FAILS"),
        (True, "loss", 1e-4, "UNDECIDED"),
        (True, "bytes", 1e-14, "FAILS"),
    ],
)
def test_only_rounding_errors_between_different_cpus_are_allowed(other_cpu, column, error, verdict):
    variant = mpiddl.Variant.parse("bsp / allreduce / identity / whole / sgd:0.1")
    job = Job(0, mpiddl.Run(variant, mpiddl.problem("breast_cancer", 2), 2))
    made, cpus = simulate_job(job), frozenset(["other" if other_cpu else fingerprint()])
    rows = np.array(made.curve.rows)
    rows[-1, COLUMNS.index(column)] *= 1 + error
    under_mpi = replace(made, curve=Curve(tuple(map(tuple, rows))), rounding_ids=cpus)
    found = BitwiseIdentical().judge({0: Outcome.of(job, made, under_mpi, None)}, None)
    assert found.decision.value == verdict
    assert ("one node type" in found.reason) == (other_cpu and error > 0)
    assert ("1 by more than" in found.reason) == (error > 1e-6)
    recorded = Recording("", job.run, None, under_mpi.curve.as_dict(), None, cpus)
    assert bool(differences(recorded, made.curve)) == (verdict == "FAILS" or error > 1e-6)


def test_ranks_that_round_differently_are_named():
    assert not describe_mismatch("aaa")
    assert describe_mismatch("abac").startswith("ranks 1, 3 round differently")


@pytest.mark.slow
@pytest.mark.skipif(platform.machine() != "x86_64", reason="selects OpenBLAS's SSE3 kernels")
def test_the_bench_passes_with_other_blas_kernels_on_one_rank(tmp_path):
    bench = "-m mpiddl.bench --quick --claims bitwise_identical --variant asp".split()
    bench += ["--variant", "power-sgd", "--problem", "digits_mlp", "--steps", "128"]
    bench += ["--out", str(tmp_path)]
    other = [":", "-np", "1", "env", "OPENBLAS_CORETYPE=Prescott", sys.executable]
    job = launch(3, [*bench, *other, *bench])
    assert job.code == 0, job.all
    assert "rank 3 rounds differently" in job.out
    assert "1 claim: 0 hold, 0 fail, 1 undecided" in job.out
    replay = launch(1, ["-m", "mpiddl.bench", "replay", str(tmp_path)])
    assert replay.code == 0, replay.all
