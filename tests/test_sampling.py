"""Samples cover what they promise, and the full suite leaves nothing out."""

import os
import subprocess
import sys
from itertools import combinations, product
from pathlib import Path

import pytest

from tests.cost import lines_executed
from tests.sampling import covering

ROOT = Path(__file__).resolve().parents[1]
CASES = list(product("abcde", "abc", "abcd"))


def covers(indices, strength):
    def values(cases):
        return {some for case in cases for some in combinations(enumerate(case), strength)}

    return values(CASES[index] for index in indices) == values(CASES)


def test_a_sample_covers_every_value_or_every_pair():
    single, pairs = covering(CASES, "seed"), covering(CASES, "seed", pairs=True)
    assert (len(single), covers(single, 1), covers(single, 2)) == (5, True, False)
    assert covers(pairs, 2)
    assert len(pairs) < len(CASES) / 2
    assert not covers(single[:-1], 1)


@pytest.mark.parametrize("pairs", [False, True])
@pytest.mark.parametrize("options", [[], ["ab"], ["ab", "abc"]], ids=len)
def test_a_sample_keeps_a_whole_catalogue(options, pairs):
    catalogue = [f"theorem-{number}" for number in range(20)]
    cases = list(product(catalogue, *options))
    assert {cases[index][0] for index in covering(cases, "seed", pairs=pairs)} == {*catalogue}


def test_a_sample_has_no_limit_on_its_size():
    with pytest.raises(TypeError, match="most"):
        covering(CASES, "seed", most=3)


def test_a_sample_depends_on_the_seed_but_not_on_the_order_of_cases():
    def sample(cases, seed):
        return {cases[index] for index in covering(cases, seed)}

    assert sample(CASES, "one") == sample(CASES[::-1], "one") != sample(CASES, "other")


SUITE = """
import pytest

@pytest.mark.sampled
@pytest.mark.parametrize("a", range(3))
@pytest.mark.parametrize("b", range(4))
def test_sampled(a, b): ...

@pytest.mark.parametrize("a", range(2))
@pytest.mark.parametrize("b", range(2))
def test_unmarked(a, b): ...
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("full", "name", "summary"),
    [
        ("", "", "8 passed, 8 deselected"),
        ("1", "", "16 passed"),
        ("", "::test_sampled[3-2]", "1 passed"),
    ],
)
def test_markers_select_cases(tmp_path, full, name, summary):
    file = tmp_path / "test_suite.py"
    file.write_text(SUITE)
    options = ["-q", "-c", "setup.cfg", "-p", "tests.conftest", "-p", "no:cacheprovider"]
    command = [sys.executable, "-m", "pytest", *options, "--color=no", f"{file}{name}"]
    env = os.environ | {"MPIDDL_TEST_FULL": full}
    assert f"\n{summary} in " in subprocess.check_output(command, cwd=ROOT, env=env, text=True)


def test_executed_lines_grow_with_the_work():
    def loop(count):
        for _ in range(count):
            pass

    assert lines_executed(lambda: loop(110)) - lines_executed(lambda: loop(10)) == 200
