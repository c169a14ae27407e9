"""Validation of a run, and the signature that ranks compare."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.train import Run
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
