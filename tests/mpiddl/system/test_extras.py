"""The commands and names of the extras, when that package is missing or hidden."""

import runpy
import subprocess
import sys

import pytest

import mpiddl
from mpiddl.__main__ import main
from mpiddl.system import extras
from tests.launcher import HANG, ROOT, environment

CALLS = "analyse_rule check_rate compare_curves compare_rules prove_rule theory_of".split()


@pytest.fixture
def missing(monkeypatch):
    monkeypatch.setattr(extras, "are_installed", lambda: False)
    monkeypatch.setattr("gc.set_threshold", lambda *_: None)


@pytest.mark.parametrize(
    "words",
    [
        "launch train.py",
        "theory prove sgd",
        "theory ask bsp-sc --set L=1",
        "theory check log.csv --theorem bsp-sc",
        "theory show bsp --claim 1/T",
        "theory show recipe:qsgd",
    ],
)
def test_a_command_names_the_missing_package(missing, words, capsys):
    try:
        code = main(words.split())
    except SystemExit as error:
        code = error.code
    out, err = capsys.readouterr()
    assert (code, out, err.count(extras.MISSING)) == (2, "", 1)


@pytest.mark.parametrize(("name", "shown"), [("gd-convex", "theorem"), ("ssp", "table of rates")])
def test_a_theorem_or_a_row_is_shown_without_the_package(missing, name, shown, capsys):
    assert main(["theory", "show", name]) == 0
    assert shown in capsys.readouterr().out


@pytest.mark.parametrize("name", CALLS)
def test_only_a_call_fails_without_the_package(missing, name):
    function = mpiddl.__getattr__(name)
    with pytest.raises(mpiddl.ConfigurationError, match=extras.MISSING):
        function("sgd")


@pytest.mark.parametrize("face", ["mpiddl/pytorch.py", "theory/questions/ask.py"])
def test_a_face_names_the_missing_package(missing, face):
    with pytest.raises(mpiddl.ConfigurationError, match=extras.MISSING):
        runpy.run_path(str(ROOT / face))


def python_beside_a_users_file(folder, *arguments):
    (folder / "mpiddl_extras.py").write_text("raise SystemExit('the wrong module')")
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=folder, env=environment(), capture_output=True, text=True, timeout=HANG
    )


def test_a_command_works_beside_a_users_file_of_that_name(tmp_path):
    done = python_beside_a_users_file(tmp_path, "-m", "mpiddl", "launch", "--help")
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("usage:")


@pytest.mark.parametrize(
    "use", ["mpiddl.theory_of('sgd')", "mpiddl.pytorch", "import theory.questions.ask"]
)
def test_a_name_reports_the_users_file_that_hides_the_package(tmp_path, use):
    done = python_beside_a_users_file(tmp_path, "-c", f"import mpiddl; {use}")
    assert f"is shadowed by {tmp_path}" in done.stderr
