"""Compare collectives and training with NumPy on two MPI ranks, and time an all-reduce."""

import sys
from functools import partial
from tempfile import TemporaryDirectory

import numpy as np

import mpiddl
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.cuda import cuda_aware
from mpiddl.comm.guard import guard
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.compression.draws import device_draws
from mpiddl.devices import select
from tests import device_checks as checks

MODULE_VARIANTS = ("bsp / allreduce:auto", "bsp / allreduce / ef+powersgd:1", "local:2 / ps / int8")


def check(comm, device, size):
    xp = device.namespace
    for name in sorted(set(allreduces) - {"native"}):
        for dtype in checks.DTYPES:
            for length in (0, 1, 100_003):
                first, second = vectors = [checks.vector(dtype, length, rank) for rank in (0, 1)]
                total = mpiddl.allreduce(xp.asarray(vectors[comm.rank]) * 2, comm, "sum", name)
                checks.assert_same(total, 2 * (first + second), exact=True)
    for text in checks.VARIANTS:
        checks.check_training(device, text, exact=False, run=partial(mpiddl.run, comm=comm))
    for text in checks.RUNG_VARIANTS.values():
        steps = 2 * mpiddl.Variant.parse(text).sync.period
        run = partial(mpiddl.run, comm=comm)
        checks.check_training(device, text, exact=False, run=run, steps=steps)
    with TemporaryDirectory() as own:
        folder = comm.allgather(own)[0]
        for number, text in enumerate(checks.VARIANTS):
            checks.check_trainer(device, text, f"{folder}/{number}", comm, exact=False)
    x = xp.ones(size, "float32")
    speed = checks.bandwidth(device, x, lambda: mpiddl.allreduce(x, comm, "mean", "auto", out=x))
    gpus = comm.allgather(repr(device))
    if comm.rank == 0:
        print(f"{comm.staging} on {' and '.join(gpus)} equals NumPy; all-reduce {speed}")


def train_module(comm, text, device):
    """Return the parameters of a small module after four steps of DistributedOptimizer."""
    import torch

    from mpiddl.pytorch import DistributedOptimizer

    torch.manual_seed(comm.rank)
    model = torch.nn.Sequential(torch.nn.Linear(16, 16), torch.nn.Tanh(), torch.nn.Linear(16, 2))
    local = torch.optim.SGD(model.double().to(device).parameters(), lr=0.1, momentum=0.9)
    with device_draws(), DistributedOptimizer(model, local, text, comm) as optimizer:
        for batch in torch.randn(4, 8, 16).double().to(device):
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
    return torch.nn.utils.parameters_to_vector(model.parameters()).numpy(force=True)


def check_pytorch(comm, device):
    import torch

    for text in MODULE_VARIANTS:
        expected = train_module(comm, text, "cpu")
        for stream in (None, torch.cuda.Stream(device.index)):
            with torch.cuda.stream(stream):
                found = train_module(comm, text, f"cuda:{device.index}")
            np.testing.assert_allclose(found, expected, rtol=0, atol=1e-10)


if __name__ == "__main__":
    with guard():
        gpu = select("cuda")
        for staging in ("staged", "direct") if cuda_aware() else ("staged",):
            with MPICommunicator(staging=staging) as ranks:
                if sys.argv[1] == "pytorch":
                    check_pytorch(ranks, gpu)
                else:
                    check(ranks, gpu, int(sys.argv[1]))
