"""signSGD with majority vote: recursions, one bit each way, ties and validation."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.optim import optimizers
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

GAM = 0.01
VOTE = "bsp / ps:down=diff+sign / signs / whole / "


@pytest.fixture(scope="module")
def objective():
    return {n: problem("nc", n, seed=5, layers=3, zeta2=0.5) for n in (1, 2, 3, 4, 5)}


def models(line, objective, clocks=40):
    """Return the models X (n, d) of the workers at the end."""
    results = simulate(Run(Variant.parse(line), objective, clocks))
    return np.array([result.x for result in results[: objective.workers]])


def votes(objective, clocks, beta=0.0):
    """Return x of Algorithm 1 of Bernstein et al. (2019), ties down and up in turn."""
    n, d = objective.workers, objective.layout.size
    x, g, m = objective.start(), np.empty(d), np.zeros((n, d))
    for t in range(clocks):
        for worker in range(n):
            for _ in objective.gradient(x, objective.batch(worker, t), g):
                pass
            m[worker] = beta * m[worker] + g
        total = np.sign(m).sum(axis=0)
        x = x - GAM * np.where(total == 0, (-1) ** t, np.sign(total))
    return x


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("n", [1, 2, 3, 4, 5])
@pytest.mark.parametrize(
    "line", [VOTE, VOTE.replace("ps:", "ps:servers=1,"), "bsp/allreduce/signs/whole/"]
)
def test_majority_vote_matches_the_recursion(line, n, objective):
    found = models(f"{line}signs:{GAM}", objective[n])
    assert np.allclose(found, votes(objective[n], 40), rtol=0, atol=1e-14)


def test_signum_votes_on_momenta(objective):
    found = models(f"{VOTE}momentum:1,beta=0.8>signs:{GAM}", objective[3])
    assert np.allclose(found, votes(objective[3], 40, beta=0.8), rtol=0, atol=1e-14)
    assert not np.allclose(found, votes(objective[3], 40), rtol=0, atol=GAM / 2)


def test_sign_compression_is_lossless_for_one_signsgd_worker(objective):
    sent = models(f"bsp / allreduce / signs / whole / signs:{GAM}", objective[1])
    assert np.array_equal(
        sent, models(f"bsp / allreduce / identity / whole / signs:{GAM}", objective[1])
    )


@pytest.mark.slow
@pytest.mark.parametrize("n", [2, 4])
def test_entry_with_zero_gradient_does_not_drift(n, objective, monkeypatch):
    kind = type(objective[n])
    gradient = kind.gradient

    def masked_gradient(self, x, batch, out):
        for event, layer in gradient(self, x, batch, out):
            out[0] = 0.0
            yield event, layer

    monkeypatch.setattr(kind, "gradient", masked_gradient)
    found, start = models(f"{VOTE}signs:{GAM}", objective[n], 100), objective[n].start()
    assert np.allclose(found[:, 0], start[0], rtol=0, atol=1e-14)
    assert (abs(found[:, 1:] - start[1:]) > GAM / 2).any()


@pytest.mark.parametrize("d", [8, 9, 64])
@pytest.mark.parametrize("n", [2, 4])
def test_entry_costs_a_bit_each_way(n, d):
    """One push and one reply per worker; the reply also carries a scale."""
    line = VOTE.replace("ps:", "ps:servers=1,") + f"signs:{GAM}"
    curve = simulate(Run(Variant.parse(line), problem("iso", n, 0, d=d), 10, eval_every=10))[
        0
    ].curve
    bits = -(-d // 8)
    assert curve["bytes"][-1] == 10 * n * (bits + (bits + 8))


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("rule", ["signs:0.01", "signs:0.1@sqrt"])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_one_bit_replies_are_exact_up_to_rounding(rule, dtype):
    rng, x = np.random.default_rng(0), np.ones(64, dtype)
    line = parse_channel("diff+sign").open(x, MessageKey(0, 0, 0), x)
    live, furthest = optimizers.parse(rule).open(x, (slice(0, 64),)), 0.0
    for t in range(2000):
        live.apply(x, rng.integers(-1, 2, 64).astype(dtype), t)  # a third of the votes are ties
        line.encode_message(x)
        furthest = max(furthest, float(abs(line.decompressed() - x).max()))
    assert 0 < furthest < 50 * np.finfo(dtype).eps


@pytest.mark.parametrize("line", [VOTE, "bsp / allreduce / signs / whole / "])
def test_non_finite_value_stops_all_ranks(line, objective, monkeypatch):
    kind = type(objective[3])
    gradient = kind.gradient

    def poisoned(self, x, batch, out):
        for event, layer in gradient(self, x, batch, out):
            out[1] = np.inf
            yield event, layer

    monkeypatch.setattr(kind, "gradient", poisoned)
    with pytest.raises(Diverged, match="round 0"):
        models(f"{line}signs:{GAM}", objective[3])


@pytest.mark.parametrize(
    "line",
    [
        "local:4 / allreduce / signs / whole / sgd:0.1",
        "bsp / gossip:ring / signs / whole / sgd:0.1",
        "bsp / tracking:ring / signs / whole / sgd:0.1",
        "bsp / dynamic:0.1 / signs / whole / sgd:0.1",
        "bsp / ps:down=signs / signs / whole / signs:0.1",
        "bsp / allreduce / ef+signs / whole / signs:0.1",
    ],
)
def test_signs_are_rejected_where_magnitudes_are_needed(line, objective):
    with pytest.raises(ConfigurationError, match="sends no magnitude"):
        Variant.parse(line).check(objective[4], 4)
