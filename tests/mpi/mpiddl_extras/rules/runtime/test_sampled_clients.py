"""The function of `worker.sample`, with one worker on each rank."""

from functools import partial
from itertools import islice

import numpy as np
import pytest

import mpiddl
from mpiddl.comm.mpi import MPICommunicator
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
    rule = UserRule(function, Graphs(""), str)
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
