"""signSGD passes one bit per entry to MPI, in both directions."""

import pytest

from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from tests.mpi.comparison import compare

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize("d", [64, 65])
def test_majority_vote_costs_one_bit_per_entry_each_way(comm, d):
    if comm.size == 1:
        pytest.skip("a server of its own takes two ranks")
    workers, rounds, bits, length = comm.size - 1, 10, -(-d // 8), 8
    line = "bsp / ps:servers=1,down=diff+sign / signs / whole / signs:0.01"
    this = Run(Variant.parse(line), problem("iso", workers, 0, d=d), rounds, eval_every=rounds)
    if pair := compare(comm, this):
        assert pair[0].curve["bytes"][-1] == rounds * workers * (bits + bits + length)
