"""The buffered server against FedBuff in NumPy, for the order in which the updates arrived."""

from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.comm.simulated import Simulator
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.variant import Variant
from tests.absences import pushes_of
from tests.mpiddl.architecture.test_server_variants import NETWORK, job, moved
from tests.mpiddl.bare_core import START, train

WORKER_AND_CLOCK = [EVENT_FIELDS.index(name) for name in ("worker", "clock")]


def fedbuff(run, result, size):
    """Return the server's model before and after it applies the last, incomplete buffer."""
    x = run.problem.start()
    models = [x] * run.problem.workers
    buffer = []
    for worker, clock in pushes_of(result)[:, WORKER_AND_CLOCK].tolist():
        buffer.append(models[worker] - moved(run, models[worker], worker, clock))
        if len(buffer) == size:
            x = x - np.mean(buffer, axis=0)
            buffer = []
        models[worker] = x
    return x, x - sum(buffer) / size


@pytest.mark.parametrize("period", [1, 2])
@pytest.mark.parametrize(
    ("size", "rounds", "ends_empty"),
    [(1, None, True), (4, None, True), (5, None, False), (5, (8, 8, 2), False), (99, None, False)],
)
def test_a_run_ends_with_the_model_of_fedbuff(period, size, rounds, ends_empty):
    line = f"asp:period={period} / buffered:{size},servers=1 / identity / whole"
    run = job(line, 3, rounds_per_worker=rounds)
    *workers, server = mpiddl.simulate(run, NETWORK, shuffle=1)

    before_closing, final = fedbuff(run, workers[0], size)
    assert np.allclose(before_closing, final, rtol=0, atol=1e-9) == ends_empty
    np.testing.assert_allclose([one.x for one in workers], [final] * 3, rtol=0, atol=1e-13)
    assert workers[0].curve["loss"][-1] == pytest.approx(run.problem.loss(final), abs=1e-13)
    assert np.array_equal(server.x, run.problem.start())


def test_the_last_buffer_gets_its_share_of_weight_decay():
    run = job("asp / buffered:4 / identity / whole / sgd:0.5,weight_decay=0.2", 1, clocks=1)
    without_decay = replace(run, variant="asp / buffered:4 / sgd:0.5")
    decay = mpiddl.simulate(without_decay)[0].x - mpiddl.simulate(run)[0].x
    assert run.problem.start().any()
    np.testing.assert_allclose(decay, 0.5 * 0.2 * run.problem.start() / 4, atol=1e-15)


def test_an_overflow_in_the_last_buffer_is_reported():
    problem = mpiddl.problem("nc", 2, d=6, dtype="float32")
    with pytest.raises(mpiddl.Diverged):
        mpiddl.simulate(mpiddl.Run("asp / buffered:3 / sgd:1e4>sgd:3e38", problem, 1, curve=False))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("architecture", "workers"),
    [("buffered:4", 3), ("buffered:4", 2), ("buffered:4", 5), ("buffered:4,servers=2", 3)],
)
def test_a_checkpoint_keeps_a_half_full_buffer(architecture, workers, tmp_path, monkeypatch):
    """Six gradients of 1 are one step of 1 and half a buffer, which two more then fill."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    train("asp / buffered:4 / sgd:1", 3, [2, "save"], tmp_path, lambda *_: 1)
    variant = f"asp / {architecture} / sgd:1"

    closed_at_once = train(variant, workers, ["load"], tmp_path, lambda *_: 1)
    np.testing.assert_allclose(closed_at_once, [START - 1.5] * workers, atol=1e-14)

    moves = []

    def gradient(x, *_):
        moves.append(round((START - x).mean(), 9))
        return 1

    train(variant, workers, lambda rank: ["load", 0 if rank else 3], tmp_path, gradient)
    assert moves[1:] == [1, 2]


@pytest.mark.parametrize(
    ("line", "word"),
    [
        ("bsp / buffered:2", "asp"),
        ("local:4 / buffered:2", "period"),
        ("ssp:3 / buffered:2", "asp"),
        ("asp / buffered:0", "buffered:10"),
        ("asp / buffered:2.5", "buffered"),
        ("asp / buffered:2 / lars:0.1", "servers=1"),
    ],
)
def test_invalid_configuration_is_refused(line, word):
    with pytest.raises(ConfigurationError, match=word):
        Variant.parse(line).check(mpiddl.problem("nc", 3, d=6), 3)
