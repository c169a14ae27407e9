"""Made-up programs that subclass public classes. Each leaves a list of numbers in `RESULT`.

Every override changes those numbers, so they differ if a release stops calling it.
"""

import random

IMPORTS = """\
import dataclasses, tempfile
import numpy as np
import mpiddl
from mpiddl.architecture import architectures
from mpiddl.compression import BaseCompressor, Contractive, channel_types, compressors
from mpiddl.compression.wire import WireFormat
from mpiddl.layout import BucketPlan
from mpiddl.optim import optimizers
from mpiddl.problems.logistic import LogisticRegression
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Layer, Sequential
from mpiddl.problems.parts.dense import Dense
from mpiddl.problems.tabular import RidgeRegression, SoftmaxRegression
from mpiddl.registry import ComponentSpec
from mpiddl.schedule import schedules
from mpiddl.synchronization import synchronizations

ROWS = np.random.default_rng(0).normal(size=(48, 6))
ROWS[:, -1] = ROWS[:, 0] > ROWS[:, 1]

def network(cls=NeuralNetwork, first=Dense, container=Sequential, between=()):
    return cls("mine", 3, 0, ROWS, ROWS, container(first(5, 8), *between, Dense(8, 2)), 0.01)

def train(variant, problem=None):
    result = mpiddl.simulate(mpiddl.Run(variant, problem or network(), 5))[0]
    curve = result.curve
    return [result.x @ np.cos(np.arange(result.x.size)), curve["loss"][-1], curve["bytes"][-1]]
"""

# Overrides, by method. FACTOR is drawn for each program.
ENCODE = "def encode(self, v, payload, key): return super().encode(FACTOR * v, payload, key)"
DECODE = "def decode(self, payload, out, key): super().decode(payload, out, key); out *= FACTOR"
OPEN_CHANNEL = """def open(self, like, key, start=None):
        return super().open(like, key._replace(seed=7), start)"""
OPEN_OPTIMIZER = """def open(self, like, layers):
        inner = super().open(like, layers)
        if inner is self:  # it has no state
            inner = super()
        class Damped:
            def apply(self, x, direction, t):
                before = x.copy()
                inner.apply(x, direction, t)
                x[...] = before + FACTOR * (x - before)
        return Damped()"""
PLAN = """def plan(self, layout, itemsize):
        return BucketPlan.from_groups(layout, [range(1), range(1, len(layout.names))])"""
STEPS = """def steps(self, clock): return 1 + clock % 2
    def start(self, clock): return clock + clock // 2"""
OPEN_EXCHANGE = """def open(self, context):
        key = context.key._replace(seed=7)
        return super().open(dataclasses.replace(context, key=key))"""
PROBLEM_METHODS = {
    "start": "def start(self): return super().start() + FACTOR",
    "batch": "def batch(self, worker, step): return super().batch(0, step // 2)",
    "gradient": """def gradient(self, x, batch, out):
        events = list(super().gradient(x, batch, out))
        out *= FACTOR
        yield from events""",
    "loss": "def loss(self, x): return FACTOR * super().loss(x)",
}
PROBLEMS = {
    "LogisticRegression": "Mine.from_arrays(ROWS[:, :-1], ROWS[:, -1], 3, 0)",
    "RidgeRegression": "Mine('mine', 3, 0, ROWS)",
    "SoftmaxRegression": "Mine('mine', 3, 0, ROWS)",
    "NeuralNetwork": "network(Mine)",
}
LAYER = """def forward(self, w, inputs):
        return (yield from super().forward(w, FACTOR * inputs))
    def backward(self, w, saved, grad_output, g):
        return (yield from super().backward(w, saved, FACTOR * grad_output, g))"""

OWN_COMPRESSOR = """def wire_format(self, b, dtype): return WireFormat(values=(dtype, b))
    def error_bound(self, b): return Contractive(FACTOR)
    def encode(self, v, payload, key):
        wire = self.wire_format(v.size, v.dtype)
        wire.views(payload).values[...] = v * (key.sender_rng().random(v.size) < FACTOR)
        return wire.nbytes
    def decode(self, payload, out, key):
        out[...] = self.wire_format(out.size, out.dtype).views(payload).values"""
OWN_OPTIMIZER = """def open(self, like, layers): return self
    def apply(self, x, direction, t): x -= FACTOR / (t + 2) * direction"""
OWN_LAYER = """def forward(self, w, inputs):
        yield from ()
        return FACTOR * inputs, None
    def backward(self, w, saved, grad_output, g):
        yield from ()
        return FACTOR * grad_output"""

# Sessions: the overrides record their calls, and the subclass has attributes of its own.
SESSION_METHODS = "step log_loss save load autosave close __enter__ __exit__".split()
OPTIMIZER_METHODS = [*SESSION_METHODS, "zero_grad", "state_dict", "load_state_dict", "no_sync"]
OWN_ATTRIBUTES = "history closed config epoch exchange losses name session saved_workers".split()
SESSION = """\
CALLS = []
class Mine({base}):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.{attribute} = 3
    def {method}(self, *arguments, **options):
        CALLS.append(self.steps)
        return super().{method}(*arguments, **options)
"""
USE_TRAINER = """
with tempfile.TemporaryDirectory() as folder:
    for resumes in False, True:
        with Mine(np.ones(8), {variant!r}) as trainer:
            if resumes:
                trainer.load(folder)
            for step in range(4):
                trainer.log_loss(1.0)
                trainer.step(FACTOR * trainer.params * np.arange(8))
                trainer.autosave(folder, every=3)
            trainer.save(folder)
RESULT = [*trainer.params, len(CALLS), sum(CALLS), trainer.{attribute}]
"""
TORCH = """\
import torch
from mpiddl.pytorch import DistributedOptimizer, TorchProblem
torch.manual_seed(0)
model = torch.nn.Linear(5, 2).double()
inputs = torch.tensor(ROWS[:, :-1])
"""
USE_OPTIMIZER = """
with tempfile.TemporaryDirectory() as folder:
    for resumes in False, True:
        inner = torch.optim.SGD(model.parameters(), 0.1, momentum=FACTOR)
        with Mine(model, inner, {variant!r}) as optimizer:
            if resumes:
                optimizer.load(folder)
            for step in range(4):
                optimizer.zero_grad()
                with optimizer.no_sync():
                    model(inputs).mean().backward()
                model(inputs).square().mean().backward()
                optimizer.log_loss(1.0)
                optimizer.step()
                optimizer.autosave(folder, every=3)
            optimizer.load_state_dict(optimizer.state_dict())
            optimizer.save(folder)
RESULT = [*model.weight.flatten().tolist(), len(CALLS), sum(CALLS), optimizer.{attribute}]
"""
USE_TORCH_PROBLEM = """
data = torch.utils.data.TensorDataset(inputs, torch.tensor(ROWS[:, -1]).long())
loader = torch.utils.data.DataLoader(data, batch_size=4)
RESULT = train("bsp", Mine(model, torch.nn.CrossEntropyLoss(), loader, 3))
"""

# A new field of a base class would overwrite these attributes.
OWN_CONSTANTS = """\
from mpiddl.optim import rates
class Mine({base}):
    factor = group = minimum = offset = power = scale = FACTOR
mine = Mine({arguments})
RESULT = [mine.factor, mine.group, mine.minimum, mine.offset, mine.power, mine.scale]
"""
ARGUMENTS_BY_BASE = {
    "architectures['allreduce']": "",
    "architectures['ps']": "",
    "rates.Cosine": "10",
    "rates.Step": "10",
    "rates.Warmup": "10",
}

COMPRESSORS = (
    "identity fp16 bf16 int8 sign onebit natural terngrad qsgd:4 topk:0.25 randk:0.5 "
    "threshold:0.01 sampled:0.25 gaussiank:0.25 dithering:4 binary:0.25"
).split()
OPTIMIZERS = "sgd momentum adam adamw lamb lars clipped".split()
SCHEDULES = "whole layerwise fused:1MB".split()
ARCHITECTURES = "allreduce ps gossip:ring".split()
SYNCHRONIZATIONS = "bsp local:2 ssp:1".split()


def component(registry, base, members, variant):
    """Return a program that trains with a subclass, which stands for MINE in `variant`.

    `base` is a class's name, or a built-in component with its options.
    """
    name, colon, options = base.partition(":")
    parent = f"{registry}[{name!r}]" if name.islower() else name
    return (
        f"@{registry}.register(NAME)\n@dataclasses.dataclass(frozen=True)\n"
        f"class Mine({parent}):\n    {members}\n"
        f"RESULT = train({variant!r}.replace('MINE', NAME + {colon + options!r}))\n"
    )


def components(rng):
    """Yield the names and sources of one program for each built-in base class and override."""

    def variant(**parts):
        drawn = {
            "synchronization": rng.choice(SYNCHRONIZATIONS),
            "architecture": rng.choice(["allreduce", "ps"]),
            "channel": rng.choice(["randk:0.5", "ef+randk:0.5"]),
            "schedule": rng.choice(SCHEDULES),
            "optimizer": "sgd:0.1",
        }
        return " / ".join((drawn | parts).values())

    compressors = [(base, members) for base in COMPRESSORS for members in (ENCODE, DECODE)]
    for base, members in [*compressors, ("BaseCompressor", OWN_COMPRESSOR)]:
        for memory in "", "ef+":
            text = variant(channel=f"{memory}MINE")
            yield f"{base}.{members[4:10]} in {text}", component("compressors", base, members, text)
    for base in "ef", "efg", "diff", "diana", "mc":
        text = variant(synchronization="bsp", architecture="allreduce", channel="MINE+randk:0.5")
        yield f"{base} in {text}", component("channel_types", base, OPEN_CHANNEL, text)
    optimizers = [(f"{base}:0.05", OPEN_OPTIMIZER) for base in OPTIMIZERS]
    for base, members in [*optimizers, ("ComponentSpec", OWN_OPTIMIZER)]:
        text = variant(optimizer="MINE")
        yield f"{base} in {text}", component("optimizers", base, members, text)
    for base in *SCHEDULES, "ComponentSpec":
        text = variant(schedule="MINE")
        yield f"{base} in {text}", component("schedules", base, PLAN, text)
    text = variant(synchronization="MINE")
    yield f"local in {text}", component("synchronizations", "local:2", STEPS, text)
    for base in ARCHITECTURES:
        text = variant(synchronization="bsp", architecture="MINE", channel="randk:0.5")
        yield f"{base} in {text}", component("architectures", base, OPEN_EXCHANGE, text)

    models = [
        (base, method, members, problem)
        for base, problem in PROBLEMS.items()
        for method, members in PROBLEM_METHODS.items()
    ]
    models += [
        ("Dense", "forward", LAYER, "network(first=Mine)"),
        ("Sequential", "forward", LAYER, "network(container=Mine)"),
        ("Layer", "forward", OWN_LAYER, "network(between=[Mine()])"),
    ]
    for base, method, members, problem in models:
        text = variant(synchronization="bsp", schedule="whole")
        source = f"class Mine({base}):\n    {members}\nRESULT = train({text!r}, {problem})\n"
        yield f"{base}.{method} in {text}", source


def sessions(rng, base, methods, use):
    """Yield one program for each method of `Trainer` or `DistributedOptimizer`."""
    for method in methods:
        attribute = rng.choice(OWN_ATTRIBUTES)
        variant = rng.choice(["bsp / allreduce", "local:2", "bsp / allreduce / ef+topk:0.5"])
        source = (SESSION + use).format(
            base=base, method=method, attribute=attribute, variant=variant
        )
        yield f"{base}.{method} with {attribute} in {variant}", source


def programs(seed, with_torch=False):
    """Return sources by name. Another seed gives other variants, factors and attributes."""
    rng = random.Random(seed)
    bodies = dict(components(rng))
    bodies.update(sessions(rng, "mpiddl.Trainer", SESSION_METHODS, USE_TRAINER))
    if with_torch:
        for name, body in sessions(rng, "DistributedOptimizer", OPTIMIZER_METHODS, USE_OPTIMIZER):
            bodies[name] = TORCH + body
        for method, members in PROBLEM_METHODS.items():
            body = f"class Mine(TorchProblem):\n    {members}{USE_TORCH_PROBLEM}"
            bodies[f"TorchProblem.{method}"] = TORCH + body
    for base, arguments in ARGUMENTS_BY_BASE.items():
        bodies[f"{base} with constants"] = OWN_CONSTANTS.format(base=base, arguments=arguments)
    sources = {}
    for number, (name, body) in enumerate(bodies.items()):
        factor = random.Random(f"{seed} {name}").choice([0.5, 0.625, 0.75])
        constants = f"NAME = 'mine_{seed}_{number}'\nFACTOR = {factor}\n"
        sources[f"{name}, seed {seed}"] = IMPORTS + constants + body
    return sources
