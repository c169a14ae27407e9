"""Shared fixtures and collection hooks."""

import gc
import gzip
import os
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from hypothesis import settings

from mpiddl.problems.fashion import FOLDER_ENV
from mpiddl.system.malloc import retain_freed_memory
from tests import budget
from tests.durations import Recorder, id_without_group
from tests.launcher import Job, launch
from tests.parts import PARTS, part_of
from tests.sampling import FULL, omitted

# Derivations take a quarter less time with a larger cache and fewer garbage collections.
os.environ.setdefault("SYMPY_CACHE_SIZE", "100000")
gc.set_threshold(50_000)
retain_freed_memory()  # as the bench does

# Pytest explains a failed assert only in tests and in the modules named here.
pytest.register_assert_rewrite("tests.mpi.sums", "tests.mpiddl.delivery_orders")

# Deterministic examples: one that fails on a single rank would hang the others.
settings.register_profile("mpiddl", derandomize=True, database=None, deadline=None)
settings.load_profile("mpiddl")


def selects_quick_tests(config: pytest.Config) -> bool:
    """Return whether slow tests need no collection, as in `make test`."""
    names_tests = any("::" in argument for argument in config.args)  # pytest must find those
    return config.option.markexpr == "not slow" and not names_tests


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave tests/mpi to test_mpi.py, which starts it under mpirun, and import no file in vain."""
    if collection_path.match("test_*.py") and selects_quick_tests(config):
        is_slow = "pytestmark = pytest.mark.slow" in collection_path.read_text("utf-8").splitlines()
        return is_slow or None

    needs_mpi = collection_path == config.rootpath / "tests" / "mpi"
    ignored = needs_mpi and not config.getoption("--with-mpi", default=False)
    return ignored or None  # False would overrule --ignore


def pytest_pycollect_makeitem(
    collector: pytest.Module | pytest.Class, name: str, obj: object
) -> list[pytest.Item] | None:
    """Make no cases of a slow function for `make test`, which would deselect them all."""
    if not (name.startswith("test_") and selects_quick_tests(collector.config)):
        return None

    marks = (*collector.iter_markers(), *getattr(obj, "pytestmark", ()))
    return [] if any(mark.name == "slow" for mark in marks) else None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]):
    """Group tests for xdist, then sample the cases that ``-k`` and ``-m`` have left.

    The MPI jobs of test_mpi.py and test_*_mpirun.py run one after the other, and first, being the
    longest group. Other tests are grouped by file, so that a module's fixtures are built once.
    """

    def launches(item: pytest.Item) -> bool:
        return item.path.stem.endswith("_mpirun") or item.path.stem == "test_mpi"

    items.sort(key=launches, reverse=True)
    for item in items:
        if not item.get_closest_marker("xdist_group"):
            group = "mpirun" if launches(item) else f"{item.path.parent.name}.{item.path.stem}"
            item.add_marker(pytest.mark.xdist_group(group))
    config.stash[budget.COLLECTED] = {id_without_group(item) for item in items}

    yield

    left = set() if FULL else omitted(items, config.args)
    if config.getoption("--within-budget"):
        entries = budget.read_entries()
        left |= {item for item in items if budget.is_left_out(id_without_group(item), entries)}
    if part := config.getoption("--part"):
        left |= {item for item in items if part_of(item.nodeid) != part}
    if left:
        config.hook.pytest_deselected(items=[item for item in items if item in left])
        items[:] = [item for item in items if item not in left]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--skipped", metavar="FILE", help="list the skipped tests and modules in FILE")
    parser.addoption("--save-durations", metavar="FILE", help="list each test's CPU time in FILE")
    parser.addoption(
        "--within-budget", action="store_true", help="leave out the tests of tests/over_budget.txt"
    )
    parser.addoption("--part", choices=list(PARTS), help="run only this part of tests/parts.py")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("--save-durations"):
        config.pluginmanager.register(Recorder(Path(path)))


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    """Write the file that --skipped asks for."""
    if path := config.getoption("--skipped"):
        skipped = sorted(set(map(id_without_group, terminalreporter.stats.get("skipped", []))))
        Path(path).write_text("".join(f"{test}\n" for test in skipped), "utf-8")


def pytest_collection_finish() -> None:
    """Exclude the many collected test objects from later garbage collections."""
    gc.collect()
    gc.freeze()


def pytest_runtest_logfinish() -> None:
    """Exclude what a test left in caches too: every simulated job ends with a collection."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module")
def ample_budget() -> Iterator[None]:
    """Let every stage of a rule's analysis finish, however slow the processor is."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpiddl_extras.rules.runs.budget.MIN_SECONDS", 3600)
        yield


@pytest.fixture(scope="module")
def small_fashion_mnist(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Replace Fashion-MNIST with 40 synthetic training images and 20 test images."""
    folder, random = tmp_path_factory.mktemp("small_fashion_mnist"), np.random.default_rng(0)
    for part, count in (("train", 40), ("t10k", 20)):
        pixels, labels = random.integers(0, 256, (count, 28, 28)), random.integers(0, 10, count)
        for name, entries in ((f"{part}-images-idx3", pixels), (f"{part}-labels-idx1", labels)):
            head = np.array([2048 + entries.ndim, *entries.shape], dtype=">i4")
            data = head.tobytes() + entries.astype(np.uint8).tobytes()
            (folder / f"{name}-ubyte.gz").write_bytes(gzip.compress(data, 1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(FOLDER_ENV, str(folder))
        yield


@pytest.fixture
def launch_program(tmp_path):
    """Return a function that launches a program, and fails if its job never ends.

    The program writes the file STARTED when the fault happens, if it does. Without a `timeout=`
    the other ranks would wait for ever, so a job that ends was ended by the fault.
    """

    def run(program: str, ranks: int, *before: str, **extra: str) -> Job:
        file = tmp_path / "program.py"
        file.write_text(program)
        variables = {"STARTED": str(tmp_path / "started"), **extra}
        return launch(ranks, [*before, str(file)], extra=variables)

    return run
