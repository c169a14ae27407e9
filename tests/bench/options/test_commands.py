"""What holds for the options of every command."""

import subprocess
import sys
from dataclasses import fields

import pytest

from bench.cli import COMMANDS, _options_class, parse
from mpiddl.errors import ConfigurationError
from mpiddl.system import extras
from mpiddl.system.launcher import ArgumentParser
from tests.launcher import ROOT, environment

EXTRA = [name for name in COMMANDS if f"bench {name}" in extras.PARTS]
CORE = [name for name in COMMANDS if name not in EXTRA]
LOADED_BY_HELP = """
import contextlib, io, sys
from bench.cli import parse

for name in sys.argv[1:]:
    with contextlib.suppress(SystemExit), contextlib.redirect_stdout(io.StringIO()):
        parse([name, "--help"])
print(*{name.partition(".")[0] for name in sys.modules})
"""


@pytest.mark.parametrize("name", [name for name in COMMANDS if name != "run"])  # run derives some
def test_the_fields_of_a_command_are_its_own_flags(name):
    options_class = _options_class(name)
    parser = ArgumentParser(add_help=False)
    options_class.add_arguments(parser)
    flags = {action.dest for action in parser._actions} | {*parser._defaults}
    assert {field.name for field in fields(options_class)} - {"plugin"} == flags - {"plugin"}


@pytest.mark.slow
@pytest.mark.parametrize(("names", "loads_extras"), [(CORE, False), (EXTRA, True)])
def test_parsing_loads_neither_mpi_nor_a_large_package(names, loads_extras):
    command = [sys.executable, "-c", LOADED_BY_HELP, *names]
    done = subprocess.run(
        command, cwd=ROOT, env=environment(), capture_output=True, text=True, check=True
    )
    loaded = set(done.stdout.split())
    assert (extras.PACKAGE in loaded) == loads_extras
    assert not loaded & {"mpi4py", "sympy", "scipy", "matplotlib", "torch"}


@pytest.mark.parametrize("name", EXTRA)
def test_a_command_of_the_extras_names_the_missing_package(name, monkeypatch):
    monkeypatch.setattr(extras, "are_installed", lambda: False)
    with pytest.raises(ConfigurationError, match=extras.PACKAGE):
        parse([name])
