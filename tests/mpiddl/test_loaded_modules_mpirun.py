"""A step of `Trainer` loads a small part of the library, since every rank reads each file."""

import pytest

from tests.launcher import HANG, launch

MAX_MODULES = 175
PROGRAM = """
import sys
import numpy as np
import mpiddl

{before}
with mpiddl.Trainer(np.zeros(4), {variant!r}) as trainer:
    trainer.step(np.ones(4))
    packages = [name.partition(".")[0] for name in sys.modules]
if mpiddl.rank() == 0:
    print(sum(name in ("mpiddl", "mpiddl_extras", "theory", "bench") for name in packages))
"""

pytestmark = pytest.mark.slow


def loaded_modules(variant, before=""):
    """Return how many of the project's modules rank 0 of 2 has loaded after one step."""
    job = launch(2, ["-c", PROGRAM.format(variant=variant, before=before)], HANG)
    assert job.code == 0, job.all
    return int(job.out)


@pytest.mark.parametrize(
    "variant", ["bsp / allreduce / sgd:0.1", "BSP/All-Reduce/SGD:LR=0.1", "bsp / ps / sgd:0.1"]
)
def test_a_step_loads_few_modules(variant):
    assert loaded_modules(variant) <= MAX_MODULES


def test_a_scan_of_the_compressors_exceeds_the_limit():
    scan = "list(mpiddl.compression.compressors)"
    assert loaded_modules("bsp / allreduce / sgd:0.1", before=scan) > MAX_MODULES
