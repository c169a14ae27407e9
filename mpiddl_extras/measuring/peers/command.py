"""The `peers` command: run the comparison, report the results and check their limits."""

import platform
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np

from bench.harness.header import print_header
from bench.harness.root import from_root, require_folder, require_writable
from bench.output.ownership import Signature
from mpiddl.arrays import Array
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl.registry import unknown_message
from mpiddl_extras.measuring.peers.experiments import EXPERIMENTS, experiment_costs
from mpiddl_extras.measuring.peers.groups import GROUP_PARTS, HOSTS, measure_groups
from mpiddl_extras.measuring.peers.language_model import language_model
from mpiddl_extras.measuring.peers.memory import memory
from mpiddl_extras.measuring.peers.models import MODELS, ModelPair
from mpiddl_extras.measuring.peers.ours import ALLREDUCE, final_loss, step_seconds, torch_problem
from mpiddl_extras.measuring.peers.own_loop import setup_time, step_time
from mpiddl_extras.measuring.peers.peaks import PEAK_RANKS, PEAKS, measure_peaks
from mpiddl_extras.measuring.peers.rules import rule_costs
from mpiddl_extras.measuring.peers.slow_link import time_bsp, time_diloco
from mpiddl_extras.measuring.peers.text import TEXT_PARTS, time_on_text
from mpiddl_extras.measuring.peers.theirs import DDPTrainer, gloo
from mpiddl_extras.measuring.peers.time_to_target import time_to_target
from mpiddl_extras.measuring.peers_options import PeersOptions
from mpiddl_extras.measuring.speed.command import report_measurements
from mpiddl_extras.measuring.speed.measure import Measurement, limits_apply, summarize

RANKS = 2, 4  # numbers of ranks at which the limit applies
MIN_SPEEDUP = {"MLP": 1.8}  # over DistributedDataParallel with default options
MAX_LOSS_DIFFERENCE = 1e-3  # relative loss difference allowed for rounding after `STEPS` steps
STEPS = 10
REPETITIONS = 9
UNIT = "x as fast"
DEFAULT_TEXT_FILES = {
    "text.runs.json": Signature(('[[["',)),
    "text.png": Signature(("Matplotlib",), beside="text.runs.json"),
}


def peers(options: PeersOptions) -> None:
    """Compare on all ranks; rank 0 prints, and exits with code 1 if a limit is exceeded."""
    with MPICommunicator() as comm:
        parts = _parts(comm, options.only)
        collective_parts = [name for name in parts if name in PARTS]
        if comm.size == 1 and collective_parts:
            raise ConfigurationError(
                "peers needs at least two ranks: mpirun -np 2 python -m mpiddl bench peers"
            )

        require_writable(comm, options.out)
        if options.out is None and any(name in parts for name in TEXT_PARTS):
            require_folder(comm, Path("out"), DEFAULT_TEXT_FILES)
        console, machine = print_header(comm)
        measurements = []
        if collective_parts:
            with gloo(comm):
                measurements = [row for name in collective_parts for row in PARTS[name](comm)]

        # These start their own jobs, while the other ranks sleep.
        if EXPERIMENTS in parts:
            measurements += from_root(comm, lambda: list(experiment_costs()))
        if PEAKS in parts:
            measurements += from_root(comm, lambda: list(measure_peaks()))
        # The long part on text includes the short one.
        if text_parts := [name for name in TEXT_PARTS if name in parts]:
            picture = (options.out or Path("out/text")).with_suffix(".png")
            measurements += from_root(comm, lambda: time_on_text(picture, text_parts[0]))
        group_parts = [name for name in GROUP_PARTS if name in parts]
        for name in group_parts:
            measurements += from_root(comm, partial(measure_groups, name))

    if console is not None:
        ranks = max(comm.size, 2) if text_parts else comm.size
        if len(group_parts) == len(parts):
            ranks = HOSTS * max(GROUP_PARTS[name].ranks_per_host for name in group_parts)
        elif set(parts) == {PEAKS}:
            ranks = PEAK_RANKS
        report_measurements(console, machine, ranks, measurements, 1, options.out)


def _numpy_models(comm: MPICommunicator) -> Iterator[Measurement]:
    for pairs in [PairedTimer(comm, model) for model in MODELS]:
        yield from pairs.measure()


PARTS = {
    "numpy": _numpy_models,
    "step": step_time,
    "setup": setup_time,
    "memory": memory,
    "rules": rule_costs,
    "gpt2": language_model,
    "target": time_to_target,
    "link": time_bsp,
    "diloco": time_diloco,
}


def _parts(comm: MPICommunicator, chosen: tuple[str, ...]) -> tuple[str, ...]:
    """Return the `chosen` parts, by default those that suit the hosts and download nothing."""
    known = [*PARTS, *TEXT_PARTS, *GROUP_PARTS, EXPERIMENTS, PEAKS]
    for name in chosen:
        if name not in known:
            raise ConfigurationError(unknown_message("part", name, known))

    one_host = len(set(comm.allgather(platform.node()))) == 1
    # Memory comes first: the gaps that other parts leave in the heap would add to its peaks.
    return chosen or (("memory", "numpy", "step", "setup") if one_host else ("target",))


class PairedTimer:
    """Paired timings of one model in mpiddl and PyTorch."""

    def __init__(self, comm: MPICommunicator, model: ModelPair) -> None:
        self.comm = comm
        self.name = model.name
        self.problem = model.problem(comm.size)
        self.torch_problem = torch_problem(model, self.problem)
        self.default_ddp = DDPTrainer(model, self.problem, comm.rank)
        self.fastest = DDPTrainer(model, self.problem, comm.rank, fastest=True)
        ours = final_loss(comm, self.problem, STEPS)
        self.default_ddp.steps(STEPS)
        self.loss_difference = abs(self.default_ddp.current_loss() / ours - 1)

    def measure(self) -> Iterator[Measurement]:
        """Yield the results, which are valid on rank 0 only; collective."""
        timings: Array = np.empty((5, REPETITIONS))
        ours, default_ddp, fastest, wrapped, allreduce = timings
        for turn in range(REPETITIONS):
            ours[turn] = step_seconds(self.comm, self.problem, STEPS)
            default_ddp[turn] = self.default_ddp.seconds(STEPS)
            fastest[turn] = self.fastest.seconds(STEPS)
            wrapped[turn] = step_seconds(self.comm, self.torch_problem, STEPS)
            allreduce[turn] = step_seconds(self.comm, self.problem, STEPS, ALLREDUCE)

        has_limits = any(limits_apply(self.comm, ranks) for ranks in RANKS)
        limit = MIN_SPEEDUP.get(self.name) if has_limits else None
        name = self.name
        difference = self.loss_difference

        yield summarize(f"{name}: loss difference", "relative", [difference], MAX_LOSS_DIFFERENCE)
        yield summarize(f"{name} vs DDP", UNIT, default_ddp / ours, limit, at_least=True)
        yield summarize(f"{name} allreduce vs DDP", UNIT, default_ddp / allreduce, at_least=True)
        yield summarize(f"{name} vs tuned DDP", UNIT, fastest / ours, at_least=True)
        yield summarize(f"{name} TorchProblem vs DDP", UNIT, default_ddp / wrapped, at_least=True)
        yield summarize(f"{name}, mpiddl step", "ms", ours * 1e3)
        yield summarize(f"{name}, DDP step", "ms", default_ddp * 1e3)
