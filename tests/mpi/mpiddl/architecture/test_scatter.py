"""`allreduce:reduce=scatter` under MPI is bitwise identical to the simulator."""

import pytest

import mpiddl
from tests.mpi.comparison import compare

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize(
    ("sync", "channel", "d"),
    [("bsp", "fp16", 10**5), ("ssp:2", "ef+qsgd:4", 7), ("ssp:1", "identity", 5000)],
)
@pytest.mark.parametrize("form", ["reduce=scatter", "auto"])
def test_scatter_equals_the_simulator(comm, form, sync, channel, d):
    text = f"{sync} / allreduce:{form} / {channel} / layerwise / sgd:0.1"
    problem = mpiddl.problem("iso", comm.size, 0, d=d, layers=2)
    compare(comm, mpiddl.Run(mpiddl.Variant.parse(text), problem, 5, eval_every=5))
