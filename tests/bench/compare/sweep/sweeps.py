"""Helpers that run a small `sweep` in this process."""

import json
import tarfile

import pytest

from bench.cli import parse
from bench.compare.sweep import command, plots
from bench.harness.root import single_process
from bench.output.schema import SweepRecord, build
from tests.launcher import ROOT

SMALL = "--workers 4 --sharding sorted --epochs 0.5 --batch 16 --seeds 2 --grid 0.01,1".split()
CASES = "--problem digits_mlp --variant bsp --variant asp".split()


def sweep(folder, *arguments, cases=CASES):
    """Run the command without plots; return its summary and the number of whole runs."""
    jobs, simulated = [], command._simulate
    with pytest.MonkeyPatch.context() as patch, single_process():
        patch.setattr(command, "_simulate", lambda job: jobs.append(job) or simulated(job))
        patch.setattr(plots, "can_draw", lambda: False)
        command.sweep(parse(["sweep", *SMALL, *cases, *arguments, "--out", str(folder)]))
    return read(folder), len(jobs)


def read(folder):
    return build(SweepRecord, json.loads((folder / "sweep.json").read_text()), "sweep.json")


def unpack(name, folder):
    """Return a copy, in `folder`, of a sweep that a release wrote with the options `SMALL`."""
    with tarfile.open(ROOT / f"tests/released/{name}.tar.xz") as archive:
        archive.extractall(folder)
    return folder / "sweep"
