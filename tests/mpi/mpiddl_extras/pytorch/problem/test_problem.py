"""PyTorch modules under MPI, compared with the simulator and with DDP."""

import pytest
from mpi4py import MPI

from mpiddl.errors import ConfigurationError
from mpiddl.train import Run, run
from mpiddl.variant import Variant
from tests.mpi.comparison import compare

if MPI.COMM_WORLD.size > 3:
    pytest.skip("3 ranks cover these tests, and torch takes seconds", allow_module_level=True)
torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install mpiddl[torch]")

pytestmark = pytest.mark.mpi


def job(comm, line, seed=3):
    from torch.utils.data import DataLoader, TensorDataset

    from mpiddl.pytorch import TorchProblem

    torch.manual_seed(seed)
    module = torch.nn.Sequential(
        torch.nn.Linear(6, 5), torch.nn.BatchNorm1d(5), torch.nn.Dropout(0.3), torch.nn.Linear(5, 2)
    )
    inputs = torch.randn(64, 6)
    loader = DataLoader(TensorDataset(inputs, (inputs[:, 0] > 0).long()), 8)
    problem = TorchProblem(module, torch.nn.CrossEntropyLoss(), loader, comm.size)
    return Run(Variant.parse(line), problem, 6, eval_every=3)


@pytest.mark.parametrize(
    "line",
    [
        "bsp / allreduce / identity / layerwise / sgd:0.1",
        "local:2 / gossip:ring / identity / whole / momentum:0.1",
        "bsp / ps / ef+topk:0.3 / layerwise / sgd:0.1",
    ],
)
def test_module_training_matches_the_simulator(comm, line):
    compare(comm, job(comm, line))


def test_different_initial_parameters_are_rejected(comm):
    if comm.size == 1:
        pytest.skip("one rank cannot disagree")
    with pytest.raises(ConfigurationError, match=r"disagree.*torch\.manual_seed"):
        run(job(comm, "bsp / allreduce / identity / whole / sgd:0.1", seed=comm.rank), comm)


def test_training_matches_distributed_data_parallel(comm):
    if comm.size != 2:
        pytest.skip("two ranks cover this test")
    from mpiddl_extras.measuring.peers.models import MODELS
    from mpiddl_extras.measuring.peers.ours import final_loss
    from mpiddl_extras.measuring.peers.theirs import DDPTrainer, gloo

    with gloo(comm):
        for model in MODELS:
            problem = model.problem(comm.size)
            theirs = DDPTrainer(model, problem, comm.rank)
            start, ours = theirs.current_loss(), final_loss(comm, problem, 4)
            theirs.steps(3)
            early = theirs.current_loss()
            theirs.steps(1)
            if comm.rank == 0:
                assert ours < start
                assert ours == pytest.approx(theirs.current_loss(), rel=1e-5)
                assert ours != pytest.approx(early, rel=1e-3)  # detects a missing step


def test_different_data_is_rejected_unless_it_is_local(comm):
    if comm.size == 1:
        pytest.skip("one rank cannot disagree")
    this = job(comm, "bsp / allreduce / identity / whole / sgd:0.1")
    this.problem._loader.dataset.tensors[0][40, 3] += comm.rank
    with pytest.raises(ConfigurationError, match="disagree on the training data"):
        run(this, comm)
    this.problem.local_data = True
    assert len({*comm.allgather(run(this, comm).x.tobytes())}) == 1


@pytest.mark.parametrize("variant", ["bsp / allreduce:auto", "bsp / shared", "local:2 / shared"])
def test_a_closed_optimizer_frees_its_shared_memory(comm, windows, variant):
    from mpiddl.pytorch import DistributedOptimizer

    model = torch.nn.Linear(4, 3)
    with DistributedOptimizer(model, torch.optim.SGD(model.parameters(), 0.1), variant) as opt:
        model(torch.ones(4)).sum().backward()
        opt.step()
        assert any(windows) or comm.size == 1
    assert not any(windows)
    assert model.bias.grad.tolist() == [1, 1, 1]
