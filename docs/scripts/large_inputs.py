"""Measure the CPU time and the peak memory of jobs on large inputs, for docs/performance.md.

    python docs/scripts/large_inputs.py

Each job is a new process, so its imports count. The inputs are random, and are written first.
"""

import os
import sys
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory

JOBS = {
    "read a data set": """
from pathlib import Path
from bench.inputs.datasets import read
read(Path("data.csv"))
""",
    "read a printed log": """
from mpiddl_extras.logs.reading.reader import read_log
read_log(["train.log"])
""",
    "simulate 1,000 workers": """
import mpiddl
problem = mpiddl.problem("least_squares", 1000)
mpiddl.simulate(mpiddl.Run("asp / gossip:ring / sgd:0.1", problem, rounds=50, eval_every=1))
""",
    "check a loss curve": """
import mpiddl
prediction = mpiddl.predict("bsp", "data.csv", workers=32, batch=8, lr=0.1)
curve = prediction.curve(range(0, 1001, 10))
assert prediction.check(curve["step"], curve["loss"]).verdict == "HOLDS"
""",
}
# A process inherits the peak memory of its parent, so this runs apart too.
WRITE_INPUTS = """
import numpy as np
random = np.random.default_rng(0)
features = random.standard_normal((100_000, 54))
labels = features @ random.standard_normal(54) + 4 * random.standard_normal(100_000) > 0
np.savetxt("data.csv", np.column_stack((features, labels)), "%.6f", ",")

steps = np.arange(500_000)
losses = 2 + 5 / np.sqrt(steps + 1) + 0.05 * random.standard_normal(len(steps))
rows = np.column_stack((steps, losses, 1e-3 * (1 - steps / 1e6), random.random(len(steps))))
np.savetxt("train.log", rows, "step %d | loss %.4f | lr %.3e | acc %.4f")
"""


def usage_of(program: str) -> tuple[float, float]:
    """Run a Python program, and return its CPU seconds and its peak memory in bytes."""
    process = os.posix_spawn(sys.executable, [sys.executable, "-c", program], os.environ)
    _, status, usage = os.wait4(process, 0)
    if status:
        sys.exit(f"this program failed:{program}")
    return usage.ru_utime + usage.ru_stime, 1024 * usage.ru_maxrss


def main() -> None:
    """Print the sizes of the inputs, and a line for each job."""
    with TemporaryDirectory() as folder, chdir(folder):
        usage_of(WRITE_INPUTS)
        for path in sorted(Path().iterdir()):
            print(f"{path}: {path.stat().st_size / 1e6:.0f} MB")
        for name, program in JOBS.items():
            seconds, peak = usage_of(program)
            print(f"{name}: {seconds:.1f} s, {peak / 1e6:.0f} MB", flush=True)


if __name__ == "__main__":
    main()
