"""The commands of the README and of the guides print what these pages show."""

import ast
import re
import shlex
from pathlib import Path

import pytest

from tests.code_blocks import has_numbers
from tests.launcher import ROOT, launch, mpirun
from tests.source_files import PACKAGES
from theory.catalogue import THEOREMS
from theory.rates.methods import TABLE_OF_RATES

README = (ROOT / "README.md").read_text("utf-8")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]


def guide(name):
    return (ROOT / f"docs/{name}.md").read_text("utf-8")


def block(language, containing, page=README):
    bodies = re.findall(rf"^```{language}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (body,) = (body for body in bodies if containing in body)
    return body


def run(containing, *more, replace=None, page=README):
    """Run a page's one command that contains a text; return what it prints."""
    lines = block("bash", containing, page).replace("\\\n", " ").splitlines()
    (line,) = (line.partition("#")[0] for line in lines if containing in line)
    words = [(replace or {}).get(word, word) for word in shlex.split(line)]
    ranks = int(words[2]) if words[0] == "mpirun" else 1
    job = launch(ranks, [*words[words.index("python") + 1 :], *more])
    assert job.code == 0, job.all
    return job.all


def missing(shown, printed):
    """Return the lines of `shown` that were not printed, up to wrapping and rounding errors."""

    def normalize(text):
        return " ".join(re.sub(r"\de-1[5-7]", "0", text).split())

    lines = shown.replace("[...]", "\n").splitlines()
    return [line for line in lines if normalize(line) not in normalize(printed)]


QUICK_ROWS = """
Synchronous SGD      bsp / allreduce                          1.00      1.00   1.00   1.00  HOLDS
Local SGD            local:4 / allreduce                      1.03      1.03   0.78   0.26  HOLDS
ASP                  asp / ps:servers=2                       1.07      1.05   0.48   0.68  HOLDS
Gossip               bsp / gossip:ring                        1.01      1.01   0.93   1.35  HOLDS
"""


def test_the_quick_bench_prints_its_known_rows(tmp_path: Path):
    job = launch(4, ["-m", "mpiddl", "bench", "--quick", "--out", str(tmp_path)])
    assert job.code == 0, job.all
    assert not missing(QUICK_ROWS, job.out)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("rates", "Local SGD 1/√(nT) + (H/T)^(2/3) + H/T similar H⁴n³"),
        ("show", "2 Delta/(T gam) + L gam sigma2/n + L² (sum_{k=0..H-1} u_k²)/H"),
        ("verify", "local-sgd-nonconvex: holds"),
    ],
)
def test_the_commands_on_theorems_answer(command, expected):
    assert not missing(expected, run(f"theory {command}"))


def test_the_plain_program_is_quoted_with_its_output():
    (quoted,) = ast.parse(block("python", "comm.Send")).body
    program = ast.parse((ROOT / "mpiddl/reference/sync_server.py").read_text("utf-8"))
    (function,) = (node for node in program.body if getattr(node, "name", "") == quoted.name)
    _docstring, *statements = function.body
    assert ast.unparse(quoted.body) == ast.unparse(statements)
    shown = block("text", "from the server", guide("course/index"))
    assert not missing(shown, run("sync_server"))


def test_the_default_run_prints_the_rows_that_are_shown(tmp_path: Path):
    job = launch(32, ["-m", "mpiddl.bench", "--out", str(tmp_path)], limit=1800)
    assert job.code == 0, job.all

    shown = block("text", "HOLDS")
    assert not missing(shown, job.out)
    assert missing(shown.replace("1.00", "1.01"), job.out)

    lines = job.out.splitlines()
    assert all(len(line) <= 100 for line in lines if str(tmp_path) not in line)
    assert sum(not line.startswith("  [") for line in lines) <= 100


def test_the_counts_of_methods_and_theorems_are_true():
    section = README.partition("## Check a convergence bound")[2].partition("\n## ")[0]
    in_table = {name for row in TABLE_OF_RATES.values() for name in row.theorems}
    assert has_numbers(section, len(TABLE_OF_RATES), len(in_table), len(THEOREMS))


def test_the_taste_prints_the_rows_that_are_shown(tmp_path: Path):
    printed = run("--variant local-16", "--out", str(tmp_path), page=guide("bench"))
    assert not missing(block("text", "HOLDS: theory", guide("bench")), printed)


def test_lint_covers_the_projects_code_but_not_the_readers_file():
    makefile = (ROOT / "Makefile").read_text("utf-8")
    assert re.findall(r"@ruff .* (\S+)\n", makefile) == ["$(CODE)"] * 2
    paths = re.search(r"^CODE := (.*)", makefile, re.MULTILINE)[1].split()
    assert {*PACKAGES, "tests", "docs", "README.md"} <= set(paths)
    assert "." not in paths


@pytest.mark.parametrize(
    ("name", "shown"), [("auto", "auto chose dense"), ("slowmo:period=8", "local:8")]
)
def test_the_script_trains_under_launch(name, shown):
    pytest.importorskip("torch")
    script = str(ROOT / "docs/train.py")
    job = launch(4, ["-m", "mpiddl", "launch", "--variant", name, script])
    assert job.code == 0, job.all
    printed = job.all
    assert shown in printed
    assert "Warning" not in printed
    losses = [float(loss) for loss in re.findall(r"loss (\d\S*)", printed)]
    assert losses[-1] < losses[0] / 3
