"""Validation of a run, and the signature that ranks compare."""

import re
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import Problem, problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

JOB = Run(
    Variant.parse("bsp / allreduce / identity / whole / sgd:0.1"), problem("iso", 2), rounds=2
)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"rounds": 0}, "rounds = 0"),
        ({"rounds": 2.0}, "rounds = 2.0: must be an integer"),
        ({"rounds": "2"}, "rounds = '2'"),
        ({"eval_every": 0}, "eval_every = 0"),
        ({"eval_every": 1.5}, "eval_every = 1.5"),
        ({"compute_seconds": -1.0}, "compute_seconds = -1.0"),
        ({"compute_seconds": float("nan")}, "compute_seconds = nan"),
        ({"layer_costs": (1.0, -1.0)}, "layer_costs = -1.0"),
        ({"layer_costs": (1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0)}, "one number per layer"),
        ({"layer_costs": np.ones(1)}, "a tuple with one number per layer"),
    ],
)
def test_invalid_number_is_named_in_the_error(changed, message):
    JOB.check(2)
    with pytest.raises(ConfigurationError, match=message):
        replace(JOB, **changed).check(2)


def test_a_run_needs_its_rounds():
    with pytest.raises(ConfigurationError, match="rounds="):
        Run(JOB.variant, JOB.problem)


def signature(spectrum):
    return replace(JOB, problem=problem("spec", 2, spectrum=spectrum)).signature


def test_signature_covers_all_entries_of_an_array():
    long, other = np.ones(3000), np.ones(3000)
    other[1500] = 0.5
    assert repr(long) == repr(other)  # NumPy leaves out the middle
    assert signature(long) == signature(long.copy())
    assert signature(long) != signature(other)
    assert signature(long) != signature(long.astype(np.float32))


def test_signature_stays_short_with_many_layers():
    line = Variant.parse("bsp / allreduce / identity / layerwise / sgd:0.1")
    few, many, other = (
        Run(line, problem("nc", 2, d=d, layers=layers), rounds=2).signature
        for d, layers in ((4, 2), (4000, 400), (4000, 200))
    )
    assert len(str(many)) < len(str(few)) + 20
    assert [key for key in many if many[key] != other[key]] == [
        *("the options", "the layers"),
        "the plan, which requires identical files and packages on every host",
    ]


def job_without(*attributes):
    whole = JOB.problem
    kept = {name for name in dir(whole) if not name.startswith("_")} - {*attributes}
    return replace(JOB, problem=SimpleNamespace(**{name: getattr(whole, name) for name in kept}))


@pytest.mark.parametrize("attribute", Problem.__annotations__)
def test_one_refusal_names_all_attributes_that_a_problem_lacks(attribute):
    missing = {attribute, "seed"}
    with pytest.raises(ConfigurationError) as caught:
        simulate(job_without(*missing))
    assert set(re.findall(r"(\w+) = ", str(caught.value))) == missing

    with pytest.raises(ConfigurationError, match=f"has no {attribute}:"):
        dict(job_without(attribute).signature)  # which `run` compares first


def test_a_simulation_needs_no_name_or_options_even_to_fail():
    job = job_without("name", "options")
    assert np.array_equal(simulate(job)[0].x, simulate(JOB)[0].x)
    with pytest.raises(Diverged, match="SimpleNamespace"):
        simulate(replace(job, variant="bsp / sgd:1e200", rounds=4))
    with pytest.raises(ConfigurationError, match="workers=3"):
        job.check(3)
