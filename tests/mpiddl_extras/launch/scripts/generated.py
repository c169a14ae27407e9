"""Seeded scripts that mix ordinary actions at any point of a round, against contract_model.py.

A sample shares the jobs of test_launch.py. For the scripts of other seeds, a hundred to a job:

    mpirun -np 3 python -m tests.mpiddl_extras.launch.scripts.generated 0 100
"""

import random
import sys
import tempfile
import warnings
from contextlib import nullcontext
from copy import deepcopy
from datetime import timedelta
from math import inf

import numpy as np
import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from mpi4py import MPI
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl.compression.int8 import MAX_LEVEL
from mpiddl.pytorch import DistributedOptimizer
from mpiddl_extras.ladder import RUNGS
from tests.mpiddl_extras.launch.scripts.contract_model import (
    LAYERS,
    MOMENTUM,
    RATE,
    SIZE,
    Rule,
    Workers,
)
from tests.mpiddl_extras.launch.scripts.in_process import call

WORLD = MPI.COMM_WORLD
RANK = WORLD.rank
SPARSE = Rule(decay=0.7, outer=2, tolerance=1e-5)  # the scale is sent as a float32
ADAPTIVE = SPARSE._replace(decay=0.95, outer=None)
RULES = {
    "bsp / allreduce:auto": Rule(dense_steps=inf),
    "bsp / allreduce:auto / int8": Rule(dense_steps=inf, tolerance=0.03),
    "local:4 / allreduce:auto": Rule(),
    "local:3 / gossip:path": Rule(period=3, architecture="gossip"),
    "sparse_loco_4": SPARSE,
    "auto:dense,sparse_loco_4": SPARSE._replace(dense_steps=4),
    "adaptive_loco_4": ADAPTIVE,
    "auto:adaptive_loco_4": ADAPTIVE._replace(dense_steps=1),
    "local:4 / ps > sgd:0.5": Rule(architecture="ps", outer=0.5),  # after the sign, --outer
    "auto:powersgd": Rule(dense_steps=inf, tolerance=1e-5),
    "powersgd": Rule(dense_steps=inf, tolerance=1e-5),
}
OWN_LOOP_VARIANTS = "adaptive_loco_4", "local:4 / ps > sgd:0.5"
STEPS = ["step"] * 8 + ["accumulate", "skip", "skip"]
BASIC_ACTIONS = [*STEPS, "freeze", "mask", "swap", "load", "evaluate", "save", "resume", "barrier"]
ACTIONS = [*BASIC_ACTIONS, "clamp", "clamp", "reload", "reload", "async_save"]
GRADIENT_ACTIONS = ["spike", "spike", "nan", "nan", "tasks"]  # where gradients are averaged
OWN_LOOP_ACTIONS = [*STEPS, "mask", "load", "clamp", "clamp", "reload", "reload", "async_save"]
LENGTH = 36  # actions
CLAMP = 0.3
SPIKE = 1e4
CLIPPED_NORM = 1e-6  # so small that the weights stay in ROW_SPACE
# For PowerSGD the model has a matrix too. Its rows, and so its gradient's, lie in a space that the
# rung's rank just spans, which leaves only rounding as the gradient's error.
ROW_SPACE = np.random.default_rng(0).standard_normal((4, 24))


def split(weights):
    matrix = weights[SIZE:].reshape(-1, ROW_SPACE.shape[1])
    parts = [weights[layer] for layer in LAYERS] + ([matrix] if matrix.size else [])
    return [torch.tensor(part) for part in parts]


def joined(tensors):
    return torch.cat([tensor.flatten() for tensor in tensors])


class Quadratic(torch.nn.Module):
    def __init__(self, weights):
        super().__init__()
        self.layers = torch.nn.ParameterList(split(weights))

    def forward(self, target, clamps):
        if clamps:  # as an embedding with max_norm does
            self.layers[0].data.clamp_(-CLAMP, CLAMP)
        return (joined(self.layers) - torch.tensor(target)).square().sum() / 2


class Model:
    """A model of the script, beside what the contract `expects` of it."""

    def __init__(self, rule, weights):
        self.expects = Workers(rule, weights, WORLD.size)
        self.saved = weights
        self.state_dicts = None
        self.last_write = -inf
        self.last_reload = -inf
        self.may_be_on_int8 = False

    def build(self):
        self.module = Quadratic(self.saved)
        self.aliases = [parameter.data for parameter in self.module.parameters()]
        self.optimizer = torch.optim.SGD(self.module.parameters(), RATE, MOMENTUM)
        self.distribute()
        if self.state_dicts:
            self.module.load_state_dict(self.state_dicts[0])
            self.optimizer.load_state_dict(self.state_dicts[1])
        self.module.layers[2].requires_grad_(bool(self.expects.trained[SIZE - 1]))
        self.has_stepped = False
        self.lags = False  # a worker may not know yet that it has skipped a step

    def distribute(self):
        self.forward = DDP(self.module, find_unused_parameters=True)
        self.no_sync = self.forward.no_sync

    def step(self, skips):
        if not skips:
            self.optimizer.step()

    def weights(self):
        return joined(self.module.layers).detach().numpy()

    def assign(self, weights, by_state_dict):
        tensors = split(weights)
        if by_state_dict:
            self.module.load_state_dict(
                {f"layers.{index}": own for index, own in enumerate(tensors)}
            )
        else:
            for alias, tensor in zip(self.aliases, tensors, strict=True):
                alias.copy_(tensor)


class Script:
    """The script of `seed`; all ranks draw the same numbers."""

    def __init__(self, seed, variant, actions=ACTIONS):
        self.random = random.Random(seed)
        self.normal = np.random.default_rng(seed).standard_normal
        self.variant, _, self.outer = variant.partition(" > ")
        self.rule = RULES[variant]
        self.actions = actions + GRADIENT_ACTIONS if self.rule.dense_steps == inf else actions
        count = self.random.choice([1, 1, 2])
        self.models = [Model(self.rule, self.draw()) for _ in range(count)]
        self.done = []
        self.faults = []
        self.lines = 0

    def draw(self, *shape):
        """Return random weights."""
        weights = self.normal((*shape, SIZE))
        if "powersgd" not in self.variant:
            return weights
        matrix = self.normal((*shape, *ROW_SPACE.T.shape)) @ ROW_SPACE
        return np.concatenate([weights, matrix.reshape(*shape, -1)], axis=-1)

    def run(self):
        """Return the first fault of each rank that has one."""
        with tempfile.TemporaryDirectory() as folder:
            self.folder = WORLD.bcast(folder)
            self.train_to_the_end()
            self.done.append("close")
            for model in self.models:
                model.expects.show()
                self.check(model)
                if not np.ptp(model.expects.visible(), 0).any():  # as in DDP, a clamp may part them
                    self.check(model, WORLD.bcast(model.weights()), tolerance=1e-12)
            return sum(WORLD.allgather(self.faults[:1]), [])

    def train_to_the_end(self):
        outer = ["--outer", self.outer] if self.outer else []
        while call(self.until_resume, "--variant", self.variant, *outer):
            pass

    def until_resume(self):
        dist.group.WORLD.set_timeout(timedelta(seconds=60))
        for model in self.models:
            model.build()
        return self.act()

    def act(self):
        """Take actions until the end or a resume, and return whether it is a resume."""
        while len(self.done) < LENGTH or not all(model.has_stepped for model in self.models):
            new = [model for model in self.models if not model.has_stepped]
            model = self.random.choice(new or self.models)
            action = "step" if new else self.random.choice(self.actions)
            self.done.append(action + "'" * self.models.index(model))
            if action in STEPS or action == "clamp":
                self.train(model, action)
            else:
                getattr(self, action)(model)
            if not model.lags:
                self.check(model)
            if action == "resume":
                return True
        return False

    def check(self, model, expected=None, tolerance=None):
        expected = model.expects.visible()[RANK] if expected is None else expected
        error = abs(model.weights() - expected).max()
        if not error <= (tolerance or self.rule.tolerance):
            self.faults.append(
                f"{self.variant}: rank {RANK} is off by {error:.2g} after {self.done}"
            )

    def choose(self, *options):
        option = self.random.choice(options)
        self.done[-1] += f" {option}"
        return option

    def on_new_line(self, function):
        """Call `function` from a place of its own, as a script without loops would."""
        self.lines += 1
        exec("\n" * self.lines + "function()")

    def train(self, model, action):
        targets = self.draw(3 if action == "accumulate" else 1, WORLD.size)
        skipping = [self.choose(*range(WORLD.size))] if action == "skip" else []
        clamp = {}
        if action == "clamp" and self.may_write(model):
            clamp[self.choose(*range(WORLD.size))] = CLAMP
        holds_back = (
            self.random.random() < 0.5 or "int8" in self.variant or "powersgd" in self.variant
        )
        model.optimizer.zero_grad()
        for number, target in enumerate(targets, 1):
            with model.no_sync() if holds_back and number < len(targets) else nullcontext():
                (model.forward(target[RANK], RANK in clamp) / len(targets)).backward()
        self.undo_int8(model, targets.mean(0))
        model.step(skips=RANK in skipping or (skipping and model.expects.averages_gradients))
        model.expects.step(targets, skipping, clamp)
        model.lags = bool(skipping)
        model.has_stepped = True
        if skipping:
            self.note_drop(model)

    def note_drop(self, model):
        if self.variant == "auto:powersgd":
            model.may_be_on_int8 = True

    def undo_int8(self, model, targets):
        """Hold the mean to int8's own error and make it exact, so the weights' tolerance stays."""
        if not model.may_be_on_int8:
            return
        own = (model.weights() - targets[RANK]) * model.expects.trained
        gradients = np.array(WORLD.allgather(own))
        level = np.ptp(np.append(gradients, 0)) / MAX_LEVEL
        roundings = 1 if WORLD.size == 2 else 2  # more workers round the mean of a shard again
        for layer, exact in zip(model.module.layers, split(gradients.mean(0)), strict=True):
            if layer.grad is not None:
                if not (layer.grad - exact).abs().max() <= roundings * level / 2:
                    self.faults.append(f"{self.variant}: a mean is off after {self.done}")
                layer.grad.copy_(exact)

    def backward(self, model, targets):
        model.optimizer.zero_grad()
        model.forward(targets[RANK], False).backward()
        if np.isfinite(targets).all():
            self.undo_int8(model, targets)
        return [layer.grad for layer in model.module.layers if layer.grad is not None]

    def spike(self, model):
        """One worker has a corrupt batch of full rank, which the script clips or skips."""
        targets = self.draw(WORLD.size)
        targets[self.choose(*range(WORLD.size))] = SPIKE * self.normal(model.saved.size)
        guard = model.forward.reducer.session.exchange.guard
        is_first = guard and not guard.state_dict()["norms"]["recent"]  # so it cannot be judged
        self.backward(model, targets)
        skips = self.choose("clip", "skip") == "skip"
        if skips and is_first:
            self.note_drop(model)
        torch.nn.utils.clip_grad_norm_(model.module.parameters(), CLIPPED_NORM)
        model.step(skips)
        trained = model.expects.trained

        def clip(gradient):
            return gradient * CLIPPED_NORM / (np.linalg.norm(gradient[trained]) + 1e-6)

        model.expects.step(targets[None], [0] if skips else [], {}, repair=clip)
        model.lags = skips

    def nan(self, model):
        """One entry is NaN on one worker, and the script sets it to zero."""
        targets = self.draw(WORLD.size)
        targets[self.choose(*range(WORLD.size)), self.random.randrange(LAYERS[1].stop)] = np.nan
        for gradient in self.backward(model, targets):
            gradient.nan_to_num_()
        model.step(skips=False)
        model.expects.step(targets[None], [], {}, repair=np.nan_to_num)

    def tasks(self, model):
        """Each task has its own backward pass, and the script combines their means."""
        targets = self.draw(2, WORLD.size)
        first = [gradient.clone() for gradient in self.backward(model, targets[0])]
        for gradient, other in zip(self.backward(model, targets[1]), first, strict=True):
            gradient.add_(other).div_(2)
        model.step(skips=False)
        model.expects.step(targets, [], {})
        self.note_drop(model)

    def freeze(self, model):
        model.expects.trained[LAYERS[2]] ^= True
        model.module.layers[2].requires_grad_(bool(model.expects.trained[SIZE - 1]))

    def may_write(self, model):
        """Writes after almost every step keep more of the residual than the model does."""
        if not self.rule.averages_exactly and model.expects.steps == model.last_write + 1:
            self.done[-1] += " omitted"
            return False
        model.last_write = model.expects.steps
        return True

    def mask(self, model):
        if self.may_write(model):
            pruned = self.random.sample(range(LAYERS[0].stop), self.choose(3, 21))
            model.aliases[0][pruned] *= 0
            model.expects.write(np.where(np.isin(range(model.saved.size), pruned), 0, np.nan))

    def load(self, model):
        expects = model.expects
        unwritten = expects.own if expects.shown is None else expects.shown
        is_current = np.allclose(model.saved[LAYERS[1]], unwritten[0, LAYERS[1]])  # it ends a swap
        if self.may_write(model):
            weights = self.draw()
            if not is_current and self.choose("new", "saved") == "saved":
                weights = model.saved
            model.assign(weights, self.choose("data", "state dict") == "state dict")
            model.expects.write(weights)

    def reload(self, model):
        """Rank 0 saves whatever it holds, and all load that after a barrier."""
        if model.lags:
            self.barrier(model)
        if model.last_reload != model.expects.steps and self.may_write(model):
            model.last_reload = model.expects.steps
            saved = WORLD.bcast(model.module.state_dict() if RANK == 0 else None)
            saved = deepcopy(saved)
            expected = model.expects.visible()[0]
            self.barrier(model)
            model.module.load_state_dict(saved)
            model.expects.load(expected)

    def async_save(self, model):
        """The checkpoint holds the common model."""
        self.on_new_line(lambda: self.start_saving(model).result())
        for other in self.models:
            other.expects.show()
            other.lags = False

    def start_saving(self, model):
        folder = f"{self.folder}/{len(self.done)}"
        return dcp.async_save(model.module.state_dict(), checkpoint_id=folder)

    def swap(self, model):
        """Put a moving average of each worker's own in, and take it out again."""
        if model.lags:
            self.barrier(model)
        average = self.draw(WORLD.size)[RANK]
        by_state_dict = self.choose("data", "state dict") == "state dict"
        swaps = self.choose("all", "rank 0") == "all" or RANK == 0
        backup = model.weights()
        if swaps:
            model.assign(average, by_state_dict)
        meets = self.choose("alone", "barrier") == "barrier"
        if meets:
            self.on_new_line(dist.barrier)
        if swaps:
            self.check(model, average)
            model.assign(backup, by_state_dict)
        if meets:
            self.barrier(model)

    def evaluate(self, model):
        evaluators = self.choose("all", "rank 0")
        if evaluators == "all" or RANK == 0:
            self.on_new_line(model.module.eval)
            model.module.train()
        if evaluators == "all":
            model.expects.show()
            model.lags = False
        else:
            self.barrier(model)

    def barrier(self, model):
        self.on_new_line(dist.barrier)
        for other in self.models:
            other.expects.show()
            other.lags = False

    def save(self, model):
        self.barrier(model)
        model.saved = WORLD.bcast(joined(model.module.state_dict().values()).numpy())

    def resume(self, model):
        if any(other.lags for other in self.models):
            self.barrier(model)
        for other in self.models:
            other.state_dicts = deepcopy((other.module.state_dict(), other.optimizer.state_dict()))


class OwnLoopModel(Model):
    """A model under DistributedOptimizer, whose script skips a step as the manual says."""

    def __init__(self, script):
        super().__init__(script.rule, script.draw())
        self.script = script

    def distribute(self):
        self.forward = self.module
        self.optimizer = DistributedOptimizer(
            self.module, self.optimizer, self.script.variant, outer=self.script.outer or None
        )
        self.no_sync = self.optimizer.no_sync

    def step(self, skips):
        if skips:
            self.optimizer.zero_grad()
        self.optimizer.step()


class OwnLoop(Script):
    """A script without `launch`, which trains on while async_save uses the default Gloo group."""

    def __init__(self, seed, variant):
        super().__init__(seed, variant, OWN_LOOP_ACTIONS)
        self.models = [OwnLoopModel(self)]
        self.saving = None

    def train_to_the_end(self):
        store = f"file://{self.folder}/store"
        dist.init_process_group("gloo", store, rank=RANK, world_size=WORLD.size)
        (model,) = self.models
        model.build()
        with model.optimizer:
            self.async_save(model)
            self.act()
        self.saving.result()
        WORLD.Barrier()
        dist.destroy_process_group()

    def train(self, model, action):
        super().train(model, action)
        model.lags = False
        model.expects.late_zeros[:] = False

    def barrier(self, model):
        WORLD.Barrier()  # each worker keeps its own model

    def async_save(self, model):
        if self.saving:
            self.saving.result()
        self.saving = self.start_saving(model)


KINDS = [(Script, name) for name in RULES] + [(OwnLoop, name) for name in OWN_LOOP_VARIANTS]


def script_of(seed):
    kind, variant = KINDS[seed % len(KINDS)]
    return kind(seed, variant)


@pytest.mark.parametrize("seed", range(len(KINDS)))
def test_a_generated_script_keeps_the_contract(seed):
    assert script_of(seed + 100 * WORLD.size).run() == []


@pytest.mark.parametrize(
    ("seed", "variant"),
    [
        pytest.param(1316, "sparse_loco_4", id="mask on a resumed common model"),
        pytest.param(1523, "local:3 / gossip:path", id="mask after a swap"),
        pytest.param(1524, "sparse_loco_4", id="mask before a swap"),
        pytest.param(1078, "adaptive_loco_4", id="rollback of unmoved layers"),
        pytest.param(1495, "auto:adaptive_loco_4", id="swap after loads"),
        pytest.param(1987, "local:3 / gossip:path", id="mask before a late round"),
    ],
)
def test_a_write_that_resembles_another_kind(seed, variant):
    assert Script(seed, variant, BASIC_ACTIONS).run() == []


def test_generated_scripts_notice_a_write_that_is_taken_for_an_update(monkeypatch):
    monkeypatch.setattr("mpiddl_extras.pytorch.local_steps.writes.Writes.take", lambda writes: None)
    assert any(Script(seed, "sparse_loco_4", BASIC_ACTIONS).run() for seed in range(4))


def test_generated_scripts_notice_a_spike_that_is_compressed(monkeypatch):
    monkeypatch.setattr("mpiddl_extras.pytorch.gradients.spikes.SPIKE_FACTOR", inf)
    script = Script(0, "powersgd", ["step", "step", "spike"] * 8)
    assert script.run(), script.done


def test_generated_scripts_notice_a_step_down_to_fewer_bits(monkeypatch):
    actions = ["step", "skip"] * 100
    assert Script(0, "auto:powersgd", actions).run() == []
    coarse = RUNGS["int8"]._replace(variant="bsp / allreduce:auto / qsgd:64")
    monkeypatch.setitem(RUNGS, "int8", coarse)
    assert any("a mean is off" in fault for fault in Script(0, "auto:powersgd", actions).run())


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    seeds = range(*map(int, sys.argv[1:]))
    failed = 0
    for seed in seeds:
        faults = script_of(seed).run()
        failed += bool(faults)
        if faults and RANK == 0:
            print(f"seed {seed}: {faults[0]}", flush=True)
    if RANK == 0:
        print(f"{failed} of {len(seeds)} scripts broke the contract")
    sys.exit(failed > 0)
