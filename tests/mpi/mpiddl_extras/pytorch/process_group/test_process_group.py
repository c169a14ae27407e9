"""`torch.distributed` over MPI, selected by hand. The tests of `launch` have its other cases."""

import pytest

import mpiddl

dist = pytest.importorskip("torch.distributed")
pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


@pytest.mark.parametrize("check", ["reductions", "movements", "objects", "short_forms"])
def test_collectives_equal_the_values_computed_on_one_rank(comm, check):
    from tests.mpiddl_extras.launch.scripts import collectives

    mpiddl.pytorch.init_process_group()
    try:
        assert (dist.get_rank(), dist.get_world_size()) == (comm.rank, comm.size)
        getattr(collectives, check)(comm.rank, range(comm.size))
    finally:
        dist.destroy_process_group()
