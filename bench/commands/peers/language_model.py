"""The fine-tuning example on distilgpt2, beside DDP: loss, bytes, memory and time."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from functools import partial
from importlib.util import find_spec
from typing import Any

import torch

from bench.commands.peers.loops import Loop, Method, Workload, ddp, distributed
from bench.commands.peers.memory import MAX_OVER_DDP, peak_memory
from bench.commands.speed.measure import Measurement, alternate, summarize
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError

BLOCKS, BLOCK, PAIRS = 3, 4, 7  # a block of steps is one round of DiLoCo


def language_model(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the results of each method, then paired step times; collective."""
    if find_spec("transformers") is None:
        raise ConfigurationError("the gpt2 part needs transformers: pip install transformers")
    from mpiddl.examples import finetune_gpt2 as example

    pretrained, rows = example.load(example.MODEL)
    initial = example.held_out_loss(pretrained, rows)
    yield summarize("distilgpt2, pretrained", "held-out loss", [initial])
    workload = Workload(
        partial(deepcopy, pretrained),
        partial(torch.optim.AdamW, lr=example.RATE),
        lambda module, step: module(**example.batch(rows, comm.rank, step)).loss,
    )
    last: dict[str, Any] = {}

    def train(method: Method) -> None:
        torch.manual_seed(comm.rank)
        with Loop(workload, method) as loop:
            last["seconds"] = [loop.train(BLOCK) / BLOCK for _ in range(BLOCKS)]
        last["module"], last["bytes"] = loop.module, getattr(loop.optimizer, "bytes_sent", None)

    methods: dict[str, Method] = {"DDP": ddp}
    methods |= {name: distributed(**options) for name, options in example.METHODS.items()}
    peaks = {}
    for name, method in methods.items():
        what, peaks[name] = f"distilgpt2, {name}", peak_memory(comm, partial(train, method))
        loss = example.held_out_loss(last.pop("module"), rows)
        yield summarize(f"{what}: loss", "held-out loss", [loss])
        yield summarize(f"{what}: step", "s", last["seconds"])
        yield summarize(f"{what}: memory", "MB", [peaks[name] / 1e6])
        if last["bytes"] is not None:
            yield summarize(f"{what}: sent", "MB per step", [last["bytes"] / BLOCKS / BLOCK / 1e6])
    yield summarize("distilgpt2: memory", "x DDP", [peaks["bsp"] / peaks["DDP"]], MAX_OVER_DDP)
    with Loop(workload, ddp) as theirs, Loop(workload, methods["bsp"]) as ours:
        theirs.train(1)  # DDP rebuilds its buckets in the second step
        contenders = {"DDP": partial(theirs.train, 1), "ours": partial(ours.train, 1)}
        if timings := alternate(comm, contenders, PAIRS):
            ratios, limit = timings["DDP"] / timings["ours"], 1.0 if comm.size == 2 else None
            yield summarize("distilgpt2 vs DDP", "x as fast", ratios, limit, at_least=True)
