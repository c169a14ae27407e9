"""Run a command in private namespaces that disappear when it or its caller exits.

When the first process of a PID namespace exits, the kernel kills all the others, which releases the
network and mount namespaces. That process is killed when `unshare` dies, and `unshare` when its
parent dies, even by SIGKILL.
"""

import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from typing import Any

PACKAGES = {"setpriv": "util-linux", "unshare": "util-linux", "ip": "iproute2", "tc": "iproute2"}
UNSHARE = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
)


def in_namespaces(command: Sequence[str]) -> list[str]:
    """Return `command` wrapped to run as root in new namespaces."""
    return [*UNSHARE, *(["--map-root-user"] if os.geteuid() else []), *command]


def unsupported_reason() -> str | None:
    """Return the reason why this user cannot create the namespaces, or None."""
    for tool, package in PACKAGES.items():
        if shutil.which(tool) is None:
            return f"{tool} not found: install the Linux package {package}"
    probe = subprocess.run(in_namespaces(["true"]), capture_output=True, text=True, check=False)
    if probe.returncode == 0:
        return None
    return f"namespaces are not permitted here ({probe.stderr.strip()}): try it as root"


def run_in_namespaces(command: Sequence[str]) -> int:
    """Run `command` in private namespaces; return its exit code (130 or 143 if interrupted)."""

    def exit_on_signal(number: int, _: Any) -> None:
        raise SystemExit(128 + number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, exit_on_signal)
    with subprocess.Popen(in_namespaces(command)) as process:
        try:
            return process.wait()
        finally:
            process.kill()
