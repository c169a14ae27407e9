"""`peers --only peaks`: the peak memory of the twelve variants and five compressors, and DDP's.

Each peak is that of the worst rank, in model sizes, with the script's own weights and gradient. It
is taken over the first steps, and over the whole life of a job of peaks_script.py. The rungs of
`auto` are judged against the memory that its guard and `advise` expect of them.
"""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from os import environ
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.cluster.launch import OPENMPI_ENVIRONMENT, find_mpirun
from bench.commands.peers import peaks_script
from bench.commands.peers.experiments import ONE_THREAD
from bench.commands.peers.memory import LARGE_BLOCK_BYTES
from bench.commands.peers.peaks_script import (
    GLOO,
    LAUNCH,
    LAYERS,
    MODEL_BYTES,
    RESULT_FILE,
    TRAINER,
    WIDTH,
    Peaks,
)
from bench.commands.peers.text import LAUNCHER_VARIABLE
from bench.commands.speed.measure import Measurement, summarize
from mpiddl.errors import PeerFailed
from mpiddl.recipes.ladder import COMPRESSED, DENSE, RUNGS, Conditions

PEAKS = "peaks"
PEAK_RANKS = 4
SYNCHRONIZATIONS = "bsp", "local:4", "ssp:2", "asp"
COMPRESSORS = "fp16", "int8", "ef+sign", "ef+topk:0.01", "ef+powersgd:4"
VARIANTS = (
    *(f"{sync} / allreduce" for sync in SYNCHRONIZATIONS[:-1]),
    "asp / allreduce:quorum=solo",
    *(f"{sync} / ps" for sync in SYNCHRONIZATIONS),
    *(f"{sync} / gossip:ring" for sync in SYNCHRONIZATIONS),
    *(f"bsp / allreduce / {compressor}" for compressor in COMPRESSORS),
)
# The script changes the variant. One that sends updates makes `launch` install all its patches.
LAUNCHER = "-m", "mpiddl", "launch", "--variant", "local:4"
ENVIRONMENT = {
    **ONE_THREAD,
    **OPENMPI_ENVIRONMENT,
    "MALLOC_MMAP_THRESHOLD_": str(LARGE_BLOCK_BYTES),  # no gaps in the heap
    "MALLOC_PERTURB_": "1",  # fills every block, so that unused pages count, as on a GPU
    "NUMPY_MADVISE_HUGEPAGE": "0",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",  # for Open MPI
    "OMPI_MCA_rmaps_base_oversubscribe": "1",  # for its version 4
}


def run_job(interface: str, variants: Sequence[str]) -> dict[str, Peaks]:
    """Return the peaks of `variants` under one of the script's interfaces."""
    launcher = LAUNCHER if interface == LAUNCH else ()
    own = {name: value for name, value in environ.items() if not LAUNCHER_VARIABLE.match(name)}
    with TemporaryDirectory() as folder:
        python = [find_mpirun(), "-np", str(PEAK_RANKS), sys.executable]
        job = subprocess.run(
            [*python, *launcher, "-m", peaks_script.__name__, interface, folder, *variants],
            env=own | ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if job.returncode:
            raise PeerFailed(f"a job that measures memory has failed:\n{job.stderr}")
        rows = json.loads(Path(folder, RESULT_FILE).read_text("utf-8"))
    return {variant: Peaks(*row) for variant, row in zip(variants, rows, strict=True)}


def judge_rung(name: str, peaks: Peaks, dense: Peaks) -> Measurement:
    """Compare a rung's whole life with what `auto` expects, which has seen only dense steps."""
    conditions = Conditions(
        workers=PEAK_RANKS,
        nbytes=MODEL_BYTES,
        optimizer="",
        compute=0.0,
        latency=0.0,
        bandwidth=0.0,
        copy_time=0.0,
        shapes=((WIDTH, WIDTH),) * LAYERS,
    )
    expected = round(RUNGS[name].extra_bytes(conditions) / MODEL_BYTES, 2)
    return summarize(
        f"{name}, beyond dense", "models", [peaks.whole_life - dense.in_steps], expected
    )


def _rows(label: str, peaks: Peaks) -> Iterator[Measurement]:
    yield summarize(f"{label}, steps", "models", [peaks.in_steps])
    yield summarize(f"{label}, life", "models", [peaks.whole_life])


def measure_peaks() -> Iterator[Measurement]:
    """Yield the peaks of DDP, of each variant under both interfaces, and of the rungs."""
    yield from _rows("DDP", run_job(GLOO, [DENSE])[DENSE])
    with_trainer = run_job(TRAINER, VARIANTS)
    launched = run_job(LAUNCH, [*VARIANTS, DENSE, *COMPRESSED])
    for variant in VARIANTS:
        yield from _rows(f"{variant}: Trainer", with_trainer[variant])
        yield from _rows(f"{variant}: launch", launched[variant])
    for name in COMPRESSED:
        yield judge_rung(name, launched[name], launched[DENSE])
