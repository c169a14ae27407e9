"""A command replaces only its own results, and refuses any other clash before it starts work."""

import errno
import json
import os
from inspect import getmodule
from pathlib import Path
from pkgutil import resolve_name

import pytest

from bench import cli
from bench.__main__ import _execute_without_mpi as execute
from bench.harness.root import single_process
from bench.output.ownership import locked
from mpiddl.errors import ConfigurationError
from mpiddl.system import extras
from tests.launcher import launch_commands
from tests.released.samples import stored, unpack

SMALL_RUN = "run --quick --steps 4 --problem breast_cancer --variant asp/ps:servers=0"
SMALL_SWEEP = "sweep --problem digits_mlp --variant bsp --workers 2 --sharding iid --epochs 0.1"
VARIANT_RATES = "run --only rates --variant bsp --steps 64"
COMPARISON = "rule sgd --against momentum"


class Started(BaseException):
    """The command has accepted its folder."""


def accepts(command, folder):
    """Return whether `command` starts its work in `folder`; it raises if it refuses."""

    def start(*_, **__):
        raise Started

    argv = [*command.split(), "--out", str(folder)]
    name = command.split()[0]
    code = cli.COMMANDS[name].code
    module = getmodule(resolve_name(code[0]) if code else extras.load(f"bench {name}"))
    first_step = {"run": "resolve_network", "advise": "_cluster", "verify": "_read"}
    with pytest.MonkeyPatch.context() as patch, single_process():
        patch.setattr(module, first_step.get(name, "print_header"), start)
        patch.setattr("bench.rates.of_variants.command.print_header", start)
        try:
            cli.execute(argv)
        except Started:
            return True
    return False


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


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
    protected = tmp_path / name
    protected.parent.mkdir(exist_ok=True)
    protected.touch()
    monkeypatch.setattr(os, "access", lambda path, _: Path(path) != protected)  # also for root
    if is_refused:
        with pytest.raises(ConfigurationError, match=f"{name} cannot be written"):
            accepts(command, tmp_path)
    else:
        assert accepts(command, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "names"),
    [
        ("run", "table.json report.html machine.json replays/game.json replays cells.json"),
        ("run --full", "laws.json cells.svg"),
        (VARIANT_RATES, "variant_rates.json variant_rates.svg"),
        ("rule sgd", "report.html rules.json rules.incomplete.json"),
        (COMPARISON, "comparison.csv comparison.pdf comparison.incomplete.json"),
        (SMALL_SWEEP, "sweep.json sweep.csv time.png"),
        ("cells", "cells.json cells.svg"),
        ("compressors", "compressors.json compressors.svg"),
        ("advise --model vgg16", "advice.json"),
        ("survey", "predictions.csv survey-bert-base.svg"),
        ("verify --theory theory.json", "theory-report.json"),
    ],
)
def test_a_users_file_is_refused_and_kept(command, names, tmp_path):
    for index, name in enumerate(names.split()):
        folder = tmp_path / str(index)
        mine = folder / name
        mine.parent.mkdir(parents=True)
        mine.write_text('[{"name": "mine", "problem": "drawn with Matplotlib"}]')
        before = contents(folder)
        with pytest.raises(ConfigurationError, match=name):
            accepts(command, folder)
        assert contents(folder) == before

        mine.rename(folder / "notes.json")
        assert accepts(command, folder)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("results", "run --claims bitwise_identical"),
        ("analysis", "rule sgd"),
        ("comparison", COMPARISON),
        ("sweep", SMALL_SWEEP),
        ("theory", "verify --theory theory.json"),
    ],
)
def test_released_folders_stay_usable(kind, command, tmp_path):
    for sample in stored(kind):
        assert accepts(command, unpack(sample, tmp_path)), sample


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        SMALL_RUN,
        VARIANT_RATES,
        f"{SMALL_SWEEP} --grid 1 --seeds 1",
        f"{COMPARISON} --steps 8 --runs 4",
        "cells --workers 2 --steps 4 --seeds 2 --grid 0.1",
        "advise --model vgg16",
    ],
)
def test_a_command_knows_what_it_wrote(command, tmp_path):
    (job,) = launch_commands(1, [[*command.split(), "--out", str(tmp_path)]])
    assert job.code == 0, job.all
    assert accepts(command, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--variant bsp", "--problem digits", "--only laws", "--full"])
def test_a_run_refuses_to_remove_other_parts(options, tmp_path):
    with pytest.raises(ConfigurationError, match="has results of .*schedules"):
        accepts(f"run {options}", unpack("0.19.0/results", tmp_path))


@pytest.mark.slow
def test_a_run_keeps_the_bounds_that_it_does_not_measure(tmp_path):
    bounds = (unpack("0.19.0/results", tmp_path) / "bounds.json").read_text("utf-8")
    assert json.loads(bounds)
    folder = tmp_path / "new"
    folder.mkdir()
    (folder / "bounds.json").write_text(bounds, "utf-8")

    (job,) = launch_commands(1, [[*SMALL_RUN.split(), "--out", str(folder)]])
    assert job.code == 0, job.all
    assert (folder / "bounds.json").read_text("utf-8") == bounds
    assert 'id="bounds' in (folder / "report.html").read_text("utf-8")


@pytest.mark.slow
def test_a_run_without_claims_refuses_to_remove_them(tmp_path):
    with pytest.raises(ConfigurationError, match="has results of claims"):
        accepts("run", unpack("0.1.0/results", tmp_path))


@pytest.mark.slow
def test_commands_share_a_folder_but_no_report(tmp_path):
    cells = "cells --workers 2 --steps 4 --seeds 2 --grid 0.1"
    commands = [[*command.split(), "--out", str(tmp_path)] for command in (cells, SMALL_RUN)]
    jobs = launch_commands(1, commands)
    assert [job.code for job in jobs] == [0, 0], [job.all for job in jobs]
    assert len(json.loads((tmp_path / "cells.json").read_text())) >= 12
    with pytest.raises(ConfigurationError, match="report.html"):
        accepts("rule sgd", tmp_path)

    (tmp_path / "report.html").write_text("mine")
    jobs = launch_commands(1, [commands[0], ["report", str(tmp_path)]])
    assert [job.code for job in jobs] == [0, 2]
    assert (tmp_path / "report.html").read_text() == "mine"


@pytest.mark.slow
def test_a_run_keeps_other_runs_out_but_no_sweep_or_report(tmp_path):
    folder = unpack("0.2.0/results", tmp_path)
    with locked(folder):
        for command in "run", VARIANT_RATES, "rule sgd":
            with pytest.raises(ConfigurationError, match="another run"):
                accepts(command, folder)
        assert accepts(SMALL_SWEEP, folder)
        execute(["report", str(folder)])
    assert (folder / "report.html").exists()
    assert accepts("run", folder)
    assert not [*folder.glob(".*")]


def failing(number):
    def call(*_, **__):
        raise OSError(number, os.strerror(number))

    return call


@pytest.mark.slow
@pytest.mark.parametrize("command", ["run --only schedules", VARIANT_RATES, "rule sgd"])
def test_a_run_locks_the_folder_that_it_creates(command, tmp_path, monkeypatch):
    def try_to_enter(*_, **__):
        (folder,) = Path("out").iterdir()
        with pytest.raises(ConfigurationError, match="another run"), locked(folder):
            pass
        raise Started

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("bench.run.command.RunOutput", try_to_enter)
    monkeypatch.setattr("bench.rates.of_variants.command.rank_pool", try_to_enter)
    if command == "rule sgd":
        monkeypatch.setattr(getmodule(extras.load("bench rule")), "Report", try_to_enter)
    with single_process(), pytest.raises(Started):
        cli.execute(command.split())
    assert not [*Path("out").glob("*/.*")]


def test_a_lock_that_fails_is_no_permission_to_go_on(tmp_path, monkeypatch):
    monkeypatch.setattr("fcntl.flock", failing(errno.EIO))
    with pytest.raises(ConfigurationError, match="cannot be written"):
        accepts("run", tmp_path)


def test_a_file_system_without_locks_refuses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr("fcntl.flock", failing(errno.ENOLCK))
    with locked(tmp_path):
        assert accepts("run", tmp_path)


@pytest.mark.slow
def test_a_full_disk_gives_exit_code_74(tmp_path):
    prelude = (
        "import errno, os\n"
        "def full(_): raise OSError(errno.ENOSPC, 'No space left on device')\n"
        "os.fsync = full\n"
    )
    report = ["report", str(unpack("0.2.0/results", tmp_path))]
    run = [*SMALL_RUN.split(), "--out", str(tmp_path / "new")]
    for job in launch_commands(2, [run, report], prelude):
        assert (job.code, "No space left" in job.all) == (74, True), job.all
