"""Simulated runs that save checkpoints, and ways to kill them or damage their files."""

import json

import numpy as np

from mpiddl.checkpoint.folder import MANIFEST
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.problems import problem
from mpiddl.train import Run, rank_program
from mpiddl.train.resume import Checkpoints
from mpiddl.variant import Variant


class Killed(Exception):
    pass


def checkpointed(job, folder, every=5, kill_at=None, shuffle=None):
    """Return the results and the rounds that this call trained."""
    rounds = set()

    def callback(progress):
        rounds.add(progress.clock)
        if progress.clock == kill_at:
            raise Killed

    def rank(comm, engine):
        return rank_program(job, comm, engine, callback, Checkpoints(job, folder, every))

    job.check(job.ranks)
    with np.errstate(all="ignore"):
        return Simulator(job.ranks, Network(1e-4, 1e-9), shuffle=shuffle).run(rank), rounds


def job_of(variant, clocks=9, **options):
    variant = Variant.parse(variant) if isinstance(variant, str) else variant
    return Run(variant, problem("nc", 4, seed=2, layers=2, zeta2=0.5), clocks, **options)


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def as_format(version, folder):
    """Give the checkpoint in `folder` the manifest of the format `version`."""
    manifest = json.loads((folder / MANIFEST).read_text()) | {"version": version}
    if version < 3:
        manifest.pop("workers", None)
    (folder / MANIFEST).write_text(json.dumps(manifest))
