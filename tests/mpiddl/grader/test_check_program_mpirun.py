"""The example that compares a student's program with a variant accepts only the same algorithm."""

import json

import pytest

from tests.code_blocks import blocks, commands
from tests.launcher import ROOT, launch
from tests.mpiddl.reference.reference_driver import FOLDER

pytestmark = pytest.mark.slow

INDEX = (ROOT / "docs/course/index.md").read_text("utf-8")
PAGE = INDEX.partition("\n## Check your own program\n")[2]
(PROGRAM,) = blocks(PAGE, "python")
LOCAL = next(commands(PAGE))[-2:]
SLIPS = {
    "period off by one": ("(t + 1) % period", "t % period"),
    "no division": (" / comm.size", ""),
    "NaN on one rank": (
        "/ comm.size\n",
        "/ comm.size\n    x += float('nan') if comm.rank == 1 else 0\n",
    ),
}
REFUSALS = {
    "depends on timing": ["asp / ps"],
    "at least 5 ranks": ["bsp / ps:servers=4"],
    "mpirun -np 5": [*LOCAL, "--ranks", "3,5"],
    "at least 2 ranks": [*LOCAL, "--ranks", "1,4"],
    "--entries must": [*LOCAL, "--entries", "0"],
    "must be positive": [*LOCAL, "--max-bytes", "nan"],
    "unknown": ["bsp / ring_reduce"],
    "NAME=VALUE": ["bsp", "period="],
    "missing a required argument: 'period'": ["bsp"],
    "unexpected keyword argument 'k'": [*LOCAL, "k=2"],
    "use ef+": ["local:4 / allreduce / efg+topk:0.1", "period=4"],
    "positive number of seconds": [*LOCAL, "--timeout", "nan"],
    "quorum": ["asp / allreduce", "period=1"],
}
IDLE_COMPRESSORS = ["ef+powersgd", "topk:1.0"]
LATE_DECAY = "local:4 / sgd:0.3@step:60"
AVERAGES = "(t + 1) % period == 0"
TOP_4 = """g = gradient(x, t)
        if t >= 20:
            g[abs(g).argsort()[:-4]] = 0
        x -= lr * g"""
# A variant, the program's period, and an edit that makes the program that variant.
CORRECT = {
    "post_local:4,after=20": (4, AVERAGES, f"t < 20 or {AVERAGES}"),
    "growing:4,every=8": (4, "% period", "% (1 if t < 8 else 2 if t < 24 else 4)"),
    "after:20*topk:0.1": (1, "x -= lr * gradient(x, t)", TOP_4),
    LATE_DECAY: (4, "lr *", "lr * 0.1 ** (t // 60) *"),
    "bsp / sgd:0.3": (1, "", ""),
    "bsp / sgd:0.2>sgd:0.5": (1, "", ""),  # with lr = 0.1
    "recipe:fedavg": (4, "def train", "import beside\ndef train"),
}
START_AS_PLAIN_SGD = [
    "after:20*topk:0.1",
    "ef+after*sign",
    "bsp / ps:down=diff+after:20*sign",
    "post_local:4,after=20",
    "growing:4,every=20",
    "bsp / sgd:0.1@step:20",
]
NOT_IN_PLACE = {
    "returned": PROGRAM.replace("x[:] =", "x =") + "    return x\n",
    "rebound": PROGRAM.replace("x -=", "x = x -"),
}
DRIVER = """
import io, json, sys
from contextlib import redirect_stderr, redirect_stdout
from mpi4py import MPI
from mpiddl.examples import check_program
from mpiddl.grader import judging

judging.LONG_RUN = 70  # so that LATE_DECAY counts as long
results = {}
for case, arguments in json.loads(sys.argv[1]).items():
    sys.argv[1:], output, code = arguments, io.StringIO(), 0
    try:
        with redirect_stdout(output), redirect_stderr(output):
            check_program.main()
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

    def saved(source):
        folder = tmp_path_factory.mktemp("check")
        (folder / "beside.py").touch()
        (folder / "mine.py").write_text(source, "utf-8")
        return str(folder / "mine.py")

    cases |= {case: [saved(PROGRAM.replace(*edit)), *LOCAL] for case, edit in SLIPS.items()}
    cases |= {case: [saved(source), *LOCAL] for case, source in NOT_IN_PLACE.items()}
    cases |= {variant: [str(original), variant, "period=1"] for variant in START_AS_PLAIN_SGD}
    cases |= {variant: [str(original), variant, "period=1"] for variant in IDLE_COMPRESSORS}
    for variant, (period, *edit) in CORRECT.items():
        cases[f"correct {variant}"] = [saved(PROGRAM.replace(*edit)), variant, f"period={period}"]

    slip = PROGRAM.replace("lr *", "lr * 0.1 ** (t // 60) * (1 if steps > 60 else 2) *")
    cases["wrong in a short run"] = [saved(slip), LATE_DECAY, "period=4"]
    cases["no decay"] = [str(original), LATE_DECAY, "period=4"]

    job = launch(4, ["-m", "mpi4py", "-c", DRIVER, json.dumps(cases)])
    assert job.code == 0, job.all
    found = json.loads(job.out)
    assert all(ranks[1:] == [["", 0]] * 3 for ranks in found.values())
    return {case: ranks[0] for case, ranks in found.items()}


@pytest.mark.parametrize("variant", IDLE_COMPRESSORS)
def test_a_compressor_that_never_acts_is_left_out_of_the_verdict(results, variant):
    output, code = results[variant]
    assert code == 0, output
    assert "MATCHES bsp / allreduce / identity /" in output
    assert "no verdict on" in output
    assert "\ntheorem" not in output


def test_a_long_warmup_is_checked_at_its_start_and_after_its_end(results):
    assert "running 72 rounds" in results[f"correct {LATE_DECAY}"][0]
    assert results["wrong in a short run"][1] == 1
    assert results["no decay"][1] == 1


def test_a_correct_program_gets_its_theorem(results):
    output, code = results["right"]
    assert code == 0
    for excerpt in blocks(PAGE, "text")[0].split("[...]\n"):
        assert excerpt in output


def test_a_missing_division_gets_the_lines_that_the_page_shows(results):
    for excerpt in blocks(PAGE, "text")[1].split("[...]\n"):
        assert excerpt in results["no division"][0]


@pytest.mark.parametrize("variant", CORRECT)
def test_a_program_gets_the_steps_and_the_step_size_of_its_variant(results, variant):
    output, code = results[f"correct {variant}"]
    assert code == 0, output
    assert "MATCHES" in output


@pytest.mark.parametrize("case", [*SLIPS, "other order", *START_AS_PLAIN_SGD, *NOT_IN_PLACE])
def test_another_algorithm_gets_none(results, case):
    output, code = results[case]
    assert code == 1
    assert "DIFFERS" in output
    assert "\ntheorem" not in output
    assert ("in place" in output) == (case in NOT_IN_PLACE)


def test_gossip_in_the_other_order_is_named(results):
    assert "order=cta" in results["other order"][0]
    assert "order=" not in results["no division"][0]


@pytest.mark.parametrize("reason", REFUSALS)
def test_what_cannot_be_checked_is_refused_once(results, reason):
    output, code = results[reason]
    assert code == 2
    assert reason in output.partition("error:")[2]
