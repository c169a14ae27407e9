"""Under MPI too, a program that uses a freedom gets the cautious result, or is refused.

On the emulator of CuPy, tests/cupy runs this file with FREEDOMS_DEVICE=cuda.
"""

import os
import tracemalloc
from collections import ChainMap
from functools import cache

import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import namespace, on_host
from mpiddl.runtime import param_writes, replicas
from mpiddl.runtime.param_writes import keeps_writes
from tests import freedoms
from tests.freedoms import COMPONENTS, FREEDOMS, LONG, MEDIUM, SHORT, differs, variants_with
from tests.sampling import sweep

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.filterwarnings("ignore")]
DEVICE = os.environ.get("FREEDOMS_DEVICE", "cpu")
STEPS = 5  # within a round of local steps
ARCHITECTURES = [one for one in COMPONENTS if one[0] == 1]
# Every architecture, and a part of the other components
SAMPLED = list(dict.fromkeys(ARCHITECTURES + COMPONENTS[:: sweep(quick=24, full=1)]))
CASES = [(SHORT, SAMPLED), (MEDIUM, SAMPLED[:: sweep(quick=12, full=4)])]
CASES += [(LONG, SAMPLED[:: sweep(quick=24, full=8)])]
all_sizes = pytest.mark.parametrize(
    ("entries", "components"), CASES, ids=["short", "medium", "long"]
)


@pytest.fixture(autouse=True)
def users_components():
    with freedoms.registered():
        yield


@pytest.fixture(autouse=True)
def own_final_models(monkeypatch):
    """Gossip keeps the mean of the models, so closing with it would hide a distorted write."""
    monkeypatch.setattr(mpiddl.Trainer, "_average_models", lambda trainer: iter(()))


def on_device(array):
    problem = mpiddl.problems.to_device(freedoms.ThreeLayers(1), DEVICE)
    return namespace(problem.start()).asarray(array)


@cache
def drawn(component, ranks, entries, accepts):
    def fits(variant):
        return accepts(variant) and (DEVICE == "cpu" or not variant.architecture.shares_memory)

    return variants_with(component, sweep(quick=1, full=3), ranks, entries, fits)


def variants(comm, components, entries, accepts):
    """Drawing takes longer than training, so the ranks share it."""
    own = {
        one: drawn(one, comm.size, entries, accepts) for one in components[comm.rank :: comm.size]
    }
    by_component = ChainMap(*comm.allgather(own))
    found = [variant for component in components for variant in by_component[component]]
    assert found
    return found


def is_deterministic(variant):
    return not variant.timing_dependent


def decays(variant):
    """Weight decay moves a model without gradients, so that the number of updates matters."""
    configs = variant.optimizers.inner, variant.optimizers.outer
    return any(getattr(config, "weight_decay", 0) for config in configs)


def keeps_later_writes(variant):
    return keeps_writes(variant) and not decays(variant)


def weights(entries, shift=0):
    values = freedoms.data(3 * entries)[shift:][: 3 * entries].reshape(3, -1, 4)
    return {name: on_device(layer) for name, layer in zip("abc", values, strict=True)}


def assign(trainer, values):
    for name, array in trainer.params.items():
        array[...] = values[name]


def flat(params):
    return np.concatenate([on_host(array).ravel() for array in params.values()])


def train(comm, variant, start, before_step=lambda trainer, step: None, scale=1.0, steps=STEPS):
    """Return the final model.

    `before_step` is also called before `close`. The gradients are multiplied by `scale`.
    """
    with mpiddl.Trainer(start, variant, comm) as trainer:
        for step in range(steps + 1 if trainer.is_worker else 0):
            before_step(trainer, step)
            if step < steps:
                target = trainer.rank + step
                trainer.step({name: scale * (x - target) for name, x in trainer.params.items()})
    return flat(trainer.params)


def assigning(values, at_step, ranks=None):
    def before_step(trainer, step):
        if step == at_step and (ranks is None or trainer.rank in ranks):
            assign(trainer, values)

    return before_step


def anywhere(comm, condition):
    return any(comm.allgather(bool(condition)))


@all_sizes
def test_a_problem_and_components_use_their_freedoms(comm, entries, components):
    def fails(variant):
        job = freedoms.job_of(variant, comm.size, entries, DEVICE)
        return anywhere(comm, differs(lambda: on_host(mpiddl.run(job, comm).x), FREEDOMS))

    tried = variants(comm, components, entries, is_deterministic)
    assert not [str(variant) for variant in tried if fails(variant)]


def write_is_distorted(comm, variant, step, entries=SHORT):
    """Return whether a write gives another model than a trainer that starts from it.

    Only a write before the first step can be compared with gradients. Some variants move a model
    without them, such as `signs`, so the other trainer is put back to its start at the same step.
    """
    written = weights(entries, shift=1)
    scale = float(step == 0)
    write = assigning(written, step)
    with freedoms.using(FREEDOMS):
        found = train(comm, variant, weights(entries), write, scale)
    expected = train(comm, variant, written, write, scale)
    is_worker = comm.rank < comm.size - variant.architecture.servers
    return anywhere(comm, is_worker and not np.allclose(found, expected, 0, 1e-10))


@all_sizes
@pytest.mark.parametrize("step", [0, 2, STEPS])
def test_a_write_that_is_not_refused_takes_effect(comm, entries, components, step):
    fits = keeps_later_writes if step else keeps_writes
    tried = variants(comm, components[:: sweep(quick=2, full=1)], entries, fits)
    assert not [str(one) for one in tried if write_is_distorted(comm, one, step, entries)]


@pytest.mark.parametrize(
    "text",
    [
        "local:2 / allreduce / sgd:0.1>momentum:0.7",
        "local:4 / allreduce / topk:0.25 / sgd:0.1",
        "bsp / ps / sgd:0.1",
        "bsp / gossip:ring,gamma=0.5 / diff+topk:0.25 / sgd:0.1",
    ],
)
def test_a_write_that_is_refused_would_be_distorted(comm, text, monkeypatch):
    variant = mpiddl.Variant.parse(text)
    with pytest.raises((ValueError, mpiddl.PeerFailed), match="read-only"):
        write_is_distorted(comm, variant, step=0)
    monkeypatch.setattr(param_writes, "keeps_writes", lambda variant: True)
    assert write_is_distorted(comm, variant, step=0)
    if "gossip" not in text:  # gossip between equal models changes nothing
        assert write_is_distorted(comm, variant, step=2)


def sharpness_aware(rank, step, x):
    gradient = x - rank - step
    return 0.05 * gradient / namespace(x).sqrt((gradient**2).sum())


def weight_noise(rank, step, x):
    return on_device(np.random.default_rng([rank, step]).normal(scale=0.3, size=x.shape))


def shifting(habit):
    """Shift the weights and undo that before each step."""

    def before_step(trainer, step):
        for x in trainer.params.values():
            shift = habit(trainer.rank, step, x)
            x += shift
            x -= shift

    return before_step


@all_sizes
@pytest.mark.parametrize("habit", [sharpness_aware, weight_noise])
def test_a_shift_that_is_undone_leaves_the_model(comm, entries, components, habit):
    start = weights(entries)
    for variant in variants(comm, components[:: sweep(quick=2, full=1)], entries, keeps_writes):
        found = train(comm, variant, start, shifting(habit), scale=0.0)
        expected = train(comm, variant, start, scale=0.0)
        assert not anywhere(comm, not np.allclose(found, expected, 0, 1e-6)), variant


def test_an_undone_shift_is_noticed_if_bits_are_compared(comm, monkeypatch):
    train(comm, "bsp / allreduce", weights(SHORT), shifting(weight_noise))
    monkeypatch.setattr(replicas, "exceeds_rounding", lambda new, old, *_: bool((new != old).any()))
    with pytest.raises(mpiddl.ConfigurationError, match="replicas"):
        train(comm, "bsp / allreduce", weights(SHORT), shifting(weight_noise))


def masked_model(value):
    """Return float32 weights of `value`, beside a masked logit."""
    model = {"a": np.full(8, value, np.float32), "mask": np.array([-1e9, 0], np.float32)}
    return {name: on_device(array) for name, array in model.items()}


def test_a_large_entry_hides_no_write_of_one_rank(comm):
    write = assigning(masked_model(7), 2, ranks=[0])
    with pytest.raises(mpiddl.ConfigurationError, match="replicas"):
        train(comm, "bsp / allreduce", masked_model(0), write, scale=0.0)


def test_replicas_that_differ_by_more_than_rounding_are_refused(comm):
    def nudge(trainer, step):
        trainer.params["b"][0, 0] += 1e-9 * trainer.rank

    with pytest.raises(mpiddl.ConfigurationError, match="1 of 3 parameters differ"):
        train(comm, "bsp / allreduce", weights(SHORT), nudge)


def clip(trainer, step):
    for array in trainer.params.values():
        array[...] = array.clip(-0.5, 0.5)


@pytest.mark.parametrize(
    "text",
    ["bsp / allreduce / efg+topk:0.5", "local:2 / ps", "local:2", "bsp / gossip:ring"],
)
def test_a_projection_holds_in_the_final_model(comm, text):
    found = train(comm, f"{text} / sgd:0.1", weights(SHORT), clip)
    assert np.abs(found).max() <= 0.5 + 1e-12


def test_workers_may_start_from_weights_of_their_own(comm):
    write = assigning(weights(SHORT, shift=1 + comm.rank), 0)
    found = train(comm, "local:2 / allreduce / sgd:0.1", weights(SHORT), write, scale=0.0)
    shifted = [freedoms.data(3 * SHORT)[1 + rank :][: 3 * SHORT] for rank in range(comm.size)]
    np.testing.assert_allclose(found, np.mean(shifted, axis=0), atol=1e-12)


def test_a_slice_that_is_held_costs_no_copy_of_the_model(comm):
    model = np.ones(200_000)

    def kept_bytes(holds_slice):
        with mpiddl.Trainer(model, "bsp / ps / sgd:0.1", comm) as trainer:
            gradient = trainer.params[:] if holds_slice else model
            tracemalloc.start()
            trainer.step(gradient)
            kept, _ = tracemalloc.get_traced_memory()
            tracemalloc.stop()
        return kept

    assert kept_bytes(holds_slice=True) < kept_bytes(holds_slice=False) + model.nbytes / 2


@pytest.mark.parametrize("saved_step", [0, 1])
@pytest.mark.parametrize("text", ["local:4 / ps", "bsp / gossip:ring", "ssp:1 / allreduce"])
def test_a_checkpoint_keeps_assigned_weights(comm, text, saved_step, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    start = weights(SHORT, shift=1)

    def resume(initial):
        def assign_and_save(trainer, step):
            assigning(start, 0)(trainer, step)
            if step == saved_step:
                trainer.save(folder)

        train(comm, text, initial, assign_and_save)
        return train(comm, text, initial, lambda trainer, step: step or trainer.load(folder))

    np.testing.assert_allclose(resume(weights(SHORT)), resume(start), rtol=0, atol=1e-12)


def test_a_rule_in_place_of_the_variant_is_named(comm):
    with pytest.raises(mpiddl.ConfigurationError, match="RuleOptimizer"):
        mpiddl.Trainer(np.ones(2), lambda worker, state, lr: None, comm)


def test_a_first_gradient_that_is_not_finite_is_blamed_on_the_data(comm):
    with pytest.raises(mpiddl.Diverged, match="not empty") as caught:
        with mpiddl.Trainer(np.ones(2), "bsp / sgd:0.1", comm) as trainer:
            trainer.step(np.full(2, np.nan))
    assert "step size" not in str(caught.value)
