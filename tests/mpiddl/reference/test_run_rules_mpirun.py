"""The reference program that runs the survey's rules has the losses and bytes of `bench rule`."""

import inspect
import json
import re
import sys

import numpy as np
import pytest

from bench.predictions.tables import build_problem, problem_options
from mpiddl.compression import MessageKey
from mpiddl.compression.coding import DITHERS
from mpiddl.rules import survey
from mpiddl_extras.rules.runs.choices import COMPRESSOR, GRAPH
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.setting import STEPS as DEFAULT_STEPS
from mpiddl_extras.rules.runs.setting import Setting, usual_step_size
from mpiddl_extras.rules.runs.training import train
from mpiddl_extras.rules.runtime.staleness import random_delay
from tests.launcher import launch
from tests.mpiddl.reference.reference_driver import FOLDER

pytestmark = pytest.mark.slow

RANKS = 4
STEPS = 16  # two rounds of local SGD; blocking calls are slow when ranks share a core
RULES = dict(inspect.getmembers(survey, inspect.isfunction))
BUGS = {  # a rule, a piece of the program, and a bug to put there
    "sgd": ("-weight * errors", "-errors"),
    "stale_sgd": ("[v.copy(), *history[:limit]]", "[v, *history[:limit]]"),
    "d_psgd": ("from_left + v + from_right", "from_left + v + from_left"),
    "qsgd": ("self.rng.random(v.size)", "0.5"),
    "ef21": ("-abs(v)", "-v"),
    "choco": ("64 * len(largest) + v.size", "64 * len(largest)"),
}
DRIVER = """
import json, runpy, sys
from types import SimpleNamespace
import numpy as np
from mpi4py import MPI
from mpiddl.reference import run_rules
from tests.mpiddl.reference.reference_driver import load

comm = MPI.COMM_WORLD
draws = np.load(sys.argv[1])
batches, dithers = draws["batches"][comm.rank], draws["dithers"][comm.rank]
rules = runpy.run_path(str(run_rules.RULES))

def replay(program, name):
    program.STEPS = len(batches)
    rows, numbers = iter(batches), iter(dithers)
    rng = SimpleNamespace(choice=lambda *_: next(rows), random=lambda _: next(numbers))
    delays = iter(draws["delays"][comm.rank])
    rng.integers = lambda _: next(delays)
    return program.train(rules[name], program.Worker(comm, program.load_examples(), rng))

examples = run_rules.load_examples()
shard = run_rules.Worker(comm, examples, None).shard
results = {
    "steps": run_rules.STEPS,
    "correct": {name: replay(run_rules, name) for name in rules if callable(rules[name])},
    "buggy": {
        name: replay(load("run_rules", bug), name) for name, bug in json.loads(sys.argv[2]).items()
    },
    "shards": comm.gather(shard.tolist()),
    "batch": run_rules.BATCH_SIZE,
}
if comm.rank == 0:
    print(json.dumps(results))
run_rules.main()
"""


@pytest.fixture(scope="module")
def setting():
    """The default setting of `bench rule`, with fewer steps."""
    options = problem_options("breast_cancer", RANKS, None)
    problem = build_problem("breast_cancer", RANKS, 0, **options)
    return Setting(problem, usual_step_size(problem), STEPS)


def dither(setting, rank, step):
    """Return the uniform numbers with which `bench rule` rounds a worker's gradient."""
    rng = MessageKey(setting.problem.seed, rank, 0).at(step).sender_rng()
    return next(DITHERS["exact"](rng, setting.problem.layout.size, np.dtype(float), 4)) - 4


@pytest.fixture(scope="module")
def job(setting, tmp_path_factory):
    """The results with the random numbers of `bench rule`, and the program's own output."""
    path = tmp_path_factory.mktemp("run_rules") / "draws.npz"
    ranks, steps = range(RANKS), range(setting.steps)
    np.savez(
        path,
        batches=[[setting.problem.batch(rank, step).rows for step in steps] for rank in ranks],
        delays=[[random_delay(0, rank, step, 0, 2) for step in steps] for rank in ranks],
        dithers=[[dither(setting, rank, step) for step in steps] for rank in ranks],
    )
    done = launch(RANKS, ["-m", "mpi4py", "-c", DRIVER, str(path), json.dumps(BUGS)])
    assert done.code == 0, done.all
    results, *table = done.out.splitlines()
    return json.loads(results) | {"table": table}


@pytest.mark.parametrize("name", RULES)
def test_a_rule_has_the_loss_and_bytes_of_the_bench_unless_there_is_a_bug(name, setting, job):
    rule = make_rule(name, RULES[name], setting, Graphs(GRAPH), COMPRESSOR)
    curve = train(rule, setting).curve
    expected = pytest.approx([curve["loss"][-1], curve["bytes"][-1]], rel=1e-10)
    assert job["correct"][name] == expected
    assert job["buggy"].get(name) != expected


def test_the_workers_have_the_classes_batch_size_and_steps_of_the_bench(setting, job):
    labels = np.load(FOLDER.parent / "problems/data/breast_cancer.npy")["labels"]
    assert sorted(sum(job["shards"], [])) == [*range(len(labels))]
    for shard, expected in zip(job["shards"], setting.problem._shards.rows, strict=True):
        assert labels[shard].tolist() == labels[expected].tolist()
    assert job["batch"] == len(setting.problem.batch(0, 0).rows)
    assert job["steps"] == DEFAULT_STEPS


def test_the_program_prints_every_rule(job):
    header, *rows = map(str.split, job["table"])
    assert header == ["rule", "loss", "bytes"]
    assert sorted(name for name, _, _ in rows) == sorted(RULES)
    for name, loss, bytes_sent in rows:
        replayed_loss, replayed_bytes = job["correct"][name]
        assert float(loss) == pytest.approx(replayed_loss, abs=0.05), name  # on other batches
        assert bytes_sent == f"{replayed_bytes:,}"


def test_a_copy_finds_the_rules_and_the_data(tmp_path):
    source = (FOLDER / "run_rules.py").read_text("utf-8")
    copy = tmp_path / "mine.py"
    copy.write_text(source.replace("STEPS = 128", "STEPS = 1"), "utf-8")
    done = launch(3, [str(copy)])
    assert done.code == 0, done.all
    assert len(done.out.splitlines()) == 1 + len(RULES)


def test_the_program_needs_only_numpy_and_mpi4py():
    source = (FOLDER / "run_rules.py").read_text("utf-8")
    imported = set(re.findall(r"^ *(?:from|import) (\.|\w+)", source, re.M))
    assert imported - sys.stdlib_module_names == {"numpy", "mpi4py"}
