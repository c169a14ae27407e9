"""The reference programs compute what the library computes."""

import json
import re
import shutil
import signal
import sys

import pytest

import mpiddl
from tests.code_blocks import commands
from tests.launcher import ROOT, interrupt, launch
from tests.mpiddl.reference import reference_driver
from tests.mpiddl.reference.reference_driver import BAD_OPTIONS, CASES, FOLDER, PROGRAMS

MINIMUM_RANKS = {"sync_server": 2, "ssp_server": 2, "dpsgd": 3, "stale_gossip": 3, "choco_sgd": 3}
README = (ROOT / "README.md").read_text("utf-8")


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """The results of all programs on four ranks, from one MPI job."""
    path = tmp_path_factory.mktemp("reference") / "results.json"
    job = launch(4, ["-m", "mpi4py", reference_driver.__file__, str(path)], 900)
    assert job.code == 0, job.all
    return json.loads(path.read_text())


@pytest.mark.slow
@pytest.mark.parametrize("case", sorted({*PROGRAMS, *CASES}))
def test_a_program_matches_the_library(results, case):
    assert results["correct"][case] == pytest.approx(0, abs=1e-11)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_a_program_with_a_bug_does_not(results, case):
    if case in ("ssp_server", "stale_gossip"):  # staleness off by one: the replay is refused
        assert re.search("deadlock|too stale", results["buggy"][case])
    else:
        assert results["buggy"][case] > 1e-4


ON_TWO_RANKS = """
import json, sys
from mpi4py import MPI
from tests.mpiddl.reference.reference_driver import difference

comm, signals = MPI.COMM_WORLD.Dup(), MPI.COMM_WORLD.Dup()
found = [[difference(comm, signals, case, bug) for bug in (False, True)] for case in sys.argv[1:]]
if comm.rank == 0:
    print(json.dumps(found))
"""


def test_on_two_ranks_programs_match_the_library_unless_they_have_a_bug():
    cases = [name for name in PROGRAMS if name not in MINIMUM_RANKS]
    job = launch(2, ["-m", "mpi4py", "-c", ON_TWO_RANKS, *cases])
    assert job.code == 0, job.all
    for case, (correct, buggy) in zip(cases, json.loads(job.out), strict=True):
        assert correct == pytest.approx(0, abs=1e-11), case
        assert buggy > 1e-4, case


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [1, 2])
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_demo_converges_or_asks_for_more_ranks_in_one_line(results, name, ranks):
    (output, code), *others = results["demo"][name][str(ranks)]
    assert others == [["", 0]] * 3
    if ranks < (minimum := MINIMUM_RANKS.get(name, 1)):
        assert re.fullmatch(f"{name} needs at least {minimum} ranks .*mpirun -np 4", code)
        assert not output
    else:
        before, after = re.fullmatch(r"(?s).*: initial (\S+), final (\S+)\n", output).groups()
        assert code == 0
        assert float(after) < float(before) / 5


@pytest.mark.slow
def test_the_options_reach_the_algorithms(results):
    assert results["options"] == dict.fromkeys(CASES, True)


@pytest.mark.slow
@pytest.mark.parametrize("command", BAD_OPTIONS)
def test_a_bad_option_is_reported_once(results, command):
    (output, code), *others = results["refused"][command]
    assert others == [["", 0]] * 3
    assert code == 2
    assert re.search(f"error: .*{command.split()[1]}", output)


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_the_help_is_printed_once_and_has_the_options_of_the_header(results, name):
    (output, code), *others = results["help"][name]
    assert others == [["", 0]] * 3
    assert code == 0
    header = (FOLDER / f"{name}.py").read_text("utf-8")
    assert re.findall(r"\[(--\w+)", output) == re.findall(r"\[(--\w+)", header)


@pytest.mark.slow
def test_the_programs_take_any_array_and_can_be_called_again():
    job = launch(3, ["-m", "mpi4py", "-m", "tests.mpiddl.reference.arrays_driver"])
    assert job.code == 0, job.all
    for name, differences in json.loads(job.out).items():
        assert differences == pytest.approx(dict.fromkeys(differences, 0), abs=1e-5), name


STALLED_SENDER = """
import signal
import sys
from pathlib import Path
import numpy as np
from mpi4py import MPI
from mpiddl.reference.stale_gossip import train
from tests.launcher import wait_until

comm, folder = MPI.COMM_WORLD, Path(sys.argv[1])

def gradient(x, t):  # rank 0 stalls in mid-send, outside MPI, until the others' last step
    (folder / f"{comm.rank}-{t}").touch()
    awaited = ["0-1"] if comm.rank else ["1-7", "2-7"] if t else []
    wait_until(lambda: all((folder / name).exists() for name in awaited), "the others go on")
    return x - 1

train(comm, gradient, np.zeros(200_000), steps=8, lr=0.1, staleness=np.inf)
"""


@pytest.mark.slow
def test_asynchronous_gossip_does_not_wait_for_the_rest_of_a_long_message(tmp_path):
    needs_the_sender = {"MPIR_CVAR_CH4_CMA_ENABLE": "0", "OMPI_MCA_smsc": "^cma"}
    job = launch(3, ["-m", "mpi4py", "-c", STALLED_SENDER, str(tmp_path)], extra=needs_the_sender)
    assert job.code == 0, job.all


SUM_ON_A_GPU = """
import signal
import sys
from unittest.mock import MagicMock
import numpy as np
from mpi4py import MPI
from mpiddl.reference.on_gpu import WaitingComm

sys.modules["cupy"] = MagicMock()
for vendor in "Open MPI", "MPICH":
    MPI.get_vendor = lambda: (vendor, (5, 0, 0))
    x = np.ones(3)
    request = WaitingComm(MPI.COMM_WORLD).Iallreduce(MPI.IN_PLACE, x)
    assert (request == MPI.REQUEST_NULL) == (vendor == "Open MPI")
    request.Wait()
    assert (x == 2).all()
"""


@pytest.mark.slow
def test_a_sum_of_gpu_arrays_blocks_only_under_open_mpi():
    job = launch(2, ["-m", "mpi4py", "-c", SUM_ON_A_GPU])
    assert job.code == 0, job.all


EVERY_GRADIENT_COUNTS = """
import time
from concurrent.futures import ThreadPoolExecutor
import numpy as np
from mpi4py import MPI
from mpiddl.reference.eager_allreduce import train

comm, steps = MPI.COMM_WORLD, 10
rng = np.random.default_rng(comm.rank)

def gradient(x, t):  # each gradient has an entry of its own
    time.sleep(rng.choice([0, 0.001, 0.02 * (comm.rank % 2)]))
    return np.eye(x.size)[comm.rank * steps + t]

x = np.zeros(comm.size * steps)
train(comm, gradient, x, steps, lr=comm.size, thread=ThreadPoolExecutor(1))
assert (x == -1).all(), x
"""


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [1, 3])
def test_the_eager_allreduce_applies_every_gradient_once_on_every_rank(ranks):
    job = launch(ranks, ["-m", "mpi4py", "-c", EVERY_GRADIENT_COUNTS])
    assert job.code == 0, job.all


@pytest.mark.parametrize("name", [*PROGRAMS, "schedules"])
def test_a_program_is_short_and_needs_only_numpy_and_mpi4py(name):
    source = (FOLDER / f"{name}.py").read_text("utf-8")
    assert len(source.splitlines()) <= 130

    for_gpus = 'if options.device == "cuda":\n        from mpiddl.reference.on_gpu import use_gpu'
    assert for_gpus in source
    imported = set(re.findall(r"^ *(?:from|import) (\.|\w+)", source.replace(for_gpus, ""), re.M))
    assert imported - sys.stdlib_module_names == {"numpy", "mpi4py"}


@pytest.mark.parametrize("name", [*PROGRAMS, "schedules", "run_rules"])
def test_ctrl_c_ends_a_program_without_waiting_for_python(name, monkeypatch):
    """Python's own handler runs only after an MPI call has returned, which may be never."""
    handlers = {}
    monkeypatch.setattr(signal, "signal", handlers.__setitem__)
    start = (FOLDER / f"{name}.py").read_text("utf-8").partition("\nif __name__")[1:]
    in_main = []
    names = {"__name__": "__main__", "signal": signal}
    exec("".join(start), names | {"main": lambda: in_main.append(handlers.copy())})
    assert in_main == [{signal.SIGINT: signal.SIG_DFL}]


@pytest.mark.slow
def test_one_ctrl_c_ends_a_program_whose_ranks_wait_for_each_other(tmp_path):
    setup = "import runpy, numpy.random; from mpi4py import MPI"
    program = "runpy.run_module('mpiddl.reference.ssp_server', run_name='__main__')"
    assert "distance to the solution" not in interrupt(3, setup, program, tmp_path).out


@pytest.mark.parametrize("name", ["ring_allreduce", "sync_server"])
@pytest.mark.slow
def test_every_period_beyond_the_run_has_the_same_prediction(name):
    predictions = "predicted_error(2, 10**20) == predicted_error(2, STEPS)"
    job = launch(1, ["-c", f"from mpiddl.reference.{name} import *; assert {predictions}"])
    assert job.code == 0, job.all


@pytest.mark.slow
def test_a_copy_runs_without_the_package(tmp_path):
    copy = shutil.copy(FOLDER / "qsgd.py", tmp_path)
    hidden = "import runpy, sys; sys.modules['mpiddl'] = sys.modules['cupy'] = None"
    job = launch(2, ["-c", f"{hidden}; runpy.run_path({copy!r}, run_name='__main__')"])
    assert job.code == 0, job.all
    assert "distance to the solution" in job.out


@pytest.mark.slow
def test_the_command_of_the_course_ends_a_job_in_which_one_rank_fails(tmp_path):
    page = (ROOT / "docs/course/7-allreduce.md").read_text("utf-8")
    (words,) = (words for words in commands(page) if words[-2:] == ["mpi4py", "mine.py"])
    source = (FOLDER / "ring_allreduce.py").read_text("utf-8")
    copy = tmp_path / words[-1]
    copy.write_text(source.replace("    train(", "    1 / comm.rank\n    train("), "utf-8")
    job = launch(int(words[2]), [*words[words.index("python") + 1 : -1], str(copy)])
    assert job.code != 0
    assert "ZeroDivisionError" in job.err


def cells():
    """Yield the variant and the program of each cell in the README's table of variants."""
    section = README.partition("## Read the algorithms")[2].partition("\n## ")[0]
    header, _, *rows = (line.split("|")[1:-1] for line in re.findall(r"^\|.*", section, re.M))
    for label, *entries in rows:
        for column, entry in zip(header[1:], entries, strict=True):
            synchronization = label.split("`")[1]
            architecture = (entry + column).split("`")[1]  # a cell may have a spelling of its own
            program = re.search(r"\]\(mpiddl/reference/(\w+)\.py\)", entry)[1]
            yield f"{synchronization} / {architecture}", program


def kind(variant):
    parsed = mpiddl.Variant.parse(variant)
    return parsed.sync.name, parsed.architecture.name


def test_the_readme_has_twelve_different_cells():
    assert len({kind(variant) for variant, _ in cells()}) == 12


@pytest.mark.parametrize(("variant", "program"), list(cells()))
def test_a_cell_runs_as_typed_and_links_to_a_program_that_is_tested_as_such(variant, program):
    problem = mpiddl.problem("breast_cancer", workers=3, seed=0)
    mpiddl.simulate(mpiddl.Run(variant, problem, rounds=2))

    cases = [case for case in CASES if case.split()[0] == program]
    assert kind(variant) in [kind(reference_driver.variant_of(case)) for case in cases]


@pytest.mark.slow
def test_the_package_lists_every_program_once():
    job = launch(2, ["-m", "mpiddl.reference"])
    assert job.code == 0, job.all
    listed = re.findall(r"^    (\w+) .* \d$", job.out, re.M)
    assert sorted(listed) == sorted([*PROGRAMS, "schedules"])
