"""Entry point: re-execute in new namespaces, build the cluster there and run the benchmark."""

import argparse
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from functools import partial

from mpiddl.errors import ConfigurationError
from mpiddl.system.commands import run_command
from mpiddl_extras.measuring.cluster.hosts import bit_rate, build, limit_bandwidth
from mpiddl_extras.measuring.cluster.launch import mpirun_command
from mpiddl_extras.measuring.cluster.namespaces import run_in_namespaces, unsupported_reason
from mpiddl_extras.measuring.links import CHECKS
lazy from bench.options.values import parse_int

EXIT_SKIP = 77  # the exit code for a skipped test in Automake and Meson
INSIDE_FLAG = "--inside"
MIN_RATE = "10kbit"  # on slower links, a job takes minutes to start
MAX_RATE = "1000gbit"
DEFAULT_RATE = "100mbit"  # two cores can fill the links of four hosts at this rate
# The models of `overlap` grow with the rate. On a fast link, it would time the cores that all hosts
# share, as they copy and add those models.
OVERLAP_RATE = "20mbit"


def _bandwidth(text: str) -> str:
    valid = re.fullmatch(r"[0-9]+(\.[0-9]+)?[kmg]bit", text, re.ASCII)
    if not valid or not bit_rate(MIN_RATE) <= bit_rate(text) <= bit_rate(MAX_RATE):
        raise argparse.ArgumentTypeError(
            f"expected {MIN_RATE} to {MAX_RATE} in kbit, mbit or gbit, as in 100mbit; got {text!r}"
        )
    return text


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m mpiddl_extras.measuring.cluster",
        description="Run a bench command on hosts emulated on this machine.",
        epilog=f"Exits with the command's exit code, or {EXIT_SKIP} if hosts cannot be emulated.",
    )
    add = parser.add_argument
    positive = partial(parse_int, 1)
    add("--hosts", type=positive, default=4, metavar="N", help="number of hosts; default: 4")
    add("--ranks", type=positive, default=2, metavar="N", help="ranks per host; default: 2")
    bandwidth_help = f"link bandwidth, as in 1gbit; default: {DEFAULT_RATE}"
    add("--bandwidth", type=_bandwidth, default=DEFAULT_RATE, metavar="RATE", help=bandwidth_help)
    command_help = (
        "arguments given to python -m mpiddl bench, such as cells --workers 8; default: links, "
        f"with overlap at {OVERLAP_RATE}, and compression also at {DEFAULT_RATE}"
    )
    add("command", nargs=argparse.REMAINDER, metavar="COMMAND ..", help=command_help)
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line `argv` and return the benchmark's exit code, or `EXIT_SKIP`."""
    arguments = [*(sys.argv[1:] if argv is None else argv)]
    if arguments[:1] == [INSIDE_FLAG]:
        return _run_inside_namespaces(_parser().parse_args(arguments[1:]))
    probe = [sys.executable, "-m", "mpiddl.bench", "--version"]  # reports missing dependencies
    if code := subprocess.call(probe, stdout=subprocess.DEVNULL):
        return code
    _parser().parse_args(arguments)  # to report a usage error before any namespace is made

    reason = unsupported_reason()
    if reason is not None:
        return _skip(reason)
    return run_in_namespaces(
        [sys.executable, "-m", "mpiddl_extras.measuring.cluster", INSIDE_FLAG, *arguments]
    )


def _skip(reason: str) -> int:
    print(f"mpiddl.cluster: skipped, no hosts can be emulated here: {reason}", file=sys.stderr)
    return EXIT_SKIP


def _default_runs(bandwidth: str) -> list[tuple[str, list[str]]]:
    """Return the rates and the commands that run all checks of `links`."""
    others = ",".join(check for check in CHECKS if check != "overlap")
    parts = [(bandwidth, others), (OVERLAP_RATE, "overlap")]
    if bandwidth != DEFAULT_RATE:  # on a faster link, compression may not pay
        parts.insert(1, (DEFAULT_RATE, "compression"))
    return [(rate, ["links", "--only", checks]) for rate, checks in parts]


def _run_inside_namespaces(options: argparse.Namespace) -> int:
    """Build the hosts, and run the user's command on them, or else the default ones."""
    command = options.command
    if command[:1] == ["--"]:
        command = command[1:]
    runs = [(options.bandwidth, command)] if command else _default_runs(options.bandwidth)

    code = 0
    try:
        build(options.hosts)
        for bandwidth, arguments in runs:
            limit_bandwidth(options.hosts, bandwidth)
            print(
                f"{options.hosts} emulated hosts share {len(os.sched_getaffinity(0))} cores; "
                f"{bandwidth} between them",
                flush=True,
            )
            bench = [sys.executable, "-m", "mpiddl.bench", *arguments]
            code = subprocess.call(mpirun_command(options.hosts, options.ranks, bench)) or code
    except subprocess.CalledProcessError as error:
        return _skip(f"{' '.join(error.cmd)}: {error.stderr.strip()}")
    except ConfigurationError as error:
        print(f"mpiddl.cluster: {error}", file=sys.stderr)
        return 2
    return code


if __name__ == "__main__":
    sys.exit(run_command(main))
