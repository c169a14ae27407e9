"""The function of `worker.sample`, with one worker on each rank."""

from functools import partial
from itertools import islice

import numpy as np
import pytest

import mpiddl
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.rules import SHIPPED
from mpiddl.rules.gallery import scaffold_sampled
from mpiddl_extras.rules.runtime.execution import Processes, UserRule, run_directly
from mpiddl_extras.rules.runtime.names import Graphs
from mpiddl_extras.rules.runtime.worker import Workload

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


def run(function, n, comm=None):
    """Return the last of five rounds, and the number of batches that this process took."""
    taken = set()

    def gradients(rank, batch, points):
        taken.add((rank, batch))
        return [x + np.random.default_rng([rank, batch]).normal(size=4) for x in points]

    workload = Workload(n, np.ones(4), ((4,),), gradients)
    rule = UserRule(function, Graphs("ring"), str, 4, default_compressor="topk:0.25")
    *_, last = islice(run_directly(rule, workload, 0.1, Processes(n, comm)), 5)
    return last, len(taken)


def writes_in_place(worker, state, lr):
    def train():
        state.x[0] += 1
        return worker.grad(state.x)

    state.x -= lr * worker.sum(*worker.sample(1, train))


def test_one_drawn_rank_trains_as_in_the_simulation():
    one_client = partial(scaffold_sampled, fraction=0)
    with MPICommunicator() as comm:
        last, batches = run(one_client, comm.size, comm)
        simulated, _ = run(one_client, comm.size)
        assert sum(comm.allgather(batches)) == last.gradients == 20
        assert np.array_equal(last.models[0], simulated.models[comm.rank])
        assert last.bytes == simulated.bytes


class WithMomentum:
    """A wrapper of the worker whose gradients keep state."""

    def __init__(self, worker, beta):
        self.worker = worker
        self.beta = beta
        self.m = 0

    def __getattr__(self, name):
        return getattr(self.worker, name)

    def grad(self, y):
        self.m = self.beta * self.m + type(self.worker).grad(self.worker, y)
        return self.m


@pytest.mark.slow
@pytest.mark.parametrize("name", SHIPPED)
def test_a_shipped_rule_takes_a_gradient_that_keeps_state(name):
    rule = SHIPPED[name]

    def wrapped(worker, state, lr, beta=0.9):
        rule(WithMomentum(worker, beta), state, lr)

    def assigned(worker, state, lr):
        worker.grad = WithMomentum(worker, 0.9).grad
        rule(worker, state, lr)

    def models(function):
        return run(function, 2)[0].models

    assert np.array_equal(models(wrapped), models(assigned))
    assert np.array_equal(models(partial(wrapped, beta=0)), models(rule))
    if "fed" in name:  # these take several gradients in a round
        assert not np.array_equal(models(wrapped), models(rule))


def test_a_write_on_the_drawn_rank_is_an_error_on_all():
    with MPICommunicator() as comm:
        with pytest.raises(mpiddl.ConfigurationError, match="changes state.x"):
            run(writes_in_place, comm.size, comm)


def test_the_users_loop_may_change_what_the_function_may_not():
    torch = pytest.importorskip("torch")
    losses = []

    def reads_losses(worker, state, lr):
        (step,) = worker.sample(1, lambda: worker.grad(state.x) / len(losses))
        state.x -= lr * worker.sum(step)

    def rounds_of(rule):
        model = torch.nn.Linear(2, 1)
        optimizer = mpiddl.pytorch.RuleOptimizer(model, rule, 0.1)
        for _ in range(2):
            optimizer.zero_grad()
            loss = model(torch.ones(2)).sum()
            loss.backward()
            losses.append(loss.item())
            optimizer.step()
        optimizer.close()
        return optimizer.round

    assert rounds_of(reads_losses) == 2
    with pytest.raises(mpiddl.ConfigurationError, match="changes state.x"):
        rounds_of(writes_in_place)
