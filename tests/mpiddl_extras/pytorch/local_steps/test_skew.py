"""The warning that the workers' data differ."""

import warnings

import numpy as np
import pytest

from mpiddl.comm.simulated import Simulator
from mpiddl.recipes import recipes
from tests.mpiddl.bare_core import open_core

pytest.importorskip("torch")

from mpiddl_extras.pytorch.local_steps.skew import BLOCKS, SkewTest, SkewWatch

pytestmark = pytest.mark.slow

SIZE = 3000


def warned_steps(variant, skew, noise=1.0, group=1):
    """Return the steps that warn, on quadratics whose minima are about `skew` apart."""
    steps = []

    def train(comm, engine):
        core = open_core(str(variant), SIZE, comm, engine)
        watch = SkewWatch(core.buckets, core.sync, comm, group)
        random = np.random.default_rng(comm.rank)
        minimum = np.linspace(-0.1, 0.1, SIZE) + skew * random.standard_normal(SIZE)
        for step in range(1, 257):
            core.replica.g[...] = core.replica.x - minimum + noise * random.standard_normal(SIZE)
            yield from core.take_step()
            if not core.local_step:
                yield from watch.after_round()
            steps.extend(step for warning in caught if "shuffle" in str(warning.message))
            caught.clear()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        Simulator(3 * group).run(train)
    return steps


@pytest.mark.parametrize("name", ["adaptive_loco_4", "adaptive_loco_16", "sparse_loco_8"])
def test_different_data_draw_one_warning_and_equal_data_none(name):
    assert warned_steps(recipes[name](), skew=0.5) == [128]
    assert warned_steps(recipes[name](), skew=0) == []


def test_groups_are_compared_by_their_messages():
    variant = recipes["adaptive_loco_8"](group=2)
    assert warned_steps(variant, skew=0.5, group=2) == [128]
    assert warned_steps(variant, skew=0, group=2) == []


def test_equal_batches_draw_no_warning():
    assert warned_steps(recipes["adaptive_loco_8"](), skew=0, noise=0) == []


@pytest.mark.parametrize("variant", ["local:8 / allreduce", "local:8 / gossip:ring"])
def test_other_variants_are_not_watched(variant):
    assert warned_steps(variant, skew=0.5) == []


@pytest.mark.parametrize("offset", [0, 0.3])
def test_a_long_run_of_a_tiny_model_warns_only_if_the_data_differ(offset):
    readings = offset + np.random.default_rng(0).standard_normal((1000, BLOCKS, 10))
    test = SkewTest(period=16)
    assert any(test.add(blocks @ blocks.T) for blocks in readings) == bool(offset)


def test_one_shard_with_large_messages_does_not_hide_the_others():
    variant = str(recipes["adaptive_loco_16"]()).replace("adam:", "sgd:")
    noise = np.repeat([1, 1, 100], SIZE // 3)
    assert warned_steps(variant, skew=0.5, noise=noise) == [128]
    assert warned_steps(variant, skew=0, noise=noise) == []
