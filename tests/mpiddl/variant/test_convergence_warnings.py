"""The warnings at the start of a run: when they come, when they do not, and that they help."""

import re
import warnings

import numpy as np
import pytest

from bench.harness.variants import NAMED_VARIANTS
from mpiddl import ConfigurationError, Run, Variant, problem, simulate
from mpiddl.compression import compressors
from mpiddl.compression.topk import TopK
from mpiddl.system.validation import ConvergenceWarning
from mpiddl.variant.convergence import _typical_error, warn_if_unlikely_to_learn


def warning_of(text, entries, workers=4, rounds=200):
    with warnings.catch_warnings(record=True, action="always") as caught:
        warn_if_unlikely_to_learn(Variant.parse(text), entries, workers, rounds)
    return "".join(str(warning.message) for warning in caught)


@pytest.mark.parametrize(
    ("risky", "remedy", "mended"),
    [
        ("dcd:ring / qsgd:127", "bucket=512", "dcd:ring / qsgd:127,bucket=512"),
        ("ecd:ring / qsgd:127", "levels=32767,bucket=512", "ecd:ring / qsgd:32767,bucket=512"),
        ("ps:down=diff+qsgd:4", "down=diff+int8", "ps:down=diff+int8"),
        ("allreduce / qsgd:4", "bucket=512", "allreduce / qsgd:4,bucket=512"),
        ("allreduce / ef:0.9+qsgd:64", "bucket=512", "allreduce / ef:0.9+qsgd:64,bucket=512"),
        ("gossip:ring / diff+qsgd:127", "gamma=0.006", "gossip:ring,gamma=0.006 / diff+qsgd:127"),
    ],
)
def test_a_warning_depends_on_the_size_and_its_remedy_ends_it(risky, remedy, mended):
    assert not warning_of(f"bsp / {risky}", entries=100)
    assert remedy in warning_of(f"bsp / {risky}", entries=10**8)
    assert not warning_of(f"bsp / {mended}", entries=10**8)


def test_ecd_is_reported_once_its_errors_have_added_up():
    """On breast_cancer, its gap is near exact gossip's at 600 rounds, and tenfold at 3,000."""
    assert not warning_of("bsp / ecd:ring / int8", entries=31, rounds=600)
    assert "add up" in warning_of("bsp / ecd:ring / int8", entries=31, rounds=3000)
    assert not warning_of("bsp / ecd:ring / qsgd:32767,bucket=512", entries=650, rounds=3000)


@pytest.mark.parametrize("workers", [1, 2, 5, 32])
def test_the_named_variants_of_the_bench_are_silent(workers):
    for text in NAMED_VARIANTS.values():
        for entries in (31, 2410):
            assert not warning_of(text, entries, workers)


@pytest.mark.parametrize("name", sorted(set(compressors) - {"signs", "clip"}))
def test_every_compressor_has_a_typical_error(name):
    compressor = compressors.parse(name).without_collectives
    for entries in (0, 1, 2, 100):
        assert 0 <= _typical_error(compressor, entries) < np.inf


def test_a_compressor_without_constants_is_not_refused():
    assert not warning_of("bsp / gossip:ring / clip*terngrad", 1000)


def test_a_users_compressor_is_judged_by_its_bound_and_is_not_run():
    class Mine(TopK):
        encode = None

    assert _typical_error(Mine(0.25), 100) == 0.75
    assert _typical_error(TopK(0.25), 100) < 0.5


@pytest.mark.slow
def test_gossip_that_warns_fails_and_learns_with_the_advised_gamma():
    objective = problem("digits", workers=3)

    def loss(gamma):
        job = Run(f"bsp / gossip:ring,gamma={gamma} / diff+randk:0.1", objective, 100, curve=False)
        return objective.loss(simulate(job)[0].x)

    with pytest.warns(ConvergenceWarning) as caught:
        assert loss(1) > objective.loss(objective.start())
    (warning,) = caught  # from one rank
    assert loss(re.search(r"use gamma=([\d.]+)", str(warning.message))[1]) < 0.5


@pytest.mark.parametrize("architecture", ["gossip", "push_sum", "tracking"])
def test_a_risky_default_gamma_is_refused_and_any_typed_one_runs(architecture):
    def train(options="", compressor="randk:0.05"):
        text = f"bsp / {architecture}:ring{options} / diff+{compressor}"
        simulate(Run(str(Variant.parse(text)), problem("iso", workers=3), 1, curve=False))

    with pytest.raises(ConfigurationError, match="needs its option gamma") as caught:
        train()
    advised, former = re.findall(r"gamma=[\d.]*\d", str(caught.value))

    with pytest.warns(ConvergenceWarning):
        train(f",{former}")
    with warnings.catch_warnings(action="error", category=ConvergenceWarning):
        train(f",{advised}")
        train(compressor="int8")
