"""How late the gradients of the default run's stale rows are."""

import numpy as np
import pytest

from bench.curves.lateness import rounds_late
from bench.harness.runner import simulate_job
from bench.harness.variants import parse_spec
from bench.predictions.tables import require_suitable_default
from mpiddl import ConfigurationError
from tests.bench.tables import table_of


def late(name):
    job = table_of(ranks=6).job(parse_spec(name), 0.1)
    return rounds_late(job.run, simulate_job(job).event_log)


@pytest.mark.slow
def test_a_pipeline_is_as_late_as_it_is_long_and_the_others_less_than_a_round():
    assert late("pipe-15") == {"mean": (sum(range(15)) + 17 * 15) / 32, "max": 15}
    for name in "asp", "ssp-3", "eager-majority":
        delays = late(name)
        assert 0.3 < delays["mean"] < 1 < delays["max"]
    assert late("bsp") is late("stale-gossip-3") is None


def test_partial_all_reduces_count_by_their_updates():
    run = table_of(ranks=3).job(parse_spec("eager-solo"), 0.1).run
    delays = [[0, 0, -1], [0, -1, -1], [-1, -1, 2]]  # the last worker misses three updates
    log = [[0, rank, 0, rank, 0, delay, -1, 0, 0] for rank in range(3) for delay in delays[rank]]
    assert rounds_late(run, np.array(log)) == {"mean": 0.25, "max": 1}


def test_the_long_delay_is_no_default_row_where_it_would_set_the_step_size():
    require_suitable_default(table_of("logistic"), parse_spec("pipe-15"))
    with pytest.raises(ConfigurationError, match="all rows"):
        require_suitable_default(table_of("least_squares"), parse_spec("pipe-15"))
