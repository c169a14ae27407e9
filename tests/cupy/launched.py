"""A script for ``launch``, whose models train on the CPU and then on emulated CUDA tensors.

As under Lightning, a model is wrapped on one stream and trained on another. Neither is the default
stream, so any work there has escaped the caller's.
"""

import copy
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import cupy
import torch
import torch.distributed as dist
from torch import nn

from mpiddl.compression.draws import device_draws
from mpiddl.pytorch import DistributedOptimizer
from mpiddl.runtime.replicas import CHECK_INTERVAL
from mpiddl_extras.launch.auto import TIMED_STEPS
from tests.cupy.emulator import pytorch
from tests.cupy.mock_runtime import counts, events
from tests.cupy.sessions import HOUR, Clock

WRAPPING, TRAINING = pytorch.Stream(4096), pytorch.Stream(8192)
WIDTH = 96  # a layer of more than a row of the checksum
PERIOD = 4  # of the last rung


def new_module(dtype):
    torch.manual_seed(0)
    module = nn.Sequential(nn.PReLU(), nn.Linear(WIDTH, WIDTH), nn.BatchNorm1d(WIDTH))
    torch.manual_seed(dist.get_rank())
    return module.to(dtype)


def take_step(model, optimizer, dtype):
    x = torch.randn(8, WIDTH, dtype=dtype)
    optimizer.zero_grad()
    loss = (model(x) - x).square().mean()
    loss.backward()
    optimizer.step()
    return loss.detach()


def wrapped(dtype):
    with pytorch.use_stream(WRAPPING):
        model = nn.parallel.DistributedDataParallel(new_module(dtype))
    return model, torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)


def train_with_ddp(dtype):
    model, optimizer = wrapped(dtype)
    for step in range(14):
        take_step(model, optimizer, dtype)
        model.module[1].weight.data.clamp_(-0.1, 0.1)
        if step == 9:
            dist.barrier()
            weights, state = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
            model.load_state_dict(weights)
            optimizer.load_state_dict(state)
    return nn.utils.parameters_to_vector(model.parameters())


def train_in_own_loop(variant, outer):
    folder = Path(sys.argv[1])
    model = new_module(torch.float64)
    local = torch.optim.SGD(model.parameters(), lr=0.1)
    with pytorch.use_stream(WRAPPING):
        optimizer = DistributedOptimizer(model, local, variant, outer=outer, log=folder / "log.csv")
    with optimizer:
        for step in range(6):
            optimizer.log_loss(take_step(model, optimizer, torch.float64))
            if step == 2:
                optimizer.save(folder / "checkpoint")
                optimizer.load(folder / "checkpoint")
            if step == 3:
                model.load_state_dict(new_module(torch.float64).state_dict())
    optimizer.state_dict()
    return nn.utils.parameters_to_vector(model.parameters())


def train_a_table_with_exceptional_gradients():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(500, WIDTH, sparse=True), nn.Linear(WIDTH, WIDTH)).double()
    torch.manual_seed(dist.get_rank())
    local = torch.optim.SGD(model.parameters(), lr=0.1)
    with pytorch.use_stream(WRAPPING):
        optimizer = DistributedOptimizer(model, local, "powersgd")
    with optimizer:
        for factor in (1, 1, 1, 1e6, 1, torch.nan, 1):
            optimizer.zero_grad()
            (factor * model(torch.randint(500, (8,))).square().mean()).backward()
            assert model[0].weight.grad.is_sparse
            if factor == 1:
                assert model[1].weight.grad.norm() < 1  # nothing is left of the skipped ones
                optimizer.step()
    return nn.utils.parameters_to_vector(model.parameters())


def train_around_the_mean_model():
    torch.manual_seed(dist.get_rank())
    model = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.BatchNorm1d(WIDTH)).double()
    local = torch.optim.SGD(model.parameters(), lr=0.1)
    with pytorch.use_stream(WRAPPING):
        optimizer = DistributedOptimizer(model, local, "local:2 / ps")
    with optimizer:
        for _ in range(3):
            optimizer.zero_grad()
            model(torch.randn(4, WIDTH).double()).exp().mean().backward()
            optimizer.step()
            with optimizer.mean_model():
                mean = torch.cat([model[0].weight.flatten(), model[1].running_mean])
    return mean


@contextmanager
def on_the_gpu():
    events.clear()
    with pytorch.emulated_cuda(), pytorch.use_stream(TRAINING):
        yield
    assert {stream for _, _, stream in events} == {WRAPPING.cuda_stream, TRAINING.cuda_stream}
    assert cupy.get_default_memory_pool().total_bytes() == 0 < pytorch.pool.total_bytes()


def check_times_and_synchronizations():
    """Every step queues an hour. The test reads the closing line."""
    clock = Clock()
    model, optimizer = wrapped(torch.float32)
    optimizer.register_step_post_hook(lambda *_: clock.queue_an_hour(TRAINING.cuda_stream))
    for step in range(1, CHECK_INTERVAL + PERIOD + 1):
        before = counts["synchronize"], counts["item"]
        loss = take_step(model, optimizer, torch.float32)
        if step > TIMED_STEPS and step % PERIOD:
            assert (counts["synchronize"], counts["item"]) == before, step
    assert model.reducer.session.timings.compute_seconds() // HOUR == 1
    clock.queue_an_hour(TRAINING.cuda_stream)
    dist.all_reduce(loss)
    dist.destroy_process_group()


if __name__ == "__main__":
    dist.init_process_group("nccl")
    cases = [
        partial(train_in_own_loop, "bsp / allreduce / ef+powersgd:1", None),
        partial(train_in_own_loop, "local:2 / ps / int8", partial(torch.optim.SGD, lr=1)),
        train_a_table_with_exceptional_gradients,
        train_around_the_mean_model,
        partial(train_with_ddp, torch.float64),
        partial(train_with_ddp, torch.bfloat16),
    ]
    with device_draws():
        on_the_cpu = [train() for train in cases]
    dist.destroy_process_group()  # ends the sessions, whose tensors would pass for CUDA's
    dist.init_process_group("nccl")
    with on_the_gpu():
        for train, expected in zip(cases, on_the_cpu, strict=True):
            torch.testing.assert_close(train(), expected)
        check_times_and_synchronizations()
