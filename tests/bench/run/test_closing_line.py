"""On several hosts, the main job ends by naming the command that measures its simulated times."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from bench.cli import parse
from bench.run import command


@pytest.mark.parametrize(
    ("hosts", "rank", "lines"), [([0, 0], 0, 0), ([0, 1], 0, 1), ([0, 1], 1, 0)]
)
def test_rank_0_names_the_command_only_on_several_hosts(hosts, rank, lines, monkeypatch, capsys):
    comm = SimpleNamespace(rank=rank, size=2, hosts=hosts)
    comm.allgather = lambda own: [own]
    monkeypatch.setattr(command, "communicator", lambda: nullcontext(comm))
    monkeypatch.setattr(command, "from_root", lambda _, function: function())
    monkeypatch.setattr("bench.harness.network.from_root", lambda _, function: function())
    monkeypatch.setattr(command, "_run_parts", lambda *_: 0)
    command.run(parse([]))

    printed = capsys.readouterr().out.splitlines()
    assert len(printed) == lines
    for line in printed:
        assert "simulated" in line
        assert parse(line.partition("mpiddl bench ")[2].split()).only == ("scaling",)
