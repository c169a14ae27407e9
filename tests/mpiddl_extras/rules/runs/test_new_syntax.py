"""Lazy imports, deferred annotations and frozendict work in a rule like their older forms."""

import math
import sys
from importlib import import_module

import pytest

import mpiddl

pytestmark = pytest.mark.slow

STEP = "state.x -= lr * {factor} * worker.mean(worker.grad(state.x))"
OPTIONS = {"sweep": {"lr": [0.5]}, "steps": 16, "runs": 4, "workers": 4, "rank_by": "final"}


@pytest.fixture
def rule_from(tmp_path, monkeypatch):
    """Return a function that imports a rule from its source, beside a module `counters`."""
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "counters.py").write_text("calls = [0]\nhalf = 0.5\n")

    def load(head, first="pass", factor="1", parameters="worker, state, lr"):
        name = f"rule_{len([*tmp_path.glob('*.py')])}"
        body = f"    {first}\n    {STEP.format(factor=factor)}\n"
        (tmp_path / f"{name}.py").write_text(f"{head}\ndef rule({parameters}):\n{body}")
        sys.path_importer_cache.pop(str(tmp_path), None)
        try:
            return import_module(name).rule
        finally:
            sys.modules.pop(name, None)

    yield load
    sys.modules.pop("counters", None)


def final_gap(rule):
    return mpiddl.compare_rules([rule], **OPTIONS).rows[0]["final_gap"]


@pytest.mark.parametrize(
    ("head", "counter"),
    [
        ("lazy from counters import calls", "calls"),
        ("TABLE = frozendict(calls=[0], file=__import__('sys').__stdin__)", "TABLE['calls']"),
    ],
)
def test_each_worker_has_its_own_counter(rule_from, head, counter):
    plain = rule_from("calls = [0]", "calls[0] += 1", "1 / calls[0]")
    new = rule_from(head, f"{counter}[0] += 1", f"1 / {counter}[0]")
    assert final_gap(new) == final_gap(plain)


def test_a_lazy_import_that_is_never_used_may_be_missing(rule_from):
    optional = rule_from("lazy import no_such_module", "lr > 1e9 and no_such_module.warn()")
    assert final_gap(optional) == final_gap(rule_from(""))


@pytest.mark.parametrize(
    "parts",
    [
        {"head": "lazy import numpy as np", "factor": "1 / np.sqrt(4.0)"},
        {"head": "lazy from counters import half", "factor": "half"},
        {"head": "TABLE = frozendict(half=0.5)", "factor": "TABLE['half']"},
        {"head": "", "factor": "frozendict(half=0.5)['half']"},
        {"head": "", "factor": "0.5", "parameters": "worker: Unknown, state: Unknown, lr: float"},
    ],
)
def test_the_rule_is_proved(rule_from, parts):
    proof = mpiddl.prove_rule(rule_from(**parts), L=1, mu=0.1, lr=1, workers=2)
    assert proof.rate == pytest.approx((1 - 0.05) ** 2, abs=0.01)


@pytest.mark.parametrize(
    ("head", "call"),
    [
        ("lazy from time import monotonic", "monotonic()"),
        ("import time\nTABLE = frozendict(clock=time.monotonic)", "TABLE['clock']()"),
    ],
)
def test_a_clock_cannot_hide_from_a_proof(rule_from, head, call):
    proof = mpiddl.prove_rule(rule_from(head, call), L=1, mu=0.1, lr=1, workers=2)
    assert math.isnan(proof.rate)
    assert "monotonic" in str(proof)
