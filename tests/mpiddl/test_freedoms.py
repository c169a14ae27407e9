"""A problem or component that uses all that its contract allows gets the bits of a cautious one."""

from contextlib import suppress
from itertools import product

import numpy as np
import pytest

import mpiddl
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Layer, Sequential
from mpiddl.problems.parts.dense import Dense
from tests import freedoms
from tests.freedoms import COMPONENTS, FREEDOMS, LONG, MEDIUM, SHORT, differs, variants_with
from tests.sampling import sweep

pytestmark = pytest.mark.filterwarnings("ignore")
RANKS = 4
NETWORK = mpiddl.Network(1e-3, 1e9)


@pytest.fixture(autouse=True)
def users_components():
    with freedoms.registered():
        yield


def fails(variant, used=FREEDOMS, entries=SHORT):
    def train():
        job = freedoms.job_of(variant, RANKS, entries, compute_seconds=1e-3)
        return [result.x for result in mpiddl.simulate(job, NETWORK)]

    return differs(train, used)


def failures(components, count, entries):
    variants = []
    for component in components:
        found = variants_with(component, count, RANKS, entries)
        is_wrapped = "*" in component[1]  # not every wrapper takes every compressor
        assert found or is_wrapped, f"no valid variant was drawn for {component[1]}"
        variants += found
    return [str(variant) for variant in variants if fails(variant, entries=entries)]


def test_every_architecture():
    assert not failures([one for one in COMPONENTS if one[0] == 1], count=1, entries=SHORT)


@pytest.mark.slow
@pytest.mark.parametrize("part", range(5))
def test_every_component(part):
    components = [one for one in COMPONENTS if one[0] == part]
    assert not failures(components, count=sweep(quick=2, full=20), entries=SHORT)


@pytest.mark.slow
@pytest.mark.parametrize("entries", [MEDIUM, LONG])
def test_long_vectors(entries):
    assert not failures(COMPONENTS, count=1, entries=entries)


@pytest.mark.slow
def test_every_architecture_gives_a_users_optimizer_its_own_direction():
    texts = [f"bsp / {text} / OPTIMIZER" for part, text in COMPONENTS if part == 1]
    texts += [text.replace("bsp", "asp") for text in texts]
    tried = []
    for text, optimizer in product(texts, ("none>two_step:0.1", "sgd:0.1>two_step:0.7")):
        with suppress(mpiddl.ConfigurationError):
            tried.append((text, fails(mpiddl.Variant.parse(text.replace("OPTIMIZER", optimizer)))))
    assert len(tried) > len(texts) / 2
    assert not [text for text, has_failed in tried if has_failed]


CONTROLS = {
    ("writes out first",): "bsp / allreduce / int8 / sgd:0.1",
    ("reads a ready gradient",): "local:2 / allreduce / layerwise / none>sgd:0.1",
    ("skips a layer",): "local:2 / allreduce / layerwise / sgd:0.1",
    ("keeps attributes",): "bsp / allreduce / sgd:0.1",
    ("overwrites payload",): "bsp / allreduce / ef+halves / sgd:0.1",
    ("overwrites v",): "bsp / gossip:ring / scaled+identity / sgd:0.1",
    ("overwrites direction",): "bsp / tracking:ring / two_step:0.1",
    ("overwrites direction", "keeps direction"): "bsp / ps / two_step:0.1",
}


@pytest.mark.parametrize("used", CONTROLS, ids=lambda used: used[-1])
def test_each_freedom_fails_without_the_librarys_care(used, monkeypatch):
    variant = mpiddl.Variant.parse(CONTROLS[used])
    assert not fails(variant, used)

    events = "mpiddl.runtime.gradient_events"
    monkeypatch.setattr("mpiddl.arrays._is_builtin_class", lambda cls: True)
    monkeypatch.setattr(f"{events}._has_users_code", lambda problem: False)
    monkeypatch.setattr(f"{events}.GradientEvents._with_all_requests", lambda self, events: events)
    assert fails(variant, used)


class Relu(Layer):
    def __init__(self, keeps_mask):
        self.keeps_mask = keeps_mask

    def forward(self, w, inputs):
        yield from ()
        self.mask = inputs > 0
        return inputs * self.mask, self.mask

    def backward(self, w, saved, grad_output, g):
        yield from ()
        return grad_output * (self.mask if self.keeps_mask else saved)


def test_a_nested_layer_may_keep_its_mask_in_an_attribute():
    def train(keeps_mask):
        rows = np.column_stack([freedoms.data(20)[:80].reshape(40, 2), np.arange(40) % 2])
        model = Sequential(Sequential(Dense(2, 8, first=True), Relu(keeps_mask)), Dense(8, 2))
        problem = NeuralNetwork("relu", RANKS, 0, rows, rows, model, lam=0.0)
        job = mpiddl.Run("bsp / layerwise / sgd:0.5", problem, 3, curve=False, compute_seconds=0.1)
        return mpiddl.simulate(job)[0].x

    assert np.array_equal(train(keeps_mask=True), train(keeps_mask=False))


class FinishesLayersInTurn(freedoms.ThreeLayers):
    def gradient(self, x, batch, out):
        for layer in reversed(range(3)):
            span = self._spans[layer]
            yield PARAMS_NEEDED, layer
            out[span] = x[span] - batch[span]
            yield GRAD_READY, layer


@pytest.mark.parametrize("problem_class", [freedoms.ThreeLayers, FinishesLayersInTurn])
@pytest.mark.parametrize("text", ["bsp / partitioned:48B,credit=96B", "asp / ps / layerwise"])
def test_a_users_problem_takes_the_simulated_time_of_a_builtin_one(problem_class, text):
    def outcome(counts_as_builtin):
        problem = problem_class(RANKS)
        problem._counts_as_builtin = counts_as_builtin
        job = mpiddl.Run(text, problem, 5, curve=False, compute_seconds=4e-3)
        results = mpiddl.simulate(job, NETWORK, shuffle=1)
        return [(result.train_seconds, result.x.tolist()) for result in results]

    assert outcome(counts_as_builtin=False) == outcome(counts_as_builtin=True)


def test_a_gradient_that_is_not_finite_at_the_start_is_blamed_on_the_data():
    problem = freedoms.ThreeLayers(RANKS)
    problem.batch = lambda worker, step: np.full(3 * SHORT, np.nan if worker == 2 else 1.0)
    with pytest.raises(mpiddl.Diverged, match=r"rank 2 .* not empty"):
        mpiddl.simulate(mpiddl.Run("bsp / sgd:0.1", problem, 3, curve=False))
