"""The options of `python -m mpiddl.examples.check_program`, and the verdict that it prints."""

import ast
import sys
from argparse import ArgumentParser, Namespace
from pathlib import Path

import numpy as np

import mpiddl
from mpiddl.errors import MpiddlError
from mpiddl.grader.diagnostics import (
    WORLD,
    errors_printed_once,
)
from mpiddl.grader.judging import (
    MATCHES,
    Verdict,
    judge_each_size,
    limits_traffic,
    without_compressor,
)
from mpiddl.grader.runs import Program, replaceable_buffers
from mpiddl.names import parse_variant
from mpiddl.system import extras
from mpiddl.system.packages import make_room_for_users_compression
from mpiddl.system.signatures import signature

LIMITS = """\
This is a test on {rounds} rounds with lr = {lr}, not a proof. It cannot check your own random
draws, results that depend on timing, {unchecked}, or a theorem's assumptions."""


def keyword_argument(text: str) -> tuple[str, object]:
    """Return the name and the Python value in NAME=VALUE."""
    name, value = text.split("=")
    try:
        return name, ast.literal_eval(value)
    except SyntaxError as error:  # argparse reports a ValueError with the argument
        raise ValueError(text) from error


def rank_counts(text: str) -> list[int]:
    """Return the numbers in "3,4", the largest first."""
    return sorted({int(number) for number in text.split(",")}, reverse=True)


def argument_parser() -> ArgumentParser:
    """Return the parser, with which rank 0 alone prints help and errors."""
    parser = ArgumentParser(add_help=WORLD.rank == 0)
    if WORLD.rank > 0:
        parser.error = lambda message: parser.exit()  # type: ignore[method-assign]
    parser.add_argument("program", help="a file that defines train")
    parser.add_argument("variant", help='such as "local:4 / allreduce" or recipe:fedavg')
    parser.add_argument("arguments", nargs="*", type=keyword_argument, metavar="NAME=VALUE")
    parser.add_argument(
        "--ranks",
        type=rank_counts,
        default=[WORLD.size],
        metavar="N,N",
        help="check on each of these numbers of ranks, up to those of the job (default: all)",
    )
    parser.add_argument(
        "--entries",
        type=int,
        metavar="D",
        help="train a model of this size, in place of the classifier with 31 entries",
    )
    parser.add_argument(
        "--max-bytes",
        type=float,
        default=np.inf,
        metavar="B",
        help="the most bytes that a rank may send, or receive, in a round",
    )
    parser.add_argument(
        "--max-peers",
        type=int,
        default=np.inf,
        metavar="N",
        help="the most ranks with which a worker may exchange data",
    )
    parser.add_argument(
        "--synchronous-sends",
        action="store_true",
        help="let each send wait for its receive, to find deadlocks that only large messages show",
    )
    parser.add_argument(
        "--timeout",
        type=float,
        default=np.inf,
        metavar="SECONDS",
        help="end a program that reaches no new step for this long (default: no limit)",
    )
    return parser


def check_options(parser: ArgumentParser, options: Namespace, variant: mpiddl.Variant) -> None:
    """Exit with an error if the options cannot be checked on this job."""
    if not options.timeout > 0:
        parser.error("--timeout must be a positive number of seconds, or inf")
    if not (options.max_bytes > 0 and options.max_peers > 0):
        parser.error("--max-bytes and --max-peers must be positive")
    if options.entries is not None and options.entries < 1:
        parser.error("--entries must be 1 or more")
    if WORLD.size < 2:
        parser.error("one rank has nothing to communicate: use mpirun -np 4")
    if variant.timing_dependent:
        parser.error("cannot check a variant that depends on timing")

    fewest = max(2, variant.architecture.servers + 1)
    if options.ranks[-1] < fewest:
        parser.error(f"this variant needs at least {fewest} ranks, not {options.ranks[-1]}")
    if options.ranks[0] > WORLD.size:
        parser.error(f"--ranks {options.ranks[0]} needs mpirun -np {options.ranks[0]}")


def check_signature(parser: ArgumentParser, program: Program) -> None:
    """Exit with an error unless the program has a `train` that takes the arguments."""
    with errors_printed_once(WORLD), replaceable_buffers():
        try:
            train = program.load().get("train")
        except (OSError, SyntaxError) as error:
            train = error
    if isinstance(train, Exception):
        parser.error(str(train))
    if not callable(train):
        parser.error(f"{program.path} must define train(comm, gradient, x, steps, lr)")

    try:
        signature(train).bind("comm", "gradient", "x", "steps", "lr", **program.arguments)
    except TypeError as error:
        parser.error(f"train: {error}; pass its arguments after lr as NAME=VALUE")


def report(verdicts: list[Verdict], variant: mpiddl.Variant, options: Namespace) -> None:
    """Print the verdict; then exit with code 1, or print the variant's theorem."""
    agrees = verdicts[-1].outcome == MATCHES
    shown = verdicts if agrees else verdicts[-1:]
    verdict = shown[0]
    is_idle = any(each.has_idle_compressor for each in shown)
    checked = without_compressor(variant) if is_idle else variant
    sizes = " and ".join(str(each.ranks) for each in shown)
    print(f"{options.program} {verdict.outcome} {checked} on {sizes} ranks")
    print(f"relative difference of the models: {max(each.difference for each in shown):.10f}")

    findings = verdict.findings
    if not agrees and len(verdicts) > 1:
        passed = verdicts[0].ranks
        findings = [*findings, f"It passes on {passed} ranks. Check what holds only for {passed}."]
    unchecked = "the time taken" if options.max_bytes < np.inf else "the bytes sent"
    limits = LIMITS.format(rounds=verdict.rounds, lr=verdict.lr, unchecked=unchecked)
    print(*findings, limits, sep="\n", flush=True)
    if not agrees:
        sys.exit(1)

    if is_idle:
        print(f"\nno verdict on {variant.channel}: it changes nothing on this model")
    elif extras.are_installed():
        print("\nThe check is complete. Looking up the variant's theorem ...", flush=True)
        theory_of = extras.load("the grader's theorem")
        print(theory_of(str(variant), workers=verdict.ranks - variant.architecture.servers))


def grade(parser: ArgumentParser, options: Namespace) -> None:
    """Print whether the program is the variant and, if it is, the variant's theorem."""
    try:
        variant = parse_variant(options.variant).with_gamma()
    except mpiddl.ConfigurationError as error:
        parser.error(str(error))
    check_options(parser, options, variant)

    program = Program(
        path=options.program,
        arguments=dict(options.arguments),
        timeout=options.timeout,
        synchronous_sends=options.synchronous_sends,
        follows_messages=options.entries is not None or limits_traffic(options),
    )
    folder = str(Path(options.program).resolve().parent)
    sys.path.insert(0, folder)  # as `python mine.py` does, for the modules beside the program
    make_room_for_users_compression()
    check_signature(parser, program)

    try:
        verdicts = judge_each_size(program, variant, options)
    except MpiddlError as error:  # the variant's parts do not fit together, or it diverges
        parser.error(str(error))

    sys.path.remove(folder)  # a file there must not hide the package `theory`
    if WORLD.rank == 0:
        report(verdicts, variant, options)
