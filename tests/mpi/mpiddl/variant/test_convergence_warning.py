"""One rank warns of a variant that will not learn, and no other is left waiting for it."""

import warnings

import numpy as np
import pytest

import mpiddl
from mpiddl.system.validation import ConvergenceWarning

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]
WITHOUT_GAMMA = "bsp / gossip:ring / diff+topk:0.01"
RISKY = "bsp / gossip:ring,gamma=1 / diff+topk:0.01"


def test_only_rank_0_warns(comm):
    with warnings.catch_warnings(record=True, action="always") as caught:
        mpiddl.Trainer(np.ones(1000), RISKY).close()
    categories = [warning.category for warning in caught]
    assert categories.count(ConvergenceWarning) == (comm.rank == 0)


@pytest.mark.filterwarnings("error::mpiddl.system.validation.ConvergenceWarning")
def test_as_an_error_it_is_raised_on_all_ranks(comm):
    with pytest.raises((ConvergenceWarning, mpiddl.ConfigurationError), match="gamma="):
        mpiddl.Trainer(np.ones(1000), RISKY)


def test_a_risky_default_gamma_is_refused_on_all_ranks(comm):
    with pytest.raises(mpiddl.ConfigurationError, match="needs its option gamma"):
        mpiddl.Trainer(np.ones(1000), WITHOUT_GAMMA)
    with pytest.raises(mpiddl.ConfigurationError, match="needs its option gamma"):
        mpiddl.run(mpiddl.Run(WITHOUT_GAMMA, mpiddl.problem("digits", comm.size), 1))
