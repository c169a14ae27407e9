"""The estimate of a job's memory, and when it refuses or warns."""

import re

import numpy as np
import pytest

from bench.inputs.dataset import Dataset
from bench.inputs.memory import Host, MemoryDemand, check_memory
from bench.predictions.selection import read_sources
from bench.run.options import RunOptions
from mpiddl.errors import ConfigurationError


def demand_of(shape, ranks, variants=0):
    data = Dataset("data", np.broadcast_to(0.0, shape), np.zeros(shape[0]), "logistic")
    return MemoryDemand([data], ranks, variants or 10, has_laws=not variants)


@pytest.mark.parametrize(
    ("shape", "ranks", "variants", "measured"),
    [  # measured by docs/scripts/bench_memory.py, with --quick; one variant is --variant bsp
        ((8_124, 112), 4, 0, 0.65e9),
        ((8_124, 112), 32, 0, 3.19e9),
        ((49_749, 300), 4, 1, 1.18e9),
        ((49_749, 300), 32, 1, 2.41e9),
        ((100_000, 54), 4, 1, 0.77e9),
        ((100_000, 54), 32, 0, 3.16e9),
    ],
)
def test_a_job_that_just_fits_gets_only_a_warning(capsys, shape, ranks, variants, measured):
    demand = demand_of(shape, ranks, variants)
    host = Host("host", ranks, cores=2, free_bytes=measured)
    assert demand.peak(host) == pytest.approx(measured, rel=0.25)

    check_memory(demand, [host])
    assert "may run out of memory" in capsys.readouterr().err


def test_the_ranks_that_a_refusal_advises_are_the_most_without_a_warning(capsys):
    def check(ranks):
        hosts = [Host("large", 32, 2, 16e9), Host("small", ranks, 2, 4e9, shares_data=False)]
        check_memory(demand_of((49_749, 300), 32 + ranks), hosts)
        return capsys.readouterr().err

    with pytest.raises(ConfigurationError, match="on small, where 4 GB .* cannot share") as refusal:
        check(32)
    ranks = int(re.search(r"at most (\d+)", str(refusal.value))[1])
    assert not check(ranks)
    assert "may run out of memory" in check(ranks + 1)


def test_the_laws_count_only_where_they_run():
    def cost_of_laws(shape):
        host = Host("host", ranks=32, cores=2, free_bytes=0)
        return demand_of(shape, 32).peak(host) - demand_of(shape, 32, variants=10).peak(host)

    assert cost_of_laws((8_124, 112)) > 0.5e9
    assert cost_of_laws((49_749, 300)) == 0


def test_the_files_of_a_run_must_fit_together(tmp_path):
    path = tmp_path / "data"
    path.write_text("+1 1:1\n-1 50:1\n")
    host = Host("host", ranks=8, cores=8, free_bytes=0)
    hosts = [host._replace(free_bytes=demand_of((2, 50), 8).minimum(host))] * 8

    assert read_sources(RunOptions(problems=(str(path),)), hosts)
    with pytest.raises(ConfigurationError, match="data, data-2: 8 rank"):
        read_sources(RunOptions(problems=(str(path), str(path))), hosts)
