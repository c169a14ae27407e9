"""A command refuses a protected file if, and only if, it would replace or remove it."""

import os
from importlib import import_module
from pathlib import Path

import pytest

from bench.cli import parse
from bench.harness.root import single_process
from mpiddl.errors import ConfigurationError


class Started(BaseException):
    """The command has accepted its folder."""


@pytest.mark.parametrize(
    ("command", "name", "is_refused"),
    [
        ("run", "replays/asp.json", True),
        ("run", "cells.svg", False),
        ("run --full", "cells.svg", True),
        ("rule sgd", "rules.json", True),
        ("rule sgd", "comparison.pdf", False),
        ("rule sgd --against momentum", "comparison.pdf", True),
        ("rule sgd --against momentum", "comparison.tex", False),
        ("rule sgd --against momentum", "rules.json", False),
        ("survey", "survey-bert-base.svg", True),
        ("survey", "survey-edited.svg", False),
    ],
)
def test_only_its_own_results_stop_a_command(command, name, is_refused, tmp_path, monkeypatch):
    def start(*_, **__):
        raise Started

    protected = tmp_path / name
    protected.parent.mkdir(exist_ok=True)
    protected.touch()
    monkeypatch.setattr(os, "access", lambda path, _: Path(path) != protected)  # also for root
    arguments = command.split()
    module = import_module(f"bench.commands.{arguments[0]}.command")
    monkeypatch.setattr(module, "resolve_network" if "run" in arguments else "print_header", start)

    with single_process(), pytest.raises(ConfigurationError if is_refused else Started) as raised:
        getattr(module, arguments[0])(parse([*arguments, "--out", str(tmp_path)]))
    assert (f"{name} cannot be written" in str(raised.value)) == is_refused
