"""`worker.sample(m, train)` saves the work of undrawn workers, and is never another algorithm."""

from itertools import islice

import numpy as np
import pytest

import mpiddl
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.names import Graphs
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.worker import Workload

WORKERS = 6
ROUNDS = 4
TEMPLATE = """
import functools, itertools, logging
import numpy as np

COUNT = 0
TABLE = np.ones(20_000)
SEEDED = np.random.default_rng(0)
UNSEEDED = np.random.default_rng()
TICKS = itertools.count()
LAZY = (k for k in range(1000))
LOG = logging.getLogger("mine")

class Box:
    shared = 0
    def bump(self):
        self.own = 1

def remember(seen=[]):
    seen.append(1)

@functools.cache
def factor(k):
    return 1 / k

def rule(worker, state, lr):
    state.kept = dict(vectors=[state.x * 2])
    outer = state.x * 1
    box = Box()
    items = []
    append = items.append

    def train():
        global COUNT
        nonlocal outer
        g = worker.grad(state.x)
        if worker.round == 2:
            {statement}
        return g

    (g,) = worker.sample(2, {argument})
    state.x -= lr * worker.mean(g + worker.grad(state.x))
"""


def rule_with(statement, argument="train"):
    names = {"__name__": "mine"}
    exec(TEMPLATE.format(statement=statement, argument=argument), names)
    return UserRule(names["rule"], Graphs("ring"), str, 4, default_compressor="sign")


def run(rule):
    """Return the last round, and the number of batches that all workers took."""
    taken = set()

    def gradients(rank, batch, points):
        taken.add((rank, batch))
        return [x + np.random.default_rng([rank, batch]).normal(size=4) for x in points]

    workload = Workload(WORKERS, np.arange(4.0), ((3,), (1,)), gradients)
    *_, last = islice(run_directly(rule, workload, 0.1), ROUNDS)
    return last, len(taken)


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "y = state.x; y -= g; g = sum(worker.grads(y, outer))",
        "g[:2] = state.unassigned[:2] + TABLE[:2]",
        "layer = worker.layers(g)[0]; layer *= factor(2)",
        "Box().bump(); vars(box); LOG.debug('step'); UNSEEDED.random()",
    ],
)
def test_skipping_changes_no_result(statement):
    lazy, lazy_batches = run(rule_with(statement))
    eager, eager_batches = run(rule_with(statement, argument="train()"))
    assert np.array_equal(lazy.models, eager.models)
    assert lazy.gradients == eager.gradients
    assert lazy_batches < eager_batches


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["fedavg", "fedprox", "fedavgm", "fedadam", "scaffold_sampled", "feddyn"]
)
def test_only_the_drawn_clients_of_the_gallery_train(name):
    last, batches = run(UserRule(SHIPPED[name], Graphs(""), str))
    assert batches == last.gradients * WORKERS / 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "effect"),
    [
        ("state.x -= g", "changes state.x"),
        ("state.new = 1", "changes state.new"),
        ("del state.kept", "changes state.kept"),
        ("state.x[:] = state.x[::-1]", "changes state.x"),
        ("state.unassigned[0] = 1", "changes state.unassigned"),
        ("layer = worker.layers(state.x)[1]; layer += 1", "changes state.x"),
        ("state.kept['vectors'][0] += g", "changes state.kept"),
        ("worker.memory = g", "changes worker.memory"),
        ("outer -= g", "changes outer"),
        ("np.add(outer, g, out=outer)", "changes outer"),
        ("append(g)", "changes append"),
        ("box.bump()", "changes box"),
        ("Box.shared += 1", "changes Box"),
        ("remember()", "changes a default argument"),
        ("COUNT += 1", "changes COUNT"),
        ("TABLE[12_345] = 2", "changes TABLE"),
        ("SEEDED.random()", "changes SEEDED"),
        ("next(TICKS)", "changes TICKS"),
        ("next(LAZY)", "changes LAZY"),
        ("worker.mean(g)", "calls worker.mean"),
        ("worker.mix(g)", "calls worker.mix"),
        ("worker.compress(g)", "calls worker.compress"),
        ("worker.coin(0.5)", "calls worker.coin"),
        ("worker.stale(g, 1)", "calls worker.stale"),
        ("worker.sample(1, g)", "calls worker.sample"),
    ],
)
def test_runs_and_traces_refuse_any_other_effect(statement, effect):
    with pytest.raises(mpiddl.ConfigurationError, match=f"{effect}. Workers that are not drawn"):
        run(rule_with(statement))

    rounds = rule_with(statement).rounds(WORKERS, 0.1)
    assert len([*islice(rounds, 2)]) == 2
    with pytest.raises(NotTraceable):
        next(rounds)


def test_the_trace_is_that_of_the_vectors():
    lazy, eager = (rule_with("pass", form).trace(WORKERS, 0.1) for form in ("train", "train()"))
    assert repr(lazy.operations) == repr(eager.operations)


@pytest.mark.parametrize(
    ("kind", "needed"),
    [("recompute", [False, False]), ("running", [True, False]), ("spectral", [True, True])],
)
def test_workers_whose_module_state_is_read_take_every_step(kind, needed):
    torch = pytest.importorskip("torch")
    nn = torch.nn
    torch.manual_seed(0)
    last = nn.utils.spectral_norm(nn.Linear(3, 3)) if kind == "spectral" else nn.BatchNorm1d(3)
    samples = torch.utils.data.TensorDataset(*torch.randn(2, 8, 3))
    problem = mpiddl.pytorch.TorchProblem(
        nn.Sequential(nn.Linear(3, 3), last),
        nn.MSELoss(),
        torch.utils.data.DataLoader(samples, 4),
        workers=2,
        batch_norm="running" if kind == "running" else "recompute",
    )
    assert [problem.needs_every_step(worker) for worker in (0, 1)] == needed
