"""The emulated cluster: argument quoting, links between hosts, and cleanup."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from mpiddl_extras.measuring.cluster import hosts, namespaces
from mpiddl_extras.measuring.cluster.__main__ import EXIT_SKIP, _default_runs, main
from mpiddl_extras.measuring.cluster.launch import mpirun_command
from mpiddl_extras.measuring.cluster.namespaces import unsupported_reason
from mpiddl_extras.measuring.links import CHECKS
from tests.launcher import HANG, ROOT, environment, mpirun

AWKWARD = ["two parts", "$HOME `id`", "it's", '"', "*", "", "a;b&c|d>e", "-x"]
SHOW = "import sys; print(sys.argv[1:])"

needs_hosts = pytest.mark.skipif(
    mpirun() is None or unsupported_reason() is not None,
    reason=f"no mpirun, or {unsupported_reason()}",
)


@pytest.fixture
def agent(tmp_path, monkeypatch):
    """The launch agent, with mocks of `ip` and `unshare` that only run their command."""
    for name, count in (("ip", 3), ("unshare", 1), ("hostname", 1)):
        tool = tmp_path / name
        tool.write_text(f'#!/bin/sh\nshift {count}\nexec "$@"\n')
        tool.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    path = tmp_path / "agent"
    path.write_text(hosts.AGENT_SCRIPT)
    path.chmod(0o755)
    return path


def test_the_default_runs_have_every_check_and_overlap_only_on_a_slow_link():
    checks = {rate: command[-1].split(",") for rate, command in _default_runs("1gbit")}
    assert checks == {
        "1gbit": [check for check in CHECKS if check != "overlap"],
        "100mbit": ["compression"],
        "20mbit": ["overlap"],
    }


def test_the_agent_handles_arguments_like_ssh(agent):
    output = subprocess.check_output([agent, "-x", "-q", "host1", "A=1;", "echo", '"$A  b"'])
    assert output == b"1  b\n"


def test_arguments_reach_the_ranks_unchanged(agent, monkeypatch):
    monkeypatch.setattr("mpiddl_extras.measuring.cluster.launch.AGENT", agent)
    monkeypatch.setattr("mpiddl_extras.measuring.cluster.launch._mpich", lambda *_: [])
    monkeypatch.setattr("mpiddl_extras.measuring.cluster.launch._openmpi", lambda *_: [])
    monkeypatch.setattr("shutil.which", lambda *_, **__: "true")
    command = mpirun_command(2, 1, [sys.executable, "-c", SHOW, *AWKWARD])
    assert subprocess.check_output(command, text=True) == f"{AWKWARD}\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "argv",
    [
        *(["--bandwidth", rate] for rate in ("1gbps", "0mbit", "0.001kbit", "100000gbit")),
        ["--hosts", "0"],
    ],
)
def test_invalid_cluster_options_are_rejected(argv, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(argv)
    assert argv[1] in capsys.readouterr().err


@pytest.mark.slow
def test_unavailable_namespaces_skip_with_a_reason(monkeypatch, capsys):
    monkeypatch.setattr(namespaces, "UNSHARE", ("sh", "-c", "echo not permitted >&2; exit 1"))
    assert main([]) == EXIT_SKIP
    assert "skipped" in (output := capsys.readouterr().err)
    assert "not permitted" in output
    monkeypatch.setenv("PATH", "/nosuch")
    assert main([]) == EXIT_SKIP
    assert "util-linux" in capsys.readouterr().err


def processes_with(mark: str) -> list[str]:
    """Return the ids of the processes that have `mark` as an argument."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found += [path.parent.name] * (mark.encode() in path.read_bytes().split(b"\0"))
        except OSError:  # it has just ended
            continue
    return found


@pytest.mark.slow
@needs_hosts
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_no_process_outlives_the_command(how, tmp_path):
    mark = str(tmp_path)
    inside = f"(setsid sleep 600 {mark} || sleep 600) & echo begun; wait"
    call = f"run_in_namespaces(['sh', '-c', {inside!r}, {mark!r}])"
    program = f"from mpiddl_extras.measuring.cluster.namespaces import *; {call}"
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as job:
        assert job.stdout.readline() == "begun\n"
        assert processes_with(mark)
        job.send_signal(how)
        assert job.wait(HANG) == (-how if how == signal.SIGKILL else 128 + how)
    deadline = time.monotonic() + HANG
    while processes_with(mark):
        assert time.monotonic() < deadline, "processes are left"
        time.sleep(0.01)


CROSSING = """
import platform
from pathlib import Path
from mpi4py import MPI
from mpiddl_extras.measuring.links.counters import parse_counters
comm, data = MPI.COMM_WORLD, bytearray(1 << 20)
comm.Send(data, 1) if comm.rank == 0 else comm.Recv(data, 0)
comm.Barrier()
left = parse_counters(Path("/proc/self/net/dev").read_text()).bytes >> 20
print("\\n".join(comm.gather(f"{platform.node()} {left}") or []), flush=True)
"""


def on_two_hosts(source: str) -> str:
    """Run the program `source` on two emulated hosts and return its output."""
    program = (
        "import subprocess, sys; "
        "from mpiddl_extras.measuring.cluster.hosts import build, limit_bandwidth; "
        "from mpiddl_extras.measuring.cluster.launch import mpirun_command; "
        "build(2); limit_bandwidth(2, '1gbit'); "
        f"sys.exit(subprocess.call(mpirun_command(2, 1, [sys.executable, '-c', {source!r}])))"
    )
    command = namespaces.in_namespaces([sys.executable, "-c", program])
    job = subprocess.run(
        command,
        cwd=ROOT,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
    )
    assert job.returncode == 0, job.stderr
    return job.stdout


@pytest.mark.slow
@needs_hosts
def test_two_hosts_communicate_over_their_link():
    assert "host1 1\nhost2 0\n" in on_two_hosts(CROSSING)


@pytest.mark.slow
@needs_hosts
def test_the_bytes_between_hosts_match_the_kernels_counters(tmp_path):
    out = tmp_path / "links.json"
    links = ["links", "--only", "bytes", "--json", str(out)]
    job = subprocess.run(
        [
            sys.executable,
            "-m",
            "mpiddl_extras.measuring.cluster",
            "--hosts",
            "2",
            "--ranks",
            "2",
            *links,
        ],
        cwd=ROOT,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
    )
    assert job.returncode == 0, job.stdout + job.stderr
    assert "more bytes between hosts" not in job.stderr

    rows = json.loads(out.read_text())["measures"]
    judged = {row["what"] for row in rows if row["unit"] == "% off formula"}
    exchanges = "auto / identity", "auto / fp16", "auto,group=2 / fp16"
    assert judged >= {f"host bytes: allreduce:{text}" for text in exchanges}
    assert judged >= {f"host bytes: {text}group=2 / identity" for text in ("ps:", "gossip:ring,")}
    assert {row["unit"] for row in rows if row["what"].startswith("bytes")} == {"% off counters"}


WAITS_IN_BACKWARD = """
import time, torch
from mpi4py import MPI
from mpiddl.pytorch import DistributedOptimizer

def averaged_during_backward(thread, patience):
    model = torch.nn.ParameterList(torch.zeros(1 << 20) for _ in range(2))
    opt = DistributedOptimizer(model, torch.optim.SGD(model.parameters()), VARIANT)
    if not thread:
        opt._exchange.driver.stop_thread()
    seen = []

    def compute(gradient):
        deadline = time.monotonic() + patience
        while (model[1].grad != 0.5).any() and time.monotonic() < deadline:
            time.sleep(0.01)
        seen.append(bool((model[1].grad == 0.5).all()))

    first = model[0] * 1
    first.register_hook(compute)
    ((first + model[1]).sum() * opt.rank).backward()
    opt.step()
    opt.close()
    return MPI.COMM_WORLD.allgather(seen[0])

VARIANT = "bsp / allreduce:auto / identity / layerwise"
found = averaged_during_backward(True, 30), averaged_during_backward(False, 0.5)
print(found if MPI.COMM_WORLD.rank == 0 else "", flush=True)
"""


@needs_hosts
def test_a_bucket_crosses_the_link_while_the_backward_pass_computes():
    pytest.importorskip("torch")
    assert "([True, True], [False, False])" in on_two_hosts(WAITS_IN_BACKWARD)
