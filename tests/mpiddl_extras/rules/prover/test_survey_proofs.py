"""The proofs of the survey's rules hold on runs and break if changed. Wrong rules get none."""

import pytest

from mpiddl_extras.rules.prover.result import CONVEX, NONCONVEX, PL, STRONGLY_CONVEX
from tests.mpiddl_extras.rules.prover import (
    descent_checks,
    last_iterate_checks,
    strongly_convex_checks,
)
from tests.mpiddl_extras.rules.prover.strongly_convex_checks import RULES, STALE, WRONG_RULES

pytestmark = pytest.mark.slow

LOSSES = STRONGLY_CONVEX, CONVEX, NONCONVEX
SAMPLE = [*[name for name in RULES if name != STALE][::3], STALE]


def cases(names):
    pairs = [(name, losses) for name in names for losses in LOSSES]
    return [pair for pair in pairs if pair not in descent_checks.WITHOUT_PROOF]


def failures(name, losses, quick=False):
    if losses == STRONGLY_CONVEX:
        return strongly_convex_checks.failures(name, quick)
    return descent_checks.failures(name, losses, quick)


@pytest.mark.parametrize(("name", "losses"), cases(SAMPLE))
def test_a_proof_at_one_step_size(name, losses):
    assert failures(name, losses, quick=True) == []


@pytest.mark.parametrize(("name", "losses"), cases(RULES))
def test_a_proof_up_to_the_largest_step_size(name, losses):
    assert failures(name, losses) == []


@pytest.mark.parametrize("losses", LOSSES)
def test_wrong_rules_get_no_proof(losses):
    assert failures(WRONG_RULES, losses) == []


@pytest.mark.parametrize("losses", [STRONGLY_CONVEX, PL])
@pytest.mark.parametrize("name", last_iterate_checks.STEP_SIZES)
def test_a_bound_for_any_mu_holds_on_runs_and_its_controls_fail(name, losses):
    assert last_iterate_checks.failures(name, losses) == []
