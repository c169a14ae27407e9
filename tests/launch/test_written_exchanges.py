"""The exercises that write an exchange: the grader accepts each answer, and explains slips."""

import json
import re

import pytest

from tests.code_blocks import answers_to, blocks, commands
from tests.launch.test_check_program import DRIVER
from tests.launcher import ROOT, launch
from tests.sampling import sweep

pytestmark = pytest.mark.slow

GOSSIP, TOP_K, RING = 4, 6, 8  # the lessons
SHIFT_RIGHT = "comm.Sendrecv(x, dest=right, recvbuf=from_left, source=left)"
SEND_FIRST = "comm.Send(x, dest=right); comm.Recv(from_left, source=left)"
RING_SHIFT = "comm.Sendrecv(outgoing, dest=right, recvbuf=partial_sum, source=left)"
GATHER = "comm.allgather((indices, values))"

# A lesson, an edit of its answer, and what the grader must say.
SLIPS = {
    "ring without a division": (RING, "vector /= n", "pass", "4 times"),
    "ring that gathers other chunks": (RING, " + 1 - hop", " - hop", "agree on a wrong"),
    "ring that fills a copy": (RING, "recvbuf=incoming", "recvbuf=+incoming", "should be equal"),
    "gossip without a division": (GOSSIP, " / 3", "", "3 times"),
    "gossip divided by the ranks": (GOSSIP, " / 3", " / comm.size", "0.75 times"),
    "gossip with one side": (GOSSIP, "x + from_right", "x + from_left", "mean over the ranks"),
    "top-k without a residual": (TOP_K, "residual[indices] = 0", "residual[:] = 0", "round 2,"),
    "top-k that sends twice": (TOP_K, "residual[indices] = 0", "pass", "Earlier rounds match"),
    "top-k without a division": (TOP_K, " / comm.size", "", "4 times"),
    "top-k of signed entries": (TOP_K, "np.abs(update)", "update", "which entries"),
}
# A lesson, an edit of its answer, and where the ranks then are.
HANGS = {
    "send first": (GOSSIP, SHIFT_RIGHT, SEND_FIRST, ["comm.Send(x"] * 4),
    "wrong source": (RING, RING_SHIFT, RING_SHIFT.replace("=left", "=right"), ["source=right"] * 4),
    "one rank gathers": (
        TOP_K,
        GATHER,
        f"({GATHER} if comm.rank == 0 else [])",
        ["allgather", "returned", "returned", "returned"],
    ),
    "endless loop": (TOP_K, "in range(steps)", "in iter(int, 1)", [""] * 4),
}


def exercise(number):
    """Return a lesson's skeleton, its solution, and the grader's arguments after the file."""
    (path,) = ROOT.glob(f"docs/course/{number}-*.md")
    section = path.read_text("utf-8").partition("\n## Write the exchange\n")[2]
    (skeleton,) = blocks(section, "python")
    (answer,) = blocks(answers_to(f"{number}."), "python")
    (words,) = commands(section)
    return skeleton, f"{skeleton}\n\n{answer}", words[words.index("mine.py") + 1 :]


def with_slip(number, right, wrong):
    _, solution, arguments = exercise(number)
    assert right in solution
    return solution.replace(right, wrong), arguments


def grade(ranks, programs, folder):
    """Return rank 0's output and exit code for each source and its arguments, from one job."""
    cases = {}
    for index, (case, (source, arguments)) in enumerate(programs.items()):
        file = folder / f"mine{index}.py"
        file.write_text(source, "utf-8")
        cases[case] = [str(file), *arguments]
    job = launch(ranks, ["-m", "mpi4py", "-c", DRIVER, json.dumps(cases)])
    assert job.code == 0, job.all
    return {case: by_rank[0] for case, by_rank in json.loads(job.out).items()}


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    programs = {case: with_slip(*slip[:3]) for case, slip in SLIPS.items()}
    for number in GOSSIP, TOP_K, RING:
        skeleton, solution, arguments = exercise(number)
        programs[f"skeleton {number}"] = skeleton, arguments
        programs[f"solution {number}"] = solution, arguments

    source, arguments = with_slip(GOSSIP, SHIFT_RIGHT, SEND_FIRST)
    programs["buffered"] = source, arguments[:-1]
    return grade(4, programs, tmp_path_factory.mktemp("exchanges"))


@pytest.mark.parametrize("number", [GOSSIP, TOP_K, RING])
def test_the_skeleton_fails_and_the_answer_passes(results, number):
    output, code = results[f"skeleton {number}"]
    assert (code, "DIFFERS" in output) == (1, True), output
    output, code = results[f"solution {number}"]
    assert (code, "MATCHES" in output) == (0, True), output


@pytest.mark.parametrize("ranks", sweep(quick=[3], full=[2, 3, 5]))
def test_the_ring_passes_on_other_numbers_of_ranks(ranks, tmp_path):
    output, code = grade(ranks, {"ring": exercise(RING)[1:]}, tmp_path)["ring"]
    assert code == 0, output


@pytest.mark.parametrize("case", SLIPS)
def test_a_slip_is_described(results, case):
    output, code = results[case]
    assert code == 1
    assert SLIPS[case][-1] in output
    assert ("times the library's" in output) == ("times" in SLIPS[case][-1])


def test_a_small_send_is_buffered_unless_sends_are_synchronous(results):
    output, code = results["buffered"]
    assert code == 0, output


@pytest.mark.parametrize("case", sweep(quick=["send first"], full=list(HANGS)))
def test_a_program_that_hangs_is_ended_with_the_line_of_each_rank(case, tmp_path):
    *slip, places = HANGS[case]
    source, arguments = with_slip(*slip)
    file = tmp_path / "mine.py"
    file.write_text(source, "utf-8")
    grader = ["-m", "mpi4py", "-m", "mpiddl.examples.check_program"]
    job = launch(4, [*grader, str(file), *arguments, "--timeout", "3"])

    assert job.code != 0
    assert job.out.count("HANGS") == 1, job.all
    for rank, place in enumerate(places):
        assert re.search(rf"rank {rank} .*{re.escape(place)}", job.out), job.all
