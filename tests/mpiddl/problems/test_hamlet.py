"""The Hamlet data set and its language models: labels, causality and training."""

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.problems.datasets import load_text
from mpiddl.problems.hamlet import VOCAB_SIZE, masked_rows, next_character_rows
from mpiddl.problems.parts import run_to_completion
from mpiddl.problems.sampling import Batch
from mpiddl.recipes import recipes
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

MODELS = ("hamlet_decoder", "hamlet_encoder", "hamlet_lstm")


def test_labels_are_the_characters_that_follow():
    numbers, alphabet = load_text("hamlet")
    assert len(alphabet) == VOCAB_SIZE
    play, cut = "".join(alphabet[n] for n in numbers), len(numbers) * 9 // 10
    for rows, part in zip(next_character_rows(7, 40), (play[:cut], play[cut:]), strict=True):
        sequences = ["".join(alphabet[int(n)] for n in row) for row in rows]
        assert all(
            sequence[1:7] == sequence[7:13] and sequence[:7] + sequence[13] in part
            for sequence in sequences
        )
        assert part.startswith(sequences[0][:7])
        assert part.endswith(sequences[-1][7:])
    assert len(rows) == 10


@pytest.mark.slow
def test_masked_characters_are_stored_as_labels():
    numbers, (rows, _) = load_text("hamlet")[0], masked_rows(20, 4000)
    seen, positions, targets = rows[:, :20], rows[:, 20:23].astype(int), rows[:, 23:]
    assert rows.shape[1] == 26, "15 % of 20 positions"
    shown = np.take_along_axis(seen, positions, axis=1)
    restored = seen.copy()
    np.put_along_axis(restored, positions, targets, axis=1)
    assert all(row.tobytes() in numbers.tobytes() for row in restored.astype(np.uint8))
    assert ((seen != restored).sum(axis=1) <= 3).all()
    assert all(len({*row}) == 3 for row in positions.tolist())
    assert np.mean(shown == VOCAB_SIZE) == pytest.approx(0.8, abs=0.02)
    assert np.mean(shown == targets) == pytest.approx(0.1 + 0.1 / VOCAB_SIZE, abs=0.015)
    assert np.array_equal(rows, masked_rows(20, 4000)[0]), "the same at every launch"


@pytest.mark.parametrize("name", MODELS)
def test_only_the_encoder_depends_on_later_characters(name):
    task = problem(name, 1, length=8, texts=4)
    w = task.layout.views(task.start())
    a = task._split_labels(task._rows)[0]
    perturbed = a.copy()
    perturbed[:, 5] = (a[:, 5] + 1) % VOCAB_SIZE
    if name == "hamlet_encoder":
        a[:, 8:] = perturbed[:, 8:] = 2  # the position to predict
    z, other = (run_to_completion(task._model(w, each))[0] for each in (a, perturbed))
    if name == "hamlet_encoder":
        assert not np.isclose(z, other).all(axis=2).any()
    else:
        assert np.array_equal(z[:, :5], other[:, :5])
        assert not np.isclose(z[:, 5:], other[:, 5:]).all(axis=2).any()


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_sharded_training_matches_a_single_full_batch_worker(name):
    options = {"length": 4, "width": 4, "texts": 9, "batch": None}
    together = problem(name, 3, sharding="disjoint", **options)
    line = "bsp / allreduce / identity / {} / sgd:0.5"
    results = simulate(Run(Variant.parse(line.format("layerwise")), together, 5))
    alone = simulate(Run(Variant.parse(line.format("whole")), problem(name, 1, **options), 5))
    for result in results:
        assert np.allclose(result.x, alone[0].x, rtol=0, atol=1e-12)
    assert not np.allclose(alone[0].x, together.start())


@pytest.mark.slow
@pytest.mark.parametrize("order", ["layerwise", "partitioned:400B,credit=800B"])
def test_communication_of_tied_weights_cannot_be_overlapped(order):
    task = problem("hamlet_decoder", 2, length=4, width=8, texts=4)
    line = Variant.parse(f"bsp / allreduce:ring / identity / {order} / sgd:0.1")
    found = simulate(Run(line, task, 5, eval_every=5, compute_seconds=0.1), Network(0.0, 1e-6))[0]
    embedding = task.layout.views(task.start())[0]
    assert found.exposed_seconds == pytest.approx(5 * 1e-6 * embedding.nbytes)  # the rest overlaps


@pytest.mark.slow
def test_bias_that_never_gets_a_gradient_stays_small():
    """Attention is invariant to a bias that is added to all keys."""
    task = problem("hamlet_decoder", 2, length=6, width=6, texts=16)
    x = simulate(Run(recipes["one_bit_adam"](), task, 60, eval_every=60))[0].x
    bias = task.layout.views(x)[task.layout.names.index("bias2")]
    assert abs(bias[6:12]).max() < 0.01 < 0.1 < abs(bias).max()


@pytest.mark.parametrize("name", MODELS)
def test_gradient_noise_is_the_variance_over_sequences(name):
    task = problem(name, 1, length=7, width=4, texts=5, batch=2)
    x, g = task.start(), np.empty((5, task.layout.size))
    for k in range(5):
        for _ in task.gradient(x, Batch(np.array([k]), 1.0), g[k]):
            pass
    assert np.allclose(g.mean(axis=0), task.full_gradient(x), rtol=0, atol=1e-14)
    assert task.noise2(x) == pytest.approx(g.var(axis=0).sum() / 2)


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_short_run_beats_the_unigram_baseline(name):
    task = problem(name, 1, texts=128)
    frequencies = (
        np.bincount(task._split_labels(task._rows)[1]) / task._split_labels(task._rows)[1].size
    )
    unigram_entropy = -frequencies @ np.log(np.maximum(frequencies, 1e-9))
    run = Run(
        Variant.parse("bsp / allreduce / identity / whole / adam:0.02"), task, 40, eval_every=40
    )
    before, after = simulate(run)[0].curve["loss"]
    assert before > unigram_entropy > 3.1
    assert after < unigram_entropy - 0.2
