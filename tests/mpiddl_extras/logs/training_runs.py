"""Correct and broken training runs of three small models, on four simulated workers.

All runs of one model advance together, so that one call computes every worker's gradient.
"""

import math
from collections import deque
from pathlib import Path

import torch
from torch.func import grad_and_value, vmap
from torch.nn import functional

WORKERS, BATCH, ROWS, HELD_OUT, CLASSES, STEPS, EVERY = 4, 8, 1792, 256, 10, 1000, 20
MODELS = ("convex", "mlp", "transformer")
RECIPES = ("constant", "cosine", "adam")  # the variants and faults are applied to these in turn
PLAIN = (*RECIPES, "noise floor", "step decay", "momentum")
CORRECT = (*PLAIN, "top-k with feedback", "quantized", "local steps", "gossip", "delayed")
OTHER_OBJECTIVE = ("first layer frozen", "one class never drawn", "one shard of 14")
BROKEN = (
    *OTHER_OBJECTIVE,
    "biased gradient",
    "frozen after step 100",
    "frozen halfway",
    "decay every step",
    "decay 1/t",
    "update 10 times too small",
    "step size 100 times too large",
    "warm-up never ends",
    "gradients never zeroed",
    "weight decay too large",
    "weights lost on resume",
    "wrong labels on one worker",
    "wrong sign on two workers",
    "corrupted messages",
    "top-k without feedback",
    "delayed by 200 steps",
    "never communicates",
)


class Model:
    """Softmax regression, a tanh network, or a causal transformer, with flat parameters."""

    def __init__(self, name: str) -> None:
        self.name, rows = name, ROWS + HELD_OUT
        if name == "transformer":  # a token mostly follows from the one two places before it
            rule, tokens = torch.randperm(CLASSES), torch.randint(CLASSES, (rows, 7))
            for k in range(2, 7):
                follows = torch.rand(rows) < 0.9
                tokens[follows, k] = rule[tokens[follows, k - 2]]
            self.x, self.y = functional.one_hot(tokens[:, :-1]).float(), tokens[:, 1:]
            self.shapes = [(10, 12), (6, 12), (12, 36), (12, 24), (24, 12), (12, 10)]
        else:  # clusters, three for each class of the network
            centres = torch.randn(CLASSES * (3 if name == "mlp" else 1), 20)
            cluster = torch.randint(len(centres), (rows,))
            spread = 0.4 if name == "mlp" else 0.8  # the network nearly interpolates
            self.x = 0.7 * centres[cluster] + spread * torch.randn(rows, 20)
            self.y = cluster % CLASSES
            self.shapes = [(20, 32), (32, 10)] if name == "mlp" else [(10, 10), (10, 10)]
        self.sizes = [math.prod(shape) for shape in self.shapes]
        self.labels = self.y.reshape(rows, -1)[:ROWS, 0]

    def initial(self):
        return torch.cat([torch.randn(a * b) / (2 * a) ** 0.5 for a, b in self.shapes])

    def loss(self, flat, x, y):
        w = [p.view(shape) for p, shape in zip(flat.split(self.sizes), self.shapes, strict=True)]
        if self.name == "convex":
            logits = x @ torch.cat(w)
        elif self.name == "mlp":
            logits = torch.tanh(x @ w[0]) @ w[1]
        else:
            h = x @ w[0] + w[1]
            q, k, v = (_normalized(h) @ w[2]).chunk(3, -1)
            h = h + (q @ k.mT / 12**0.5 + torch.full((6, 6), -1e9).triu(1)).softmax(-1) @ v
            logits = _normalized(h + torch.relu(_normalized(h) @ w[3]) @ w[4]) @ w[5]
        penalty = 0.002 * flat.square().sum() if self.name == "convex" else 0
        return penalty - logits.log_softmax(-1).gather(-1, y[..., None]).mean()


def _normalized(h):
    return h * h.square().mean(-1, keepdim=True).rsqrt()


def _top(vectors, share):
    size = vectors.abs()
    least = size.topk(max(1, int(share * size.shape[1]))).values[:, -1:]
    return vectors * (size >= least)


class Training:
    """One run. `x` holds the workers' models, and `rows` the lines of its three logs."""

    def __init__(self, model: Model, kind: str, recipe: str) -> None:
        self.model, self.kind, self.recipe = model, kind, recipe
        self.start = model.initial().repeat(WORKERS, 1)
        self.x, self.delayed, self.losses, self.previous = self.start, deque(), [], None
        self.residual = self.first = self.second = torch.zeros_like(self.x)
        self.pool = torch.arange(128 if kind == "one shard of 14" else ROWS)
        if kind == "one class never drawn":
            self.pool = self.pool[model.labels != 9]
        if kind == "never communicates":  # each worker keeps its own classes
            self.pool = model.labels.argsort()
        self.rows = {
            "log": ["step,lr,loss,grad_norm2,grad_variance,heterogeneity,consensus2,workers"],
            "ordinary": ["step,lr,loss,grad_norm"],
            "held-out": ["step,loss"],
        }

    def draw(self):
        """Return each worker's minibatch, from its own shard."""
        shards = self.pool[: len(self.pool) // WORKERS * WORKERS].view(WORKERS, -1)
        rows = shards.gather(1, torch.randint(shards.shape[1], (WORKERS, BATCH)))
        x, y = self.model.x[rows], self.model.y[rows]
        if self.kind == "wrong labels on one worker":
            y[0] = y[0].roll(1, 0)
        return x, y

    def step_size(self, t: int) -> float:
        cosine = min(1, (t + 1) / 50) * (1 + math.cos(math.pi * t / STEPS)) / 2
        peaks = {"adam": 0.01 * cosine, "cosine": 0.2 * cosine, "noise floor": 0.4}
        peaks |= {"momentum": 0.02, "step decay": 0.2 * 0.1 ** max(4 * t // STEPS - 1, 0)}
        factors = {
            "decay every step": 0.97**t,
            "decay 1/t": 1 / (1 + t / 10),
            "step size 100 times too large": 100,
            "warm-up never ends": (t + 1) / (10 * STEPS),
        }
        return peaks.get(self.recipe, 0.1) * factors.get(self.kind, 1)

    def local(self, g, t: int):
        """Return the gradients as the optimizer finds them, which is where `log=` probes."""
        kind = self.kind
        if kind == "first layer frozen":
            g = g * (torch.arange(g.shape[1]) >= self.model.sizes[0])
        elif kind == "biased gradient":
            g = g + 0.01 * self.x.sign().roll(1, 1)
        elif kind == "gradients never zeroed":
            g = self.residual = self.residual + g
        elif kind == "frozen after step 100" and t > 100:
            g = 0 * g
        return g

    def sent(self, g):
        kind = self.kind
        if kind == "top-k with feedback":
            wanted = g + self.residual
            g = _top(wanted, 0.1)
            self.residual = wanted - g
        elif kind == "top-k without feedback":
            g = _top(g, 0.005)
        elif kind == "quantized":
            unit = g.abs().amax(1, keepdim=True) / 7
            g = (g / unit + torch.rand_like(g)).floor() * unit
        elif kind == "wrong sign on two workers":
            g = g * torch.tensor([[1], [-1], [1], [-1]])
        elif kind == "corrupted messages":
            g = g + 0.3 * torch.randn_like(g)
        elif kind.startswith("delayed"):
            self.delayed.append(g)
            late = len(self.delayed) > (1 if kind == "delayed" else 200)
            g = self.delayed.popleft() if late else 0 * g
        own = kind in ("local steps", "gossip", "never communicates")
        return g if own else g.mean(0).expand_as(g)

    def step(self, t: int, g, loss: float) -> None:
        kind, rate, g = self.kind, self.step_size(t), self.local(g, t)
        self.record(t, rate, g, loss)
        update = self.sent(g)
        if self.recipe == "adam":
            self.second = 0.99 * self.second + 0.01 * update.square()
        if self.recipe in ("momentum", "adam"):
            update = self.first = 0.9 * self.first + update
        if self.recipe == "adam":
            scale = (self.second / (1 - 0.99 ** (t + 1))).sqrt() + 1e-8
            update = 0.1 * update / (1 - 0.9 ** (t + 1)) / scale
        if kind == "weight decay too large":
            update = update + self.x * (5 if self.recipe == "adam" else 0.2)
        rate *= 0.1 if kind == "update 10 times too small" else 1
        if kind != "frozen halfway" or t < STEPS // 2:
            self.x = self.x - rate * update
        if kind == "local steps" and t % 4 == 3:
            self.x = self.x.mean(0).expand_as(g)
        elif kind == "gossip":
            self.x = (self.x + self.x.roll(1, 0) + self.x.roll(-1, 0)) / 3
        elif kind == "weights lost on resume" and t % 300 == 299:
            self.x = self.start

    def record(self, t: int, rate: float, g, loss: float) -> None:
        mean = g.mean(0)
        self.rows["ordinary"].append(f"{t},{rate},{loss},{mean.norm()}")
        self.losses.append(loss)
        if t % EVERY:
            return
        deviation, model = g - mean, self.x.mean(0)
        variance = deviation.square().sum() / (WORKERS - 1)
        shards = (deviation * self.previous).sum() / WORKERS if t else ""
        cells = (t, rate, sum(self.losses) / len(self.losses))
        cells += (mean.square().sum() - variance / WORKERS, variance, shards)
        cells += ((self.x - self.x[0]).var(0, correction=0).sum(), WORKERS)
        self.rows["log"].append(",".join(map(format, cells)))
        held_out = self.model.loss(model, self.model.x[ROWS:], self.model.y[ROWS:])
        self.rows["held-out"].append(f"{t},{held_out}")
        self.losses, self.previous = [], deviation


def recipe_of(kind: str, seed: int) -> str:
    """Return the optimizer and schedule of a run, which its baseline shares."""
    return kind if kind in PLAIN else RECIPES[((CORRECT + BROKEN).index(kind) + seed) % 3]


def write_logs(name: str, seed: int, folder: Path) -> None:
    """Write KIND.FORM.csv for all runs. Each run and baseline has its own start and batches."""
    torch.manual_seed(seed)
    model = Model(name)
    runs = {kind: Training(model, kind, recipe_of(kind, seed)) for kind in CORRECT + BROKEN}
    runs |= {f"baseline {recipe}": Training(model, recipe, recipe) for recipe in PLAIN}
    gradients = vmap(grad_and_value(model.loss))
    for t in range(STEPS):
        x, y = map(torch.cat, zip(*(run.draw() for run in runs.values()), strict=True))
        g, losses = gradients(torch.cat([run.x for run in runs.values()]), x, y)
        means = losses.view(-1, WORKERS).mean(1).tolist()
        for run, own, loss in zip(runs.values(), g.split(WORKERS), means, strict=True):
            run.step(t, own, loss)
    folder.mkdir(parents=True, exist_ok=True)
    for kind, run in runs.items():
        for form, rows in run.rows.items():
            log_path(folder, kind, form).write_text("\n".join(rows) + "\n")


def log_path(folder: Path, kind: str, form: str) -> Path:
    return folder / f"{kind.replace('/', ' over ')}.{form}.csv"
