"""The fine-tuning example on distilgpt2, beside DDP: loss, bytes, memory and time."""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from functools import partial
from typing import Any

import torch

from mpiddl.arrays import Array
from mpiddl.comm.mpi import MPICommunicator
from mpiddl_extras.measuring.peers.loops import Loop, Strategy, TorchWorkload, ddp, mpiddl_strategy
from mpiddl_extras.measuring.peers.memory import MAX_OVER_DDP, peak_memory
from mpiddl_extras.measuring.peers.transformer import import_transformers
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

BLOCKS = 3  # a block of PERIOD steps is one round of DiLoCo
PERIOD = 4
REPETITIONS = 7
MIN_SPEEDUP = 0.8  # of BSP over DDP
MAX_POWERSGD_TIME = 1.35  # relative to BSP
MAX_POWERSGD_MEMORY = 1.3


def language_model(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the results of each method, then paired step times; collective."""
    import_transformers()
    from mpiddl.examples import finetune_gpt2 as example

    pretrained, rows = example.load(example.MODEL)
    initial = example.held_out_loss(pretrained, rows)
    yield summarize("distilgpt2, pretrained", "held-out loss", [initial])

    workload = TorchWorkload(
        partial(deepcopy, pretrained),
        partial(torch.optim.AdamW, lr=example.RATE),
        lambda module, step: module(**example.batch(rows, comm.rank, step)).loss,
    )
    last: dict[str, Any] = {}

    def train(method: Strategy) -> None:
        torch.manual_seed(comm.rank)
        with Loop(workload, method) as loop:
            last["seconds"] = [loop.train(PERIOD) / PERIOD for _ in range(BLOCKS)]
        last["module"] = loop.module
        last["bytes"] = getattr(loop.optimizer, "bytes_sent", None)

    methods: dict[str, Strategy] = {"DDP": ddp}
    methods |= {name: mpiddl_strategy(**options) for name, options in example.METHODS.items()}
    peaks = {}
    for name, method in methods.items():
        label = f"distilgpt2, {name}"
        peaks[name] = peak_memory(comm, partial(train, method))
        loss = example.held_out_loss(last.pop("module"), rows)
        yield summarize(f"{label}: loss", "held-out loss", [loss])
        yield summarize(f"{label}: step", "s", last["seconds"])
        yield summarize(f"{label}: memory", "MB", [peaks[name] / 1e6])
        if (sent := last["bytes"]) is not None:
            yield summarize(f"{label}: sent", "MB per step", [sent / BLOCKS / PERIOD / 1e6])

    yield summarize("distilgpt2: memory", "x DDP", [peaks["bsp"] / peaks["DDP"]], MAX_OVER_DDP)
    ratios = [peaks["powersgd"] / peaks["bsp"]]
    yield summarize("distilgpt2, powersgd: memory", "x bsp", ratios, MAX_POWERSGD_MEMORY)

    def time_ratios(first: str, second: str) -> Array:
        with Loop(workload, methods[first]) as one, Loop(workload, methods[second]) as other:
            one.train(1)  # DDP rebuilds its buckets in the second step
            contenders = {first: partial(one.train, 1), second: partial(other.train, 1)}
            timings = comm.allgather(time_in_turn(comm, contenders, REPETITIONS))[0]
        return timings[first] / timings[second]

    yield from _time_rows(comm.size, time_ratios("DDP", "bsp"), time_ratios("powersgd", "bsp"))


def _time_rows(
    ranks: int, speedups: Sequence[float], powersgd_times: Sequence[float]
) -> Iterator[Measurement]:
    """Yield BSP's speedup over DDP and PowerSGD's time relative to BSP; limits need two ranks."""
    min_speedup = MIN_SPEEDUP if ranks == 2 else None
    max_time = MAX_POWERSGD_TIME if ranks == 2 else None
    yield summarize("distilgpt2 vs DDP", "x as fast", speedups, min_speedup, at_least=True)
    yield summarize("distilgpt2, powersgd: time", "x bsp", powersgd_times, max_time)
