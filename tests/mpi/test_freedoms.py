"""Under MPI too, a program that uses a freedom gets the cautious result, or is told once.

On the emulator of CuPy, tests/cupy runs this file with FREEDOMS_DEVICE=cuda.
"""

import os
import re
import tracemalloc
import warnings

import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import namespace, on_host
from mpiddl.runtime import common_start, param_writes, replicas
from mpiddl.runtime.common_start import CommonStart
from mpiddl.runtime.param_writes import ParamWrites
from tests import freedoms
from tests.freedoms import COMPONENTS, FREEDOMS, LONG, MEDIUM, SHORT, differs, variants_with
from tests.sampling import sweep

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.filterwarnings("ignore")]
DEVICE = os.environ.get("FREEDOMS_DEVICE", "cpu")
ABOUT_WRITES = "written to params|replicas of the model differ"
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


def on_device(array):
    problem = mpiddl.problems.to_device(freedoms.ThreeLayers(1), DEVICE)
    return namespace(problem.start()).asarray(array)


def variants(components, ranks, entries, accepts):
    def fits(variant):
        return accepts(variant) and (DEVICE == "cpu" or not variant.architecture.shares_memory)

    count = sweep(quick=1, full=3)
    found = [one for part in components for one in variants_with(part, count, ranks, entries, fits)]
    assert found
    return found


def is_deterministic(variant):
    return not variant.timing_dependent


def decays(variant):
    """Weight decay moves a model without gradients, so that the number of updates matters."""
    configs = variant.optimizers.inner, variant.optimizers.outer
    return any(getattr(config, "weight_decay", 0) for config in configs)


def is_repeatable(variant):
    """Without gradients, even an asynchronous run keeps its start if it sends it exactly."""
    parts = variant.channel, getattr(variant.architecture, "down", "identity")
    keeps_start = set(map(str, parts)) == {"identity"} and not decays(variant)
    return is_deterministic(variant) or keeps_start


def keeps_still(variant):
    """Return whether a run without gradients ends at its start."""
    sends_models = not variant.architecture.sends_gradients or variant.optimizers.inner is None
    is_exact = str(variant.channel) == "identity" or not sends_models
    return is_repeatable(variant) and is_exact and not decays(variant)


def weights(entries, shift=0):
    values = freedoms.data(3 * entries)[shift:][: 3 * entries].reshape(3, -1, 4)
    return {name: on_device(layer) for name, layer in zip("abc", values, strict=True)}


def assign(trainer, values):
    for name, array in trainer.params.items():
        array[...] = values[name]


def is_writable(trainer):
    return getattr(trainer.params["a"].flags, "writeable", True)


def train(comm, variant, start, before_step=lambda trainer, step: None, scale=1.0, steps=STEPS):
    """Return the final model, and the warnings about writes of all ranks.

    `before_step` is also called before `close`. The gradients are multiplied by `scale`.
    """
    with warnings.catch_warnings(record=True, action="always") as caught:
        with mpiddl.Trainer(start, variant, comm) as trainer:
            for step in range(steps + 1 if trainer.is_worker else 0):
                before_step(trainer, step)
                if step < steps:
                    target = trainer.rank + step
                    trainer.step({name: scale * (x - target) for name, x in trainer.params.items()})

    own = [str(one.message) for one in caught if re.search(ABOUT_WRITES, str(one.message))]
    model = np.concatenate([on_host(array).ravel() for array in trainer.params.values()])
    return model, [text for texts in comm.allgather(own) for text in texts]


def assigning(values, at_step, ranks=None):
    def before_step(trainer, step):
        if step == at_step and (ranks is None or trainer.rank in ranks):
            assign(trainer, values)

    return before_step


def writable(comm, variants):
    def has_writable_params(variant):
        with mpiddl.Trainer(weights(SHORT), variant, comm) as trainer:
            if trainer.is_worker:
                trainer.step(weights(SHORT))
            is_locked = not is_writable(trainer)
        return not anywhere(comm, is_locked)

    return [one for one in variants if one.optimizers.inner or has_writable_params(one)]


def anywhere(comm, condition):
    return any(comm.allgather(bool(condition)))


@all_sizes
def test_a_problem_and_components_use_their_freedoms(comm, entries, components):
    def fails(variant):
        job = freedoms.job_of(variant, comm.size, entries, DEVICE)
        return anywhere(comm, differs(lambda: on_host(mpiddl.run(job, comm).x), FREEDOMS))

    tried = variants(components, comm.size, entries, is_deterministic)
    assert not [str(variant) for variant in tried if fails(variant)]


def start_is_lost(comm, variant, entries=SHORT):
    """Return whether assigned weights give another model than the constructor's, or a warning."""
    start = weights(entries, shift=1)
    scale = float(is_deterministic(variant))
    expected, warned = train(comm, variant, start, scale=scale)
    with freedoms.using(FREEDOMS):
        found, told = train(comm, variant, weights(entries), assigning(start, 0), scale)

    tolerance = 0 if is_deterministic(variant) else 1e-12
    return anywhere(comm, warned or told or not np.allclose(found, expected, 0, tolerance))


@all_sizes
def test_weights_assigned_before_the_first_step_are_the_start(comm, entries, components):
    tried = variants(components, comm.size, entries, is_repeatable)
    assert not [str(variant) for variant in tried if start_is_lost(comm, variant, entries)]


def write_is_lost_silently(comm, variant, step, entries=SHORT):
    """Without gradients, the model after a write must be that of a trainer that starts from it."""
    written = weights(entries, shift=1)
    found, told = train(comm, variant, weights(entries), assigning(written, step), scale=0.0)
    if told:
        return len(told) > 1
    if step == STEPS:  # no step follows
        expected = np.concatenate([on_host(array).ravel() for array in written.values()])
    else:
        expected, _ = train(comm, variant, written, scale=0.0)
    is_worker = comm.rank < comm.size - variant.architecture.servers
    return anywhere(comm, is_worker and not np.allclose(found, expected, 0, 1e-12))


@all_sizes
@pytest.mark.parametrize("step", [2, STEPS])
def test_a_later_write_takes_effect_or_is_told_once(comm, entries, components, step):
    tried = writable(
        comm, variants(components[:: sweep(quick=3, full=1)], comm.size, entries, keeps_still)
    )
    assert not [str(one) for one in tried if write_is_lost_silently(comm, one, step, entries)]


def sharpness_aware(rank, step, x):
    gradient = x - rank - step
    return 0.05 * gradient / namespace(x).sqrt((gradient**2).sum())


def weight_noise(rank, step, x):
    return on_device(np.random.default_rng([rank, step]).normal(scale=0.3, size=x.shape))


def shifting(habit, start=None):
    """Shift the weights and undo that before each step, after assigning `start` if it is given."""

    def before_step(trainer, step):
        if step == 0 and start:
            assign(trainer, start)
        for x in trainer.params.values() if is_writable(trainer) else ():
            shift = habit(trainer.rank, step, x)
            x += shift
            x -= shift

    return before_step


def shift_is_noticed(comm, variant, habit, entries=SHORT):
    """Return whether an undone shift draws a warning, or loses the weights that were assigned."""
    start = weights(entries, shift=1)
    _, told = train(comm, variant, start, shifting(habit))
    found, told_too = train(comm, variant, weights(entries), shifting(habit, start), scale=0.0)
    if told or told_too:
        return True
    if not (keeps_still(variant) and str(variant.channel) == "identity"):
        return False  # a compressor can magnify the errors
    expected, _ = train(comm, variant, start, scale=0.0)
    return anywhere(comm, not np.allclose(found, expected, 0, 1e-6))


@all_sizes
@pytest.mark.parametrize("habit", [sharpness_aware, weight_noise])
def test_a_shift_that_is_undone_is_no_write(comm, entries, components, habit):
    def has_own_params(variant):
        return variant.optimizers.inner or not variant.architecture.shares_memory

    tried = variants(components[:: sweep(quick=2, full=1)], comm.size, entries, has_own_params)
    assert not [str(one) for one in tried if shift_is_noticed(comm, one, habit, entries)]


@pytest.mark.parametrize(
    ("text", "module"),
    [
        ("local:2 / allreduce / sgd:0.1>momentum:0.7", param_writes),
        ("bsp / tracking:complete / diff+topk:0.5", common_start),
        ("bsp / allreduce", replicas),
    ],
)
def test_an_undone_shift_is_noticed_if_bits_are_compared(comm, text, module, monkeypatch):
    variant = mpiddl.Variant.parse(text)
    assert not shift_is_noticed(comm, variant, weight_noise)
    monkeypatch.setattr(module, "exceeds_rounding", lambda new, old, *_: bool((new != old).any()))
    assert shift_is_noticed(comm, variant, weight_noise)


def masked_model(value):
    """Return float32 weights of `value`, beside a masked logit."""
    model = {"a": np.full(8, value, np.float32), "mask": np.array([-1e9, 0], np.float32)}
    return {name: on_device(array) for name, array in model.items()}


@pytest.mark.parametrize("value", [7, 1e-6, 1e-30])
@pytest.mark.parametrize(
    "text", ["asp / ps", "asp / gossip:complete", "ssp:1,period=2 / sgd:0.1>momentum:0.7"]
)
def test_an_assigned_start_is_kept_however_small(comm, text, value):
    found, told = train(comm, text, masked_model(0), assigning(masked_model(value), 0), scale=0.0)
    assert not told
    assert not anywhere(comm, not np.allclose(found[:8], value, rtol=1e-5, atol=0))


def test_a_small_start_outlasts_an_undone_shift(comm):
    small = {name: 1e-13 + 0 * x for name, x in weights(SHORT).items()}
    zeros = {name: 0 * x for name, x in small.items()}
    found, told = train(comm, "bsp / ps", zeros, shifting(weight_noise, small), scale=0.0)
    assert not told
    np.testing.assert_allclose(found, 1e-13, rtol=0.01)


@pytest.mark.parametrize("text", ["diloco:period=2", "bsp / allreduce"])
def test_a_large_entry_hides_no_later_write(comm, text):
    write = assigning(masked_model(7), 2, ranks=[0])
    assert train(comm, text, masked_model(0), write, scale=0.0)[1]


def test_replicas_that_differ_by_more_than_rounding_are_told(comm):
    def nudge(trainer, step):
        trainer.params["b"][0, 0] += 1e-9 * trainer.rank

    _, told = train(comm, "bsp / allreduce", weights(SHORT), nudge)
    assert "1 of 3 parameters differ" in told[0]


def test_the_checks_fail_without_the_librarys_care(comm, monkeypatch):
    variant = mpiddl.Variant.parse("local:2 / allreduce / sgd:0.1>momentum:0.7")
    assert not start_is_lost(comm, variant)
    assert not write_is_lost_silently(comm, variant, step=2)

    monkeypatch.setattr(CommonStart, "before_step", lambda self: iter(()))
    monkeypatch.setattr(CommonStart, "before_meeting", lambda self: iter(()))
    monkeypatch.setattr(ParamWrites, "is_written", lambda self: False)
    assert start_is_lost(comm, variant)
    assert write_is_lost_silently(comm, variant, step=2)


def clip(trainer, step):
    for array in trainer.params.values():
        array[...] = array.clip(-0.5, 0.5)


@pytest.mark.parametrize(
    "text",
    ["bsp / allreduce / efg+topk:0.5", "local:2 / ps", "local:2", "bsp / gossip:ring"],
)
def test_a_projection_that_is_exact_draws_no_warning(comm, text):
    found, told = train(comm, f"{text} / sgd:0.1", weights(SHORT), clip)
    assert not told
    assert np.abs(found).max() <= 0.5 + 1e-12


@pytest.mark.parametrize("step", [0, 2])
@pytest.mark.parametrize(
    "text", ["diloco:period=4", "asp / ps / sgd:0.1>sgd:1", "asp / gossip:complete"]
)
def test_a_write_on_the_last_rank_alone_is_told(comm, text, step):
    last = comm.size - 1
    write = assigning(weights(SHORT, shift=1), step, ranks=[last])

    def write_and_meet(trainer, step):  # a writer must not wait for a rank that is in this call
        write(trainer, step)
        mpiddl.allreduce(0.0, comm=comm)

    _, (told,) = train(comm, text, weights(SHORT), write_and_meet)
    assert told.startswith(f"rank {last} ")


def test_workers_may_start_from_weights_of_their_own(comm):
    write = assigning(weights(SHORT, shift=1 + comm.rank), 0)
    found, told = train(comm, "local:2 / allreduce / sgd:0.1", weights(SHORT), write, scale=0.0)
    shifted = [freedoms.data(3 * SHORT)[1 + rank :][: 3 * SHORT] for rank in range(comm.size)]
    assert not told
    np.testing.assert_allclose(found, np.mean(shifted, axis=0), atol=1e-12)


def test_local_steps_from_assigned_weights_wait_for_nobody(comm):
    def step_in_turn(trainer, step):
        if step == 0:
            assign(trainer, weights(SHORT, shift=1))
        if step == (trainer.rank == 0):  # the others begin once rank 0 has taken its first step
            mpiddl.allreduce(0.0, comm=comm)

    found, told = train(comm, "diloco:period=4", weights(SHORT), step_in_turn)
    assert not told
    assert np.array_equal(found, train(comm, "diloco:period=4", weights(SHORT, shift=1))[0])


ASYNCHRONOUS = [
    "asp / ps / sgd:0.1",
    "asp:period=4 / ps / sgd:0.1",
    "asp:period=2 / ps:down=diff+topk:0.5 / none>sgd:0.1",
    "asp / pairwise:complete / sgd:0.1",
    "asp / gossip:complete / sgd:0.1",
    "asp / allreduce:quorum=1 / sgd:0.1",
    "bsp / ps:backup=1 / sgd:0.1",
]


def train_on_shards(comm, text, batches, assigns_late=False):
    """Assign the optimum, take `batches[rank]` steps, and meet in the script's own barrier.

    Return whether the optimum is lost, and the warnings of all ranks.
    """
    optimum = weights(SHORT, shift=1)
    with warnings.catch_warnings(record=True, action="always") as caught:
        with mpiddl.Trainer(weights(SHORT), text, comm, timeout=60) as trainer:
            steps = batches[trainer.rank]
            if trainer.is_worker and (steps or not assigns_late):
                assign(trainer, optimum)
            for _ in range(steps):
                trainer.step({name: x - optimum[name] for name, x in trainer.params.items()})
            comm.allgather(None)
            if not steps and assigns_late:
                assign(trainer, optimum)

    own = [str(one.message) for one in caught if re.search(ABOUT_WRITES, str(one.message))]
    errors = [np.abs(on_host(x - optimum[name])).max() for name, x in trainer.params.items()]
    return anywhere(comm, max(errors) > 1e-12), [one for one in comm.allgather(own) if one]


@pytest.mark.parametrize(("last", "assigns_late"), [(1, False), (0, False), (0, True)])
@pytest.mark.parametrize("text", ASYNCHRONOUS)
def test_assigned_weights_make_no_worker_wait_for_a_short_shard(comm, text, last, assigns_late):
    batches = [6] * (comm.size - 1) + [last]
    assert train_on_shards(comm, text, batches, assigns_late) == (False, [])


def test_assigned_weights_make_no_pipeline_wait_for_a_short_round(comm):
    batches = [4] * (comm.size - 1) + [3]
    assert train_on_shards(comm, "ssp:1,period=4 / allreduce / sgd:0.1", batches) == (False, [])


def pipeline_with_head_start(comm, early, before_step):
    """Return what `train` does, if the rank `early` finishes a round before the others begin."""

    def in_turn(trainer, step):
        if step == (2 if trainer.rank == early else 0):
            comm.allgather(None)
        before_step(trainer, step)

    return train(comm, "ssp:1,period=2 / allreduce / sgd:0.1", weights(SHORT), in_turn, steps=7)


@pytest.mark.parametrize("habit", ["assign", "shift"])
def test_a_pipeline_gives_the_same_bits_whichever_rank_is_late(comm, habit):
    def large_noise(rank, step, x):  # its rounding errors outlast those of the steps
        return 1000 * weight_noise(rank, step, x)

    habits = {"assign": assigning(weights(SHORT, shift=1), 0), "shift": shifting(large_noise)}
    first, told = pipeline_with_head_start(comm, 0, habits[habit])
    last, told_too = pipeline_with_head_start(comm, comm.size - 1, habits[habit])
    assert not told + told_too
    assert np.array_equal(first, last)
    assert all(np.array_equal(first, other) for other in comm.allgather(first))


def test_unequal_weights_travel_in_the_first_update_of_a_pipeline(comm):
    """The write then acts like a first gradient that leads to the same weights."""
    lr = 0.5
    start = np.ones(4)
    own = start + comm.rank + 1

    def final_model(assigns):
        with mpiddl.Trainer(start, f"ssp:1,period=2 / allreduce / sgd:{lr}", comm) as trainer:
            if assigns:
                trainer.params[...] = own
            trainer.step((trainer.params - own) / lr)
            comm.allgather(None)  # all have begun before one ends its round
            for _ in range(7):
                trainer.step(trainer.params)
        return trainer.params

    assert np.array_equal(final_model(assigns=True), final_model(assigns=False))


@pytest.mark.parametrize("early", [0, 1])
def test_a_start_that_a_worker_of_a_pipeline_lacks_is_told(comm, early):
    write = assigning(weights(SHORT, shift=1), 0, ranks=[0])
    found, (told,) = pipeline_with_head_start(comm, early, write)
    assert told.startswith("rank 0 ")
    assert all(np.array_equal(found, other) for other in comm.allgather(found))


@pytest.mark.parametrize("text", ["bsp / ps:servers=1 / sgd:0.1", "local:2 / ps:servers=1"])
def test_assigned_weights_do_not_wait_for_a_call_of_serve(comm, text):
    assert train_on_shards(comm, text, [4] * (comm.size - 1) + [0]) == (False, [])


@pytest.mark.parametrize("assigns_late", [False, True])
@pytest.mark.parametrize(
    "text", ["ssp:2 / gossip:complete / sgd:0.1", "asp / gossip:complete / sgd:0.1>momentum:0.7"]
)
def test_gossip_from_assigned_weights_needs_no_thread(comm, text, assigns_late, monkeypatch):
    monkeypatch.setattr(mpiddl.Trainer, "_start_thread", lambda self, interval: None)
    batches = [2] * (comm.size - 1) + [0]
    assert train_on_shards(comm, text, batches, assigns_late) == (False, [])


DEDICATED_SERVER = [
    "asp / ps:servers=1 / sgd:0.1",
    "asp:period=2 / ps:servers=1 / ef+topk:0.5 / layerwise / sgd:0.1",
    "ssp:4 / ps:servers=1 / momentum:0.1",
    "asp / dc_asgd:servers=1 / sgd:0.1",
    "asp:period=2 / easgd:servers=1 / sgd:0.1",
    "bsp / ps:servers=1,backup=1 / sgd:0.1",
]


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize("assigns_late", [False, True])
@pytest.mark.parametrize("text", DEDICATED_SERVER)
def test_a_dedicated_server_needs_no_thread_of_an_idle_worker(
    comm, text, assigns_late, monkeypatch
):
    if comm.rank == comm.size - 2:
        monkeypatch.setattr(mpiddl.Trainer, "_start_thread", lambda self, interval: None)
    batches = [4] * (comm.size - 2) + [0, 0]
    assert train_on_shards(comm, text, batches, assigns_late) == (False, [])


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize("writer", [0, 1])
def test_a_start_that_one_worker_lacks_is_told_under_a_dedicated_server(comm, writer):
    start = weights(SHORT)
    with warnings.catch_warnings(record=True, action="always") as caught:
        with mpiddl.Trainer(start, "asp / ps:servers=1 / sgd:0.1", comm, timeout=60) as trainer:
            for worker in 0, 1:  # in turn
                if trainer.rank == worker == writer:
                    assign(trainer, weights(SHORT, shift=1))
                if trainer.rank == worker:
                    trainer.step({name: 0 * x for name, x in start.items()})
                comm.allgather(None)

    (told,) = comm.allgather([str(one.message) for one in caught])[0]
    assert told.startswith(f"rank {writer} ")
    expected = weights(SHORT, shift=int(writer == 0))  # a late writer does not undo the training
    assert np.array_equal(on_host(trainer.params["a"]), on_host(expected["a"]))


@pytest.mark.parametrize("text", ["asp / ps / sgd:0.1", "asp / pairwise:complete / sgd:0.1"])
def test_a_late_worker_without_the_assigned_weights_names_the_writer(comm, text):
    def start_alone(trainer, step):
        assigning(weights(SHORT, shift=1), 0, ranks=[0])(trainer, step)
        if step == (trainer.rank == 0):  # the others begin once rank 0 has taken its first step
            comm.allgather(None)

    _, (told,) = train(comm, text, weights(SHORT), start_alone)
    assert told.startswith("rank 0 ")


@pytest.mark.parametrize("text", ["bsp / ps", "asp / ps", "asp / gossip:complete"])
def test_weights_of_a_workers_own_are_told(comm, text):
    write = assigning(weights(SHORT, shift=1 + comm.rank), 0)
    _, (told,) = train(comm, text, weights(SHORT), write)
    assert "other weights" in told


@pytest.mark.skipif(DEVICE != "cpu", reason="shared memory is on the host")
def test_weights_that_a_later_rank_overwrites_in_shared_memory_are_told(comm, monkeypatch):
    find_write = CommonStart._find_write

    def find_and_let_the_others_write(common_start, outlasts_step):
        find_write(common_start, outlasts_step)
        if comm.rank == 0:
            comm.allgather(None)

    def write_in_turn(trainer, step):
        if step == 0 and comm.rank > 0:
            comm.allgather(None)
        assigning(weights(SHORT, shift=1 + (comm.rank > 0)), 0)(trainer, step)

    monkeypatch.setattr(CommonStart, "_find_write", find_and_let_the_others_write)
    _, (told,) = train(comm, "bsp / shared / sgd:0.1", weights(SHORT), write_in_turn)
    assert "other weights" in told


@pytest.mark.skipif(DEVICE != "cpu", reason="CuPy's arrays are never read-only")
@pytest.mark.parametrize(("entries", "written"), [(SHORT, (0, 1)), (MEDIUM, ...)])
def test_a_write_through_an_earlier_slice_is_told_under_servers(comm, entries, written):
    """Of a long model, only a sample is compared."""
    slices = []

    def write_once(trainer, step):
        if step == 0:
            slices.append(trainer.params["b"][1:])
        if step == 2:
            slices[0][written] = 7

    _, (told,) = train(comm, "bsp / ps / sgd:0.1", weights(entries), write_once)
    assert "lost" in told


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
@pytest.mark.parametrize(
    "text",
    ["diloco:period=4", "bsp / tracking:complete / diff+topk:0.5", "bsp / ps", "ssp:1,period=2"],
)
def test_assigned_weights_are_the_start_of_a_checkpoint(comm, text, saved_step, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    start = weights(SHORT, shift=1)

    def resume(initial):
        def assign_and_save(trainer, step):
            assigning(start, 0)(trainer, step)
            if step == saved_step:
                trainer.save(folder)

        train(comm, text, initial, assign_and_save)
        return train(comm, text, initial, lambda trainer, step: step or trainer.load(folder))

    found, told = resume(weights(SHORT))
    assert not told
    assert np.array_equal(found, resume(start)[0])


@pytest.mark.parametrize("text", ["local:4 / none>sgd:0.1", "ssp:1 / allreduce / sgd:0.1"])
def test_a_last_write_that_close_changes_is_told(comm, text):
    _, (told,) = train(comm, text, weights(SHORT), assigning(weights(SHORT, shift=1), STEPS))
    assert "after close()" in told


def test_a_channel_that_cannot_restart_is_named(comm, monkeypatch):
    monkeypatch.setattr(freedoms.Scaled, "has_reference", True, raising=False)
    text = "bsp / gossip:ring / scaled+identity / sgd:0.1"
    _, (told,) = train(comm, text, weights(SHORT), assigning(weights(SHORT, shift=1), 0))
    assert "ScaledState has no method restart" in told


def test_assigned_weights_outlast_a_close_without_a_step(comm):
    start = weights(SHORT, shift=1)
    text = "asp / ps:servers=1 / sgd:0.1>sgd:1"
    found, told = train(comm, text, weights(SHORT), assigning(start, 0), steps=0)
    assert not told
    assert np.array_equal(found, freedoms.data(3 * SHORT)[1:][: 3 * SHORT])


@pytest.mark.parametrize("saved_step", [0, 3])
@pytest.mark.parametrize("text", ["diloco:period=2", "asp / pairwise:complete / sgd:0.1"])
def test_the_librarys_own_changes_are_no_writes(comm, text, saved_step, tmp_path):
    folder = comm.allgather(tmp_path)[0]

    def save_and_load(trainer, step):
        with trainer.mean_model():
            pass
        if step == saved_step:
            trainer.save(folder)
        if step == 4:
            trainer.load(folder)

    def load(trainer, step):
        if step == 0:
            trainer.load(folder)

    assert not train(comm, text, weights(SHORT), save_and_load)[1]
    assert not train(comm, text, weights(SHORT, shift=1), load)[1]


def test_a_write_in_a_checkpoint_is_told_to_the_job_that_resumes(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]

    def write_and_save(trainer, step):
        if step == 2:
            clip(trainer, step)
            trainer.save(folder)

    def load(trainer, step):
        if step == 0:
            trainer.load(folder)

    assert not train(comm, "diloco:period=2", weights(SHORT), write_and_save, steps=2)[1]
    assert len(train(comm, "diloco:period=2", weights(SHORT), load)[1]) == 1


def test_a_write_of_one_worker_is_told_to_a_smaller_job_that_resumes(comm, tmp_path):
    from mpi4py.MPI import COMM_SELF

    folder = comm.allgather(tmp_path)[0]

    def write_and_save(trainer, step):
        if step == 2:
            if trainer.rank == 0:
                clip(trainer, step)
            trainer.save(folder)

    train(comm, "diloco:period=2", weights(SHORT), write_and_save, steps=2)
    if comm.rank == 0:
        with mpiddl.Trainer(weights(SHORT), "diloco:period=2", COMM_SELF) as trainer:
            trainer.load(folder)
            with pytest.warns(UserWarning, match=ABOUT_WRITES):
                trainer.step(weights(SHORT))


def test_a_close_within_a_round_is_no_write_to_the_job_that_resumes(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    text = "asp:period=4 / ps / sgd:0.1"

    def save_at_the_end(trainer, step):
        if step == 9:
            trainer.save(folder)

    train(comm, text, weights(SHORT), save_at_the_end, steps=9 if comm.rank else 6)
    assert not train(comm, text, weights(SHORT), lambda one, step: step or one.load(folder))[1]


def test_a_recurring_write_to_one_entry_of_a_long_model_is_found(comm):
    def prune(trainer, step):
        if step:
            trainer.params["b"][1, 1] = 0

    _, told = train(comm, "diloco:period=64", weights(MEDIUM), prune, steps=64)
    assert len(told) == 1


@pytest.mark.skipif(DEVICE != "cpu", reason="a GPU's memory is not shared")
@pytest.mark.parametrize("step", [0, 2])
def test_a_decay_of_the_shared_model_is_told(comm, step):
    with warnings.catch_warnings(record=True, action="always") as caught:
        with mpiddl.Trainer(np.ones(4), "bsp / shared / sgd:0.1", comm) as trainer:
            for _ in range(step):
                trainer.step(np.zeros(4))
            trainer.params *= 0.9
            trainer.step(np.zeros(4))
    told = [one for one in caught if "Use allreduce" in str(one.message)]
    assert len(told) == (comm.rank == 0)


def test_a_rule_in_place_of_the_variant_is_named(comm):
    with pytest.raises(mpiddl.ConfigurationError, match="RuleOptimizer"):
        mpiddl.Trainer(np.ones(2), lambda worker, state, lr: None, comm)


def test_a_first_gradient_that_is_not_finite_is_blamed_on_the_data(comm):
    with pytest.raises(mpiddl.Diverged, match="not empty") as caught:
        with mpiddl.Trainer(np.ones(2), "bsp / sgd:0.1", comm) as trainer:
            trainer.step(np.full(2, np.nan))
    assert "step size" not in str(caught.value)
