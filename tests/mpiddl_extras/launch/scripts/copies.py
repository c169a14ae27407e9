"""A launched model is copied and sent no more often than needed; part of the job of checks.py."""

import re
import tracemalloc

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl_extras.pytorch.exchange import ModelExchange
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD
from tests.mpiddl_extras.launch.scripts.local_steps import run, same

WIDTH = 256
LAYERS = 16
MODEL_BYTES = 4 * LAYERS * WIDTH**2


def trained(steps):
    torch.manual_seed(RANK)
    model = DDP(nn.Sequential(*(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS))))
    optimizer = torch.optim.Adam(model.parameters())
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(WIDTH)).sum().backward()
        optimizer.step()
    return model, optimizer


def models_allocated_by(work):
    """Return the peak of NumPy's arrays, which leaves out PyTorch's tensors and the core's x."""
    tracemalloc.start()
    work()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak / MODEL_BYTES


@pytest.mark.parametrize(
    ("variant", "limit"),
    [
        ("bsp / ps", 3),
        ("bsp / gossip:ring", 3.5),
        # One or two sums are in flight, by chance. Two rings' scratch is less than one model.
        ("ssp:1 / allreduce:ring", 4),
    ],
)
def test_updates_are_exchanged_in_place(variant, limit):
    run(trained, variant, None, 1)  # for the imports
    assert run(models_allocated_by, variant, None, lambda: trained(3)) < limit


@pytest.mark.parametrize(
    ("variant", "copies"), [("bsp / gossip:ring", 0), ("asp / ps", 0), ("local:4 / gossip:ring", 2)]
)
def test_a_barrier_copies_the_state_only_within_a_round(variant, copies):
    def script():
        _kept = trained(2)
        return models_allocated_by(dist.barrier)

    assert round(run(script, variant)) == copies


@pytest.mark.parametrize(("variant", "broadcasts"), [("dense", 0), ("bsp / ps:servers=1", 1)])
def test_the_broadcast_of_ddp_is_repeated_only_for_servers(variant, broadcasts, monkeypatch):
    sizes = []
    broadcast = ModelExchange._broadcast

    def counted(exchange, x, root=0):
        sizes.append(x.nbytes)
        return broadcast(exchange, x, root)

    monkeypatch.setattr(ModelExchange, "_broadcast", counted)
    own = run(lambda: trained(0)[0].module[0].weight.data.clone(), variant)
    same(*WORLD.allgather(own)[:2])
    assert sum(sizes) == broadcasts * MODEL_BYTES


@pytest.mark.parametrize(
    ("variant", "allreduces"), [("bsp / gossip:ring", 2), ("local:4", 1), ("local:2", 0)]
)
def test_the_closing_line_has_the_bytes_of_the_common_model(variant, allreduces, capsys):
    run(lambda: (trained(2), dist.barrier()), variant)
    found = re.search(r"([\d,]+) bytes per worker for the common", capsys.readouterr().err)
    reported = int(found[1].replace(",", "")) if found else 0
    ring_bytes = 2 * MODEL_BYTES * (WORLD.size - 1) / WORLD.size
    assert RANK or reported == round(allreduces * ring_bytes)
