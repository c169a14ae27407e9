"""The table of rates in the default run, with a bug in the library's error feedback alone."""

import json
from xml.etree import ElementTree

import pytest

from tests.launcher import launch, mpirun
from tests.mutants.catalogue import MUTANTS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]
ONE_ROW_AND_THE_RATES = """
import sys
from mpiddl.bench import main
from bench.run import command, questions
from bench.predictions import tables

default_specs = tables.default_specs
tables.default_specs = lambda is_linear, quick: default_specs(is_linear, quick)[:is_linear]
questions.DEFAULT = "curves", "rates", "fastest"
command.timelines = lambda *_: []
sys.exit(main(sys.argv[1:]))
"""


def test_a_dropped_residual_in_the_library_fails_its_row_and_the_run(tmp_path):
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "memory/ef")
    mutant.export(tmp_path / "source")
    program = f"import sys; sys.path.insert(0, {str(tmp_path / 'source')!r}){ONE_ROW_AND_THE_RATES}"
    job = launch(4, ["-c", program, "--quick", "--steps", "4", "--out", str(tmp_path)])
    assert job.code == 1, job.all
    assert "Every MPI run equals" in " ".join(job.out.split())
    assert "No. A check fails for 1 of 3 methods: Error feedback." in job.out

    records = json.loads((tmp_path / "rates.json").read_text("utf-8"))
    records += json.loads((tmp_path / "convex_rates.json").read_text("utf-8"))
    failed = [record for record in records if record["verdict"] == "FAILS"]
    assert {record["method"] for record in failed} == {"Error feedback"}
    assert f" hold, {len(failed)} fail, 0 undecided" in job.out
    for check in "exponent", "reference":
        assert any(check in record["reason"] for record in failed)

    under_mpi = [record for record in records if record["backend"] == "mpi"]
    assert {(record["method"], record["term"]) for record in under_mpi} == {
        ("Local SGD", "leading")
    }
    assert [record["values"] for record in under_mpi if record["variable"] == "n"] == [[2, 4]] * 3
    page = (tmp_path / "report.html").read_text("utf-8")
    assert "Local SGD ran under MPI, on 2 to 4 ranks" in page
    assert page.index('id="problem-1"') < page.index('id="rates"')
    for name, label in ("loss-curves", "bsp / allreduce"), ("errors-under-bounds", "Local SGD"):
        picture = ElementTree.parse(tmp_path / f"{name}.svg").getroot()
        assert label in "".join(picture.itertext())

    # The same job has the table of speed-ups, whose times this bug does not change.
    assert "wins with uneven workers" in " ".join(job.out.split())
    assert "Which method is fastest" in page
    assert len(json.loads((tmp_path / "fastest.json").read_text("utf-8"))) == 4 * 4


WHO_BUILDS_THEOREMS = """
import sys
from mpiddl.bench import main
from bench.rates import command

command.QUICK_METHODS = ("Local SGD",)
code = main(sys.argv[1:])
if "THEOREMS" in vars(sys.modules.get("theory.catalogue", sys)):
    print("this rank has built the theorems")
sys.exit(code)
"""


def test_one_rank_builds_the_theorems_and_a_small_job_simulates_all_rows(tmp_path):
    job = launch(
        3, ["-c", WHO_BUILDS_THEOREMS, "--only", "rates", "--quick", "--out", str(tmp_path)]
    )
    assert job.code == 0, job.all
    assert job.out.count("this rank has built the theorems") == 1
    assert "in 3 cells" in " ".join(job.out.split())
    assert "under MPI" not in job.out


LOSES_A_MESSAGE = """
import sys
from bench.rates.command import plan_row
from bench.rates.methods import METHODS
from bench.rates.training import train_under_mpi
from bench.harness import interleaving
from bench.harness.root import communicator
from mpi4py import MPI
from mpiddl.comm import Request

class EndAfterTheReport:
    def write(self, text):
        with open(sys.argv[1], "a") as report:  # the launcher may drop what is printed at an abort
            report.write(text)
        MPI.COMM_WORLD.Abort(3)

interleaving.WARN_AFTER = 0.2
with communicator() as comm:
    training = plan_row(METHODS[1], seed=0).trainings[0]
    if comm.rank == 1:
        type(comm).isend = lambda *args, **keywords: Request(done=True)
    sys.stderr = EndAfterTheReport()
    train_under_mpi(comm, [training])
"""


def test_a_lost_message_under_mpi_is_reported(tmp_path):
    report = tmp_path / "report.txt"
    job = launch(2, ["-c", LOSES_A_MESSAGE, str(report)])
    assert job.code != 0
    assert "has made no progress" in report.read_text(), job.all
