"""`peers --only experiments`: what simulated experiments cost beside plain PyTorch loops.

Each case runs in a new process of experiment_script.py, so that its peak memory is its own.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from os import environ

from mpiddl_extras.measuring.peers import experiment_script
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

EXPERIMENTS = "experiments"
MAX_ACCURACY_DIFFERENCE = 0.15  # the two sides draw other batches and clients in their few rounds
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}


def experiment_costs() -> Iterator[Measurement]:
    """Yield the CPU time and peak memory of each case, relative to its plain loop."""
    for name, case in experiment_script.CASES.items():
        command = [sys.executable, "-m", experiment_script.__name__, name]
        found = json.loads(subprocess.check_output(command, env=environ | ONE_THREAD))
        yield summarize(f"{name}: CPU time", "x loop", found["cpu"], case.max_cpu)
        yield summarize(f"{name}: memory", "x loop", [found["memory"]], case.max_memory)
        yield summarize(f"{name}: accuracy", "apart", [found["accuracy"]], MAX_ACCURACY_DIFFERENCE)
