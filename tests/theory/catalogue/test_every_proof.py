"""Each theorem is derived once. The tests then read its report, its page and its proof."""

import re
from contextlib import suppress
from dataclasses import replace
from io import StringIO
from typing import NamedTuple

import pytest
import sympy as sp
from rich.console import Console

from theory.catalogue import THEOREMS
from theory.catalogue.shared import bounds
from theory.catalogue.shared.lemmas import F
from theory.proof.axioms import SIDE_CONDITIONS
from theory.proof.derivation import Proof, ProofError
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Atom, Form, Norm, Vector
from theory.statement import Assumption, Measure, Status
from theory.theorem import Theorem
from theory.verify import exposition
from theory.verify.check import SymbolicReport, check, run_derivation
from theory.verify.witness import generic_runs

pytestmark = pytest.mark.slow


class Derived(NamedTuple):
    theorem: Theorem
    report: SymbolicReport
    proof: Proof  # of its first case
    page: str


@pytest.fixture(scope="module", params=THEOREMS)
def derived(request) -> Derived:
    theorem = THEOREMS[request.param]
    derivations = {}

    def derive_once(theorem, case):
        if case.name not in derivations:
            derivations[case.name] = run_derivation(theorem, case)
        return derivations[case.name]

    page = StringIO()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(check.__globals__, "run_derivation", derive_once)
        report = check(theorem, mutants=False, search=None)

        patch.setattr(exposition, "run_derivation", derive_once)
        patch.setattr(exposition, "check", lambda theorem, **options: report)
        exposition.show(Console(file=page, width=10_000), theorem)

    assert len(derivations) == len(theorem.cases)
    proof, _ = derivations[theorem.cases[0].name]
    return Derived(theorem, report, proof, page.getvalue())


def test_derived_bound_equals_the_stated_bound(derived):
    report = derived.report
    assert report.ok, report.failures
    assert report.is_derived
    assert report.tuning_ok is not False
    assert report.rate_ok is not False
    assert {step.status for step in report.steps} >= {Status.PROVED, Status.SAMPLED}


def test_the_lines_are_tested_on_runs(derived):
    assert not derived.report.lines.failure
    assert not derived.report.lines.untested or derived.theorem.measure.quantity == "GROWTH"


def test_page_defines_every_name_in_the_proof(derived):
    page = derived.page
    defined = re.findall(r"^(?:let|symbol) {4,}(.*)$", page, re.MULTILINE)
    known = {token for line in defined for token in re.findall(r"[A-Za-z]\w*", line[:20])}
    known |= set(re.findall(r"writing (b\d+)", page)) | {"sqrt", "Sum", "i"}
    claims = re.findall(r"^step .*\n +(.*? <?= .*?)(?:,  .*)?$", page, re.MULTILINE)
    assert claims
    used = set(re.findall(r"[A-Za-z]\w*", " ".join(claims)))
    assert used - {"phi", "pi"} <= known  # the angle phi is introduced by its step
    assert not any(line.endswith(" arbitrary") for line in defined)
    assert all(f"\n{token} " in page for token in ("hence", "assumed", "sampled", "proved"))

    for line in defined:
        if line.startswith("rms"):
            assert ("weighted" in line) == (derived.theorem.measure is Measure.WEIGHTED_GAP)


def wrong(argument):
    """Return a different vector, atom or number."""
    if isinstance(argument, Vector):
        return argument + Vector.stack("xi") + Vector.mean("z0")
    if isinstance(argument, Norm):
        return Norm(*bounds.stacked_vector("z0").terms)
    if isinstance(argument, Atom):
        return F if argument != F else ONE
    return argument + sp.Rational(1, 3) if isinstance(argument, sp.Expr) else Form.of(ONE, 7)


def test_side_conditions_fail_for_a_wrong_last_argument(derived):
    theorem, facts = derived.theorem, derived.proof._facts
    recorded = generic_runs(theorem.setting, Assumption.IDENTICAL_OBJECTIVES in theorem.assumes)[0]
    notation = {**THEOREMS["bsp-nonconvex"].setting.notation, **theorem.setting.notation}
    witness = Evaluator(replace(theorem.setting, notation=notation), facts, recorded)

    for line, kind, arguments in facts.obligations:
        condition = SIDE_CONDITIONS[kind]
        if not condition.text or kind == "whole_rounds":  # that is about the theorem
            continue
        witness.line = line
        assert condition.holds(witness, *arguments)

        # Only a warm-up has short rounds. test_causes.py has the control for it.
        holds_for_all = kind == "no_short_round" and not witness.run.trial.warmup
        if arguments and not holds_for_all:
            *others, last = arguments
            with suppress(ProofError):  # an argument that cannot be tested is rejected too
                assert not condition.holds(witness, *others, wrong(last)), (line, kind)
