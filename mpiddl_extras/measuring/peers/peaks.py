"""`peers --only peaks`: the peak memory of the twelve variants and five compressors, and DDP's.

Each peak is that of the worst rank, in model sizes, with the script's own weights and gradient. It
is taken over the first steps, and over the whole life of a job of peaks_script.py. The rungs of
`auto` are judged against the memory that its guard and `advise` expect of them.

Those jobs tune malloc so that freed memory does not count. A few more run with its defaults, as a
user's job does, and judge what `launch` keeps of a model that has left the host.

Buffers count even if they are never written, as they would on a GPU. Under `launch`, so does what
`torch.load` returns. Shared memory and temporary files do not. PyTorch's `meta` device stands in
for a GPU.

A job needs more than these peaks in the following cases. A rank then also holds:

- with all-gathered payloads, one payload of each worker; the 16-bit sum holds none;
- with an embedding with `sparse=True`, the rows that each worker has used;
- as a dedicated server, one shard for each worker; two under `dc_asgd` and asynchronous `easgd`,
  and more with a compressed downlink;
- under gossip, one model for each neighbour, or two under `ssp` and `asp`; if a neighbour is slow
  to receive, up to 2 s + 2 unsent models under `ssp:s`, and 8 under `asp`;
- with a compressor of differences, such as `diff+topk`, one model for each worker that sends to it;
- while it resumes on another number of ranks, up to three models more than in training;
- in `run` with a user's `Problem`, under SSP or ASP or with several buckets, one model, unless the
  variant has an inner optimizer.

The warm-up of `dgc` peaks at about 11 models on four ranks.
"""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from os import environ
from pathlib import Path
from tempfile import TemporaryDirectory

from mpiddl.errors import PeerFailed
from mpiddl.system.malloc import EXACT_MEMORY_ENVIRONMENT
from mpiddl_extras.ladder import COMPRESSED, DENSE, RUNGS, Conditions
from mpiddl_extras.measuring.cluster.launch import OPENMPI_ENVIRONMENT, find_mpirun
from mpiddl_extras.measuring.peers import peaks_script
from mpiddl_extras.measuring.peers.experiments import ONE_THREAD
from mpiddl_extras.measuring.peers.peaks_script import (
    GLOO,
    LAUNCH,
    LAYERS,
    MODEL_BYTES,
    RESULT_FILE,
    TRAINER,
    WIDTH,
    Peaks,
)
from mpiddl_extras.measuring.peers.text import LAUNCHER_VARIABLE
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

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
ADAMW_VARIANTS = DENSE, "bsp / gossip:ring", "diloco:period=4"
DEFAULT_MALLOC_VARIANTS = DENSE, "local:4 / allreduce"
MAX_KEPT_OF_MOVED_MODEL = 0.25  # model sizes, beyond what plain Python keeps
# The script changes the variant. One that sends updates makes `launch` install all its patches.
LAUNCHER = "-m", "mpiddl", "launch", "--variant", "local:4"
ENVIRONMENT = {
    **ONE_THREAD,
    **OPENMPI_ENVIRONMENT,
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",  # for Open MPI
    "OMPI_MCA_rmaps_base_oversubscribe": "1",  # for its version 4
}
EXACT_MEMORY = EXACT_MEMORY_ENVIRONMENT | {"NUMPY_MADVISE_HUGEPAGE": "0"}


def run_job(
    interface: str, variants: Sequence[str], optimizer: str = "SGD", tunes_malloc: bool = True
) -> dict[str, Peaks]:
    """Return the peaks of `variants` under one of the script's interfaces."""
    launcher = LAUNCHER if interface == LAUNCH else ()
    own = {name: value for name, value in environ.items() if not LAUNCHER_VARIABLE.match(name)}
    environment = own | ENVIRONMENT
    if tunes_malloc:
        environment |= EXACT_MEMORY
    with TemporaryDirectory() as folder:
        script = ["-m", peaks_script.__name__, interface, optimizer, folder, *variants]
        python = [find_mpirun(), "-np", str(PEAK_RANKS), sys.executable]
        job = subprocess.run(
            [*python, *launcher, *script],
            env=environment,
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


def _with_adamw() -> Iterator[Measurement]:
    yield from _rows("AdamW: DDP", run_job(GLOO, [DENSE], "AdamW")[DENSE])
    for variant, peaks in run_job(LAUNCH, ADAMW_VARIANTS, "AdamW").items():
        yield from _rows(f"AdamW: {variant}", peaks)


def _with_default_malloc() -> Iterator[Measurement]:
    """Give each variant a job of its own, since the heap remembers earlier ones."""
    plain = run_job(GLOO, [DENSE], tunes_malloc=False)[DENSE]
    yield from _rows("default malloc: DDP", plain)
    kept = []
    for variant in DEFAULT_MALLOC_VARIANTS:
        peaks = run_job(LAUNCH, [variant], tunes_malloc=False)[variant]
        yield from _rows(f"default malloc: {variant}", peaks)
        kept.append(peaks.after_move - plain.after_move)
    yield summarize("a moved model, beyond plain Python", "models", kept, MAX_KEPT_OF_MOVED_MODEL)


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
    yield from _with_adamw()
    yield from _with_default_malloc()
