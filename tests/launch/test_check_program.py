"""The example that compares a student's program with a variant accepts only the same algorithm."""

import json

import pytest

from tests.code_blocks import blocks, commands
from tests.launch.reference_driver import FOLDER
from tests.launcher import ROOT, launch

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/course/own-program.md").read_text("utf-8")
(PROGRAM,) = blocks(PAGE, "python")
LOCAL = next(commands(PAGE))[-2:]
SLIPS = {
    "period off by one": ("(t + 1) % period", "t % period"),
    "NaN on one rank": (
        "/ comm.size\n",
        "/ comm.size\n    x += float('nan') if comm.rank == 1 else 0\n",
    ),
}
REFUSALS = {
    "depends on timing": ["asp / ps"],
    "server's rank": ["bsp / ps:servers=1"],
    "unknown": ["bsp / ring_reduce"],
    "NAME=VALUE": ["bsp", "period="],
    "missing a required argument: 'period'": ["bsp"],
    "unexpected keyword argument 'k'": [*LOCAL, "k=2"],
    "use ef+": ["local:4 / allreduce / efg+topk:0.1", "period=4"],
}
DRIVER = """
import io, json, sys
from contextlib import redirect_stderr, redirect_stdout
from mpi4py import MPI
from mpiddl.examples.check_program import main

results = {}
for case, arguments in json.loads(sys.argv[1]).items():
    sys.argv[1:], output, code = arguments, io.StringIO(), 0
    try:
        with redirect_stdout(output), redirect_stderr(output):
            main()
    except SystemExit as stop:
        code = stop.code
    results[case] = MPI.COMM_WORLD.gather((output.getvalue(), code))
if MPI.COMM_WORLD.rank == 0:
    print(json.dumps(results))
"""


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """Rank 0's output and exit code in each case."""
    original = tmp_path_factory.mktemp("check") / "mine.py"
    original.write_text(PROGRAM, "utf-8")
    cases = {case: [str(original), *words] for case, words in (REFUSALS | {"right": LOCAL}).items()}
    cases["other order"] = [str(FOLDER / "dpsgd.py"), "bsp / gossip:ring", "period=1"]
    for case, edit in SLIPS.items():
        copy = tmp_path_factory.mktemp("check") / "mine.py"
        copy.write_text(PROGRAM.replace(*edit), "utf-8")
        cases[case] = [str(copy), *LOCAL]

    job = launch(4, ["-m", "mpi4py", "-c", DRIVER, json.dumps(cases)])
    assert job.code == 0, job.all
    found = json.loads(job.out)
    assert all(ranks[1:] == [["", 0]] * 3 for ranks in found.values())
    return {case: ranks[0] for case, ranks in found.items()}


def test_a_correct_program_gets_its_theorem(results):
    output, code = results["right"]
    assert code == 0
    for excerpt in blocks(PAGE, "text")[0].split("[...]\n"):
        assert excerpt in output


@pytest.mark.parametrize("case", [*SLIPS, "other order"])
def test_another_algorithm_gets_none(results, case):
    output, code = results[case]
    assert code == 1
    assert "DIFFERS" in output
    assert "\ntheorem" not in output


@pytest.mark.parametrize("reason", REFUSALS)
def test_what_cannot_be_checked_is_refused_once(results, reason):
    output, code = results[reason]
    assert code == 2
    assert reason in output.partition("error:")[2]
