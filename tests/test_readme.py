"""The commands of the README and of the guides print what these pages show."""

import ast
import re
import shlex
from pathlib import Path

import pytest

from bench.output.schema import NONCONVEX
from tests.launcher import ROOT, launch, mpirun
from tests.source_files import PACKAGES
from theory.rates.cells import order_of_cell
from theory.rates.formats import typeset_order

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


def test_the_quick_bench_prints_the_rows_that_are_shown(tmp_path: Path):
    page = guide("index")
    printed = run("--quick", "--out", str(tmp_path), page=page)
    assert not missing(block("text", "HOLDS", page), printed)


@pytest.mark.parametrize(
    ("command", "shown"), [("rates", "speed-up"), ("show", "condition"), ("verify", "holds")]
)
def test_the_first_theorem_is_printed_as_shown(command, shown):
    page = guide("index")
    assert not missing(block("text", shown, page), run(f"theory {command}", page=page))


def test_the_plain_program_is_quoted_with_its_output():
    (quoted,) = ast.parse(block("python", "comm.Send")).body
    program = ast.parse((ROOT / "mpiddl/reference/sync_server.py").read_text("utf-8"))
    (function,) = (node for node in program.body if getattr(node, "name", "") == quoted.name)
    _docstring, *statements = function.body
    assert ast.unparse(quoted.body) == ast.unparse(statements)
    shown = block("text", "from the server", guide("index"))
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


def test_the_table_of_rates_is_the_generated_one():
    table = re.search(r"^\| Method .*?\n\n", README, re.MULTILINE | re.DOTALL)[0]
    rows = table.strip().splitlines()[2:]
    assert rows
    measured = guide("reference/survey-rates").partition("## Measured exponents")[2]
    for row in rows:
        name, link, proved, powers = row.strip("| ").split(" | ")
        rate = order_of_cell(name, NONCONVEX)
        assert link == f"[{typeset_order(rate)}](docs/reference/theorems.md#{rate.theorem})"
        assert rate.assumptions == ("any data" if row is rows[0] else "similar data")

        a, b = proved.split(", ")
        assert a == "1/2"
        assert re.search(rf"\n\| {name} \| \S+ \| {re.escape(f'{powers} ({b})')} ", measured)


def test_the_taste_prints_the_rows_that_are_shown(tmp_path: Path):
    printed = run("--problem", "--out", str(tmp_path), page=guide("study/bench"))
    assert not missing(block("text", "HOLDS: theory", guide("study/bench")), printed)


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
    printed = run("--variant auto", replace={"auto": name, "docs/train.py": script})
    assert shown in printed
    assert "Warning" not in printed
    losses = [float(loss) for loss in re.findall(r"loss (\d\S*)", printed)]
    assert losses[-1] < losses[0] / 3
