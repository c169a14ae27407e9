"""1-bit Adam: uncompressed Adam during warm-up, then a frozen second moment."""

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.recipes import recipes
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

LINE = "bsp / allreduce / {} / whole / {}"
RULE = "one_bit_adam:0.02,warmup={}"


@pytest.fixture(scope="module")
def objective():
    return problem("nc", 4, seed=1, layers=3, zeta2=0.5)


def models(line, objective, clocks):
    """Return the models X (n, d) at the end."""
    return np.array([result.x for result in simulate(Run(Variant.parse(line), objective, clocks))])


@pytest.mark.slow
@pytest.mark.parametrize("compression", ["identity", "ef+after:30*sign", "after:30*qsgd:4"])
def test_warmup_equals_adam(compression, objective):
    found = models(LINE.format(compression, RULE.format(30)), objective, 30)
    adam = models(LINE.format("identity", "adam:0.02"), objective, 30)
    assert np.allclose(found, adam, rtol=0, atol=1e-14)
    later = models(LINE.format(compression, RULE.format(30)), objective, 50)
    assert not np.allclose(
        later, models(LINE.format("identity", "adam:0.02"), objective, 50), atol=1e-4
    )


def frozen(objective, warmup, clocks, period, gam=0.02, beta1=0.9, beta2=0.999, eps=1e-8):
    """Return x without compression: Adam, then `period` steps per round with v frozen."""
    n, d = objective.workers, objective.layout.size
    x, v, step, g = objective.start(), np.zeros(d), 0, np.empty((n, d))
    m = np.zeros((n, d))
    for clock in range(clocks):
        models, gone = np.tile(x, (n, 1)), 0.0
        for _ in range(1 if clock < warmup else period):
            for worker in range(n):
                for _ in objective.gradient(
                    models[worker], objective.batch(worker, step), g[worker]
                ):
                    pass
            step += 1
            m = beta1 * m + (1 - beta1) * g
            if clock < warmup:
                v = beta2 * v + (1 - beta2) * g.mean(axis=0) ** 2
                size = np.sqrt(v / (1 - beta2**step)) + eps
            models -= gam / (1 - beta1**step) * m / size
            gone += gam / (1 - beta1**step)
        moved = x - models.mean(axis=0)
        x, m = x - moved, np.tile(moved * size / gone, (n, 1))
    return x


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("period", [1, 4])
@pytest.mark.parametrize("warmup", [1, 20])
def test_second_moment_is_frozen_and_momenta_are_averaged_after_warmup(objective, warmup, period):
    line = LINE.format("identity", RULE.format(warmup))
    found = models(line.replace("bsp", f"post_local:{period},after={warmup}"), objective, 60)
    assert np.allclose(found, frozen(objective, warmup, 60, period), rtol=0, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["zero_one_adam", "one_bit_adam"])
def test_one_bit_converges_like_full_precision(name, objective):
    sent = recipes[name](rate=0.02)
    all_sent = Variant.parse(str(sent).replace("ef+after:20*sign", "identity"))
    runs = [simulate(Run(each, objective, 150))[0] for each in (sent, all_sent)]
    start, (one, other) = objective.loss(objective.start()), (objective.loss(run.x) for run in runs)
    assert one < 0.1 * start
    assert one < 2 * other + 0.01 * start
    assert runs[0].curve["bytes"][-1] < 0.5 * runs[1].curve["bytes"][-1]


@pytest.mark.slow
@pytest.mark.parametrize("seen", [0, 1])
def test_entry_without_gradients_does_not_explode(seen, objective, monkeypatch):
    """The gradient is zero throughout, or until the second moment is frozen."""
    kind = type(objective)
    gradient = kind.gradient

    def masked_gradient(self, x, batch, out):
        for event, layer in gradient(self, x, batch, out):
            out[0] = seen * (abs(x[1] - self.start()[1]) > 0.1)
            yield event, layer

    monkeypatch.setattr(kind, "gradient", masked_gradient)
    found = models(LINE.format("ef+after:5*sign", RULE.format(5)), objective, 300)
    assert np.isfinite(found).all()
    assert abs(found[:, 0] - objective.start()[0]).max() < 0.5


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (
            "bsp / allreduce / ef+after:50*sign",
            "30 uncompressed .* not send: use ef\\+after:30\\*sign",
        ),
        ("bsp / allreduce / ef+sign", "30 uncompressed .* not send: use ef\\+after:30\\*sign"),
        ("bsp / allreduce / qsgd:4", "use after:30\\*qsgd:4"),
        ("local:4 / allreduce / identity", "use post_local:4,after=30"),
        ("post_local:4,after=29 / allreduce / identity", "use post_local:4,after=30"),
        ("ssp:1 / allreduce / identity", "use bsp / allreduce"),
        ("bsp / gossip:ring / identity", "use bsp / allreduce"),
        ("bsp / ps / identity", "use bsp / allreduce"),
    ],
)
def test_incompatible_warmup_is_rejected(line, message, objective):
    with pytest.raises(ConfigurationError, match=message):
        Variant.parse(f"{line} / whole / {RULE.format(30)}").check(objective, 4)
