"""The exercises that write an exchange: the grader accepts each answer, and explains slips."""

import json
import re

import pytest

from tests.code_blocks import answers_to, blocks, commands, lesson
from tests.launcher import launch
from tests.mpiddl.grader.test_check_program_mpirun import DRIVER
from tests.sampling import sweep

pytestmark = pytest.mark.slow

LESSONS = SERVER, GOSSIP, TOP_K, RING = 2, 4, 6, 7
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
    "gossip without an exchange": (GOSSIP, "(from_left + x + from_right) / 3", "x", "no rank's"),
    "gossip with one side": (GOSSIP, "x + from_right", "x + from_left", "mean over the ranks"),
    "top-k without a residual": (TOP_K, "residual[indices] = 0", "residual[:] = 0", "round 2,"),
    "top-k that sends twice": (TOP_K, "residual[indices] = 0", "pass", "Earlier rounds match"),
    "top-k without a division": (TOP_K, " / comm.size", "", "4 times"),
    "top-k of signed entries": (TOP_K, "np.abs(update)", "update", "which entries"),
    "top-k in float32": (TOP_K, "= update[indices]", "= update[indices].astype('f4')", "float32"),
    "gossip for four ranks": (GOSSIP, " / 3", " / (comm.size - 1)", "1.5 times"),
    "gossip without the wrap": (
        GOSSIP,
        "    return (",
        "    from_left *= comm.rank > 0\n    return (",
        "only on rank 0.",
    ),
    "gossip that reads before Wait": (
        GOSSIP,
        SHIFT_RIGHT,
        "q = comm.Irecv(from_left, left); comm.Send(x, right); comm.Barrier(); "
        "from_left = +from_left; q.Wait()",
        "after round 1,",
    ),
    "gossip with random weights": (GOSSIP, " / 3", " / np.random.uniform(2, 4)", "Two runs"),
    "worker that rebinds x": (
        SERVER,
        "comm.Recv(x, source=comm.size - 1)",
        "x = +x; comm.Recv(x, source=comm.size - 1)",
        "in place",
    ),
    "server that counts itself": (SERVER, "mean(axis=0)", "sum(axis=0) / comm.size", "0.75 times"),
    "server with another period": (SERVER, "(t + 1) % period", "t % period", "should be equal"),
}
# A lesson, an edit of its answer that keeps the models right, and the limit that it breaks.
WASTE = {
    "ring by allreduce": (
        RING,
        "    n = comm.size\n    left",
        "    vector[:] = comm.allreduce(vector) / comm.size\n    return\n    left",
        "bytes",
    ),
    "ring by two collectives": (
        RING,
        "    n = comm.size\n    left",
        "    mine = sum(comm.alltoall(np.array_split(vector / comm.size, comm.size)))\n"
        "    vector[:] = np.concatenate(comm.allgather(mine))\n    return\n    left",
        "ranks 1, 2, 3",
    ),
    "top-k with all entries": (
        TOP_K,
        GATHER,
        "[pair[:2] for pair in comm.allgather((indices, values, update))]",
        "bytes",
    ),
}
# Other right ways to fill from_left in lesson 4. Each must be counted as one model.
WAYS = {
    "pickled": "q = comm.isend(x, right); from_left = comm.irecv(source=left).wait(); q.wait()",
    "nonblocking": "q = [comm.Irecv([from_left, MPI.DOUBLE], left), comm.Isend(x, right)]; "
    "MPI.Request.Waitany(q); MPI.Request.Waitany(q)",
    "list": "from_left[:] = comm.sendrecv({'model': x.tolist()}, right, source=left)['model']",
    "count": "comm.Sendrecv([np.tile(x, 2), x.size, MPI.DOUBLE], right, 0, from_left, left)",
    "world": SHIFT_RIGHT.replace("comm", "MPI.COMM_WORLD"),
    "own communicator": "c = comm.Split(0, -comm.rank); last = c.size - 1; "
    "c.Sendrecv(x, last - right, 0, from_left, last - left); c.Free()",
    "persistent": "q = [comm.Send_init(x, right), comm.Recv_init(from_left, left)]; "
    "MPI.Prequest.Startall(q); MPI.Request.Waitall(q)",
    "graph": "c = comm.Create_dist_graph_adjacent([left], [right]); "
    "c.Neighbor_allgather(x, from_left); c.Free()",
    "alltoall": "parts = [x if i == right else None for i in range(comm.size)]; "
    "from_left = comm.alltoall(parts)[left]",
    "counts": "at = np.zeros(comm.size, int); counts = x.size * np.eye(comm.size, dtype=int); "
    "comm.Alltoallv([x, (counts[right], at)], [from_left, counts[left], at, MPI.DOUBLE])",
    "own class": "from_left = comm.sendrecv(Parcel(x), right, source=left).model",
    "class made later": "global Late; Late = type('Late', (Parcel,), {}); "
    "from_left = comm.sendrecv(Late(x), right, source=left).model",
    "buffered": "comm.Bsend(x, right); comm.Recv(from_left, left); comm.Barrier()",
    "window": "w = MPI.Win.Allocate(x.nbytes, comm=comm); w.Fence(); w.Put(x, right); w.Fence(); "
    "from_left[:] = np.frombuffer(w.tomemory()); w.Free()",
}
# What those ways need at the top of the file, which the grader runs more than once.
PREAMBLE = """\
from dataclasses import dataclass
from mpi4py import MPI

MPI.Attach_buffer(bytearray(2**20))


@dataclass
class Parcel:
    model: object
"""
# A replacement for the first shift of lesson 4, the digits of the ranks that fail, and their error.
ERRORS = {
    "all ranks": ("x.missing", "0123", "AttributeError"),
    "one rank": ("1 / (comm.rank - 2); comm.Barrier()", "2", "ZeroDivisionError"),
    "exit": ("__import__('sys').exit(0)", "0123", "SystemExit"),
    "changed buffer": (
        "y = +x; q = comm.Isend(y, right); comm.Recv(from_left, left); y += 1; q.Wait()",
        "0123",
        "BufferError",
    ),
    "no wait": (
        "comm.Isend(+x, right); comm.Recv(from_left, left)",
        "0123",
        "RuntimeError",
    ),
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
    "large send": (GOSSIP, SHIFT_RIGHT, SEND_FIRST.replace("comm", "MPI.COMM_WORLD"), ["Send"] * 4),
    "server waits": (SERVER, "range(rounds)", "range(rounds + 1)", ["returned"] * 3 + ["Recv"]),
    "endless loop": (TOP_K, "in range(steps)", "in iter(int, 1)", [""] * 4),
}


# DIGing, in whose first round the ranks mix equal models.
MIXES_FIRST = """
from mpiddl.reference.dpsgd import mix

def train(comm, gradient, x, steps, lr):
    tracker = previous = 0 * x
    for t in range(steps):
        current = gradient(x, t).copy()
        tracker = mix(comm, tracker) + current - previous
        x[:] = mix(comm, x) - lr * tracker
        previous = current
"""


def exercise(number):
    """Return a lesson's skeleton, its solution, and the grader's arguments after the file."""
    section = lesson(number).partition("\n## Write the exchange\n")[2]
    (skeleton,) = blocks(section, "python")
    (answer,) = blocks(answers_to(f"{number}."), "python")
    (words,) = commands(section)
    return (
        skeleton,
        f"from mpi4py import MPI\n{skeleton}\n\n{answer}",
        words[words.index("mine.py") + 1 :],
    )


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
    programs = {case: with_slip(*slip[:3]) for case, slip in WASTE.items()}
    for case, (number, right, wrong, _) in SLIPS.items():
        source, arguments = with_slip(number, right, wrong)
        small = ["--entries", "203", *(["k=11"] if number == TOP_K else [])]  # which is quicker
        programs[case] = source, [*arguments, *small]

    for number in LESSONS:
        skeleton, solution, arguments = exercise(number)
        programs[f"skeleton {number}"] = skeleton, arguments
        programs[f"solution {number}"] = solution, arguments

    source, arguments = with_slip(GOSSIP, SHIFT_RIGHT, SEND_FIRST)
    programs["buffered"] = source, arguments[:1]

    source, arguments = with_slip(
        TOP_K, "    residual = np.z", "    comm.Bcast(x); residual = np.z"
    )
    programs["initial model"] = source, arguments
    programs["mixes first"] = MIXES_FIRST, ["bsp / tracking:ring"]
    return grade(4, programs, tmp_path_factory.mktemp("exchanges"))


def run_grader(source, arguments, folder):
    """Return a job of its own, for a program that makes the grader abort."""
    file = folder / "mine.py"
    file.write_text(source, "utf-8")
    grader = ["-m", "mpi4py", "-m", "mpiddl.examples.check_program"]
    return launch(4, [*grader, str(file), *arguments])


@pytest.mark.parametrize("number", LESSONS)
def test_the_skeleton_fails_and_the_answer_passes(results, number):
    output, code = results[f"skeleton {number}"]
    assert (code, "DIFFERS" in output) == (1, True), output
    output, code = results[f"solution {number}"]
    assert (code, "MATCHES" in output) == (0, True), output


@pytest.mark.parametrize("ranks", sweep(quick=[3], full=[2, 3, 5]))
def test_the_ring_passes_on_other_numbers_of_ranks(ranks, tmp_path):
    _, solution, arguments = exercise(RING)
    output, code = grade(ranks, {"ring": (solution, arguments[:1])}, tmp_path)["ring"]
    assert code == 0, output


@pytest.mark.parametrize("case", SLIPS)
def test_a_slip_is_described(results, case):
    output, code = results[case]
    assert code == 1
    assert SLIPS[case][-1] in output
    assert ("times the library's" in output) == ("times" in SLIPS[case][-1])
    assert ("Two runs" in output) == ("random" in case)
    assert ("in place" in output) == ("rebinds" in case)
    assert ("no rank's" in output) == ("without an exchange" in case)
    assert ("mean over" in output) == ("mean over" in SLIPS[case][-1])
    assert ("float32" in output) == ("float32" in case)
    assert ("only on" in output) == ("only on" in SLIPS[case][-1])
    assert ("on 3 ranks" in output) == ("four ranks" in case)


@pytest.mark.parametrize("case", WASTE)
def test_right_models_with_too_much_traffic_fail(results, case):
    output, code = results[case]
    assert (code, "SENDS MORE" in output) == (1, True), output
    assert ("bytes in a round" in output) == (WASTE[case][-1] == "bytes")
    assert WASTE[case][-1] in output


def test_a_program_that_mixes_before_it_steps_is_not_said_to_train_alone(results):
    output, code = results["mixes first"]
    assert code == 1
    assert "first difference" in output
    assert "no rank's" not in output


def test_what_is_sent_once_is_free(results):
    output, code = results["initial model"]
    assert code == 0, output


def test_every_way_to_send_passes_and_is_counted(tmp_path):
    entries = 10_000  # more than mpi4py's buffer for irecv holds
    programs = {}
    for way, code in WAYS.items():
        source, arguments = with_slip(GOSSIP, SHIFT_RIGHT, code)
        programs[way] = PREAMBLE + source, [*arguments, "--entries", str(entries)]

    for way, (output, code) in grade(4, programs, tmp_path).items():
        assert code == 0, (way, output)
        counted = re.search(r"in a round: (\S+)", output)[1].replace(",", "")
        assert int(counted) == pytest.approx(2 * 8 * entries, rel=0.005), way


def test_a_buffer_that_a_package_attaches_once_serves_every_run(tmp_path):
    package = tmp_path / "buffers"
    package.mkdir()
    (package / "__init__.py").write_text(PREAMBLE, "utf-8")
    source, arguments = with_slip(GOSSIP, SHIFT_RIGHT, WAYS["buffered"])
    attach = "MPI.Attach_buffer(bytearray(2**20))\n"
    arguments = [*arguments, "--entries", "100"]
    in_each_run = f"def train(*args, steps=train):\n    {attach}    steps(*args)\n"
    programs = {
        "package": f"import sys; sys.path.append({str(tmp_path)!r}); import buffers\n{source}",
        "in train": f"{source}\n{in_each_run}",
    }

    graded = grade(4, {case: (text, arguments) for case, text in programs.items()}, tmp_path)
    assert [code for _, code in graded.values()] == [0, 0], graded
    assert run_grader(source + attach + attach, arguments, tmp_path).code != 0


@pytest.mark.parametrize("case", sweep(quick=["changed buffer"], full=list(ERRORS)))
def test_an_error_is_printed_once_with_its_ranks(case, tmp_path):
    code, ranks, error = ERRORS[case]
    job = run_grader(*with_slip(GOSSIP, SHIFT_RIGHT, code), tmp_path)

    assert job.code != 0
    named = re.search(r"FAILS on ranks? (.*) of 4", job.out)[1]
    assert set(named.split(", ")) <= set(ranks), job.all  # a rank that is late is not named
    assert job.all.count(error) == 1, job.all
    assert job.all.count("Traceback") == 1, job.all
    assert "mine.py" in job.err
    assert "mpiddl/examples" not in job.err


def test_a_small_send_is_buffered_unless_sends_are_synchronous(results):
    output, code = results["buffered"]
    assert code == 0, output


@pytest.mark.parametrize("case", sweep(quick=["send first"], full=list(HANGS)))
def test_a_program_that_hangs_is_ended_with_the_line_of_each_rank(case, tmp_path):
    *slip, places = HANGS[case]
    source, arguments = with_slip(*slip)
    job = run_grader(source, [*arguments, "--timeout", "3"], tmp_path)

    assert job.code != 0
    assert job.out.count("HANGS") == 1, job.all
    for rank, place in enumerate(places):
        assert re.search(rf"rank {rank} .*{re.escape(place)}", job.out), job.all
