"""Whether a program is a variant: compare their models, and then the traffic with its limits."""

import sys
from argparse import Namespace
from dataclasses import dataclass, field, fields, is_dataclass, replace

import numpy as np

import mpiddl
from mpiddl.architecture.gossip import Gossip
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import MpiddlError
from mpiddl.grader.diagnostics import (
    TOLERANCE,
    WORLD,
    Array,
    describe_difference,
    describe_excess,
    wrong_entries,
)
from mpiddl.grader.runs import Outcome, Program, Runner, first_ranks
from mpiddl.optim.rates import Rate
from mpiddl.problems import Problem
from mpiddl.system.traits import OptimizerTraits

ROUNDS = 12  # after any warm-up
LONG_RUN = 1000  # in rounds; the end of a longer run says little about its start
LR = 0.1  # the step size of a variant that names no optimizer
IN_PLACE_HINT = "Update x in place, as in x[:] = model. `x = ...` and what train returns are lost."
RACE_HINT = """\
Two runs of your program differ. Check for a receive from any source, a buffer that is read before
it is filled, and random draws."""
MATCHES = "MATCHES"
DIFFERS = "DIFFERS from"
SENDS_TOO_MUCH = "SENDS MORE than"


@dataclass(frozen=True)
class Verdict:
    """The result on one number of ranks."""

    outcome: str
    ranks: int
    rounds: int
    difference: float
    lr: float
    findings: list[str] = field(default_factory=list)
    has_idle_compressor: bool = False


def warmup_rounds(part: object) -> int:
    """Return enough rounds for a variant, or a part of one, to reach its last phase."""
    if isinstance(part, tuple):
        return sum(map(warmup_rounds, part))
    if not is_dataclass(part):
        return 0

    match part:
        case object(stage_starts=starts):  # a compressor that changes with time
            own = starts[-1]
        case object(name="accordion", messages=window):  # it compares two windows
            own = 2 * window
        case object(name="growing", period=period, every=every):
            own = every * (period.bit_length() - 1)
        case object(name="warmup" | "step", length=length):  # a factor of the step size
            own = length
        case object(down=str(channel)):  # a server's replies
            own = warmup_rounds(parse_channel(channel))
        case _:
            own = sum(getattr(part, name, 0) for name in ("after", "every", "warmup", "staleness"))
    return int(own) + sum(warmup_rounds(getattr(part, each.name)) for each in fields(part))


def step_size(variant: mpiddl.Variant) -> float:
    """Return the inner optimizer's base step size or, if that is absent or 1, the outer one's."""
    rate = OptimizerTraits(variant.optimizers.inner).rate
    if rate == 1:
        rate = getattr(variant.optimizers.outer, "rate", LR)
    return float(rate.base if isinstance(rate, Rate) else rate)


def problem_for(workers: int, entries: int | None) -> Problem:
    """Return the classifier, or a loss of that many entries. The workers' data differ in both."""
    if entries is None:
        return mpiddl.problem("breast_cancer", workers, seed=0, sharding="sorted")

    # Not a quadratic, on which every period gives the same mean. All entries are of the order of 1.
    scales = {"sigma2": entries, "zeta2": entries if workers > 1 else 0, "radius": entries**0.5}
    return mpiddl.problem("nc", workers, seed=0, d=entries, **scales)


def largest_difference(models: Array, expected: Array) -> float:
    """Return the largest relative difference between two models of any worker."""
    return float(np.max(np.abs(models - expected).max(axis=1) / np.abs(expected).max(axis=1)))


def compare(runner: Runner, lengths: list[int]) -> tuple[float, float, list[Outcome]]:
    """Return the relative difference over runs of these rounds, its `lr`, and those runs.

    A program may expect the variant's step size, or derive its own from `LR`.
    """
    expected = [runner.run_library(rounds) for rounds in lengths]
    misses = []
    for lr in dict.fromkeys([step_size(runner.variant), LR]):
        runs = [runner.run_program(rounds, lr) for rounds in lengths]
        models = [run.models for run in runs]
        difference = largest_difference(np.concatenate(models), np.concatenate(expected))
        if difference < TOLERANCE:
            return difference, lr, runs
        misses.append((difference, lr, runs))
    return misses[0]


def matches_other(runner: Runner, models: Array, rounds: int, other: mpiddl.Variant) -> bool:
    """Return whether another variant runs, and ends at these models."""
    try:
        return largest_difference(models, runner.run_library(rounds, other)) < TOLERANCE
    except MpiddlError:  # its parts do not fit together
        return False


def trains_alone(runner: Runner, lr: float) -> bool:
    """Return whether no worker's gradients change another's model in the first two rounds."""
    models = runner.run_program(2, lr).models
    for worker in range(runner.problem.workers):
        is_changed = wrong_entries(runner.run_program(2, lr, worker).models, models)
        if np.delete(is_changed, worker, axis=0).any():
            return False
    return runner.problem.workers > 1


def explain_difference(runner: Runner, run: Outcome, rounds: int, lr: float) -> list[str]:
    """Return hints on a run that differs, from runs with 1, 2, ... rounds."""
    architecture = runner.variant.architecture
    if isinstance(architecture, Gossip):
        order = "cta" if architecture.order == "atc" else "atc"
        reordered = replace(runner.variant, architecture=replace(architecture, order=order))
        if matches_other(runner, run.models, rounds, reordered):
            when = "before" if order == "cta" else "after"
            return [f"Your program mixes {when} the step: it agrees with order={order}."]

    again = runner.run_program(rounds, lr).models
    if np.isfinite(run.models).all() and wrong_entries(again, run.models).any():
        return [RACE_HINT]

    for length in range(1, ROUNDS + 1):
        models = runner.run_program(length, lr).models
        expected = runner.run_library(length)
        if wrong_entries(models, expected).any():
            start = runner.problem.start()
            is_alone = length == 1 and trains_alone(runner, lr)
            lines = list(describe_difference(models, expected, length, start, is_alone=is_alone))
            stops_changing = length < rounds and np.array_equal(models[0], run.models[0])
            if stops_changing or run.returns_a_model:
                return [lines[0], IN_PLACE_HINT]
            return lines
    return [f"first difference: later than round {ROUNDS}"]


def without_compressor(variant: mpiddl.Variant) -> mpiddl.Variant:
    """Return the variant with uncompressed messages."""
    return replace(variant, channel=parse_channel("identity"))


def limits_traffic(options: Namespace) -> bool:
    """Return whether the options set a limit on the bytes or on the peers."""
    return bool(min(options.max_bytes, options.max_peers) < np.inf)


def judge(runner: Runner, rounds: int, options: Namespace) -> Verdict:
    """Compare the models and, if they agree, the traffic with its limits."""
    lengths = [ROUNDS, rounds] if rounds > LONG_RUN else [rounds]
    if limits_traffic(options):
        lengths.insert(0, 1)
    difference, lr, runs = compare(runner, lengths)
    verdict = Verdict(MATCHES, runner.comm.size, rounds, difference, lr)
    if not difference < TOLERANCE:
        hints = explain_difference(runner, runs[-1], rounds, lr)
        return replace(verdict, outcome=DIFFERS, findings=hints)

    if limits_traffic(options):
        # The run of one round takes out what is sent only once, such as the initial model.
        nbytes = (runs[-1].nbytes - runs[0].nbytes) / (rounds - 1)
        workers = runner.problem.workers
        excess = list(describe_excess(nbytes, workers, options.max_bytes, options.max_peers))
        if excess:
            return replace(verdict, outcome=SENDS_TOO_MUCH, findings=excess)
        most = nbytes.sum(axis=1).max()
        verdict = replace(verdict, findings=[f"most bytes from a rank in a round: {most:,.0f}"])

    plain = without_compressor(runner.variant)
    has_compressor = runner.variant.channel.compressor != plain.channel.compressor
    is_idle = has_compressor and matches_other(runner, runs[-1].models, rounds, plain)
    return replace(verdict, has_idle_compressor=is_idle)


def judge_each_size(program: Program, variant: mpiddl.Variant, options: Namespace) -> list[Verdict]:
    """Return rank 0's verdicts on the numbers of ranks, up to the first that is no match."""
    servers = variant.architecture.servers
    problems = {size: problem_for(size - servers, options.entries) for size in options.ranks}
    for size, problem in problems.items():
        mpiddl.Run(variant, problem, ROUNDS).check(size)

    rounds = warmup_rounds(variant) + ROUNDS
    if WORLD.rank == 0 and rounds > LONG_RUN:
        print(f"running {rounds:,} rounds, to pass the warm-up", file=sys.stderr)

    verdicts = []
    for size, problem in problems.items():
        result: Verdict | MpiddlError | None = None
        with first_ranks(size) as comm:
            try:
                if comm is not None:
                    result = judge(Runner(comm, problem, variant, program), rounds, options)
            except MpiddlError as error:  # the ranks that wait must hear of it too
                result = MpiddlError(str(error))

        verdict = WORLD.bcast(result)
        if isinstance(verdict, MpiddlError):
            raise verdict
        verdicts.append(verdict)
        if verdict.outcome != MATCHES:
            break
    return verdicts
