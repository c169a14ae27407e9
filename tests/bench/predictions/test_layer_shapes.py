"""Compressors that treat layers apart get their constants from the layers' shapes."""

from dataclasses import replace

import pytest

from bench.harness.variants import parse_spec
from bench.predictions import reference
from bench.predictions.checks import Check, Status
from bench.predictions.convergence import check_compressor
from bench.predictions.reference import check_run
from bench.predictions.tables import require_runnable
from bench.predictions.translate import algorithm_of, missing_reference
from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError
from tests.bench.predictions.test_curves_reference import assert_holds, outcome_of
from tests.bench.tables import table_of

pytestmark = pytest.mark.slow

OPTIONS = {"after": ":1*topk:0.1", "warmup": ":1*topk:0.1", "threshold": ":0.01"}


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("bsp / allreduce / ef+each*randk:0.1", "breast_cancer"),
        ("bsp / allreduce / ef+each*randk:0.3,mask=shared", "digits"),
        ("bsp / allreduce / ef+each*qsgd:2", "digits"),
        ("bsp / allreduce / ef+each*sign", "digits"),
        ("bsp / allreduce:reduce=scatter / ef+each*randk:0.3", "digits"),
        ("bsp / ps:servers=1,down=diff+each*randk:0.3 / diana+each*qsgd:2", "digits"),
        ("bsp / allreduce / ef+atomo:1", "breast_cancer"),
        ("bsp / allreduce / ef+atomo:1", "digits"),
        ("local:2 / ps:servers=2 / atomo:2", "digits"),
    ],
)
def test_a_run_equals_its_reference(text, problem):
    assert_holds(outcome_of(f"{text} / whole", problem, n=3, rounds=4, step=0.05))


@pytest.mark.parametrize(
    ("ran", "claimed"), [("each*topk:0.3", "topk:0.3"), ("atomo:1", "atomo:2")]
)
def test_another_compressor_is_told_apart(ran, claimed):
    one, other = (outcome_of(f"bsp / allreduce / ef+{x}", "digits", 3, 4) for x in (ran, claimed))

    assert check_run(replace(other, job=one.job))["reference"].status is Status.FAILED


def test_omega_is_that_of_the_worst_layer():
    run = outcome_of("bsp / allreduce / each*randk:0.1 / whole", n=2, rounds=1).job.run
    algorithm = algorithm_of(run)

    # Of 30 weights 3 are kept, and the bias is kept. Of all 31 entries, 4 would be.
    assert algorithm.omega_delta() == pytest.approx({"omega": 9, "delta": 0.1})
    assert check_compressor(algorithm, messages=200).status is Status.PASSED


@pytest.mark.sampled
@pytest.mark.parametrize("name", [name for name in compressors if name != "each"])
@pytest.mark.parametrize("form", ["{}", "ef+{}", "each*{}", "ef+each*{}", "diana+each*{}"])
@pytest.mark.filterwarnings("ignore")
def test_no_built_in_compressor_fails(form, name, monkeypatch):
    # test_definitions.py has this check, which does not depend on the layers or the memory.
    monkeypatch.setattr(reference, "check_definitions", lambda *_: Check(Status.NOT_APPLICABLE, ""))
    text = f"bsp / allreduce / {form.format(name + OPTIONS.get(name, ''))} / whole"
    try:
        outcome = outcome_of(text, "digits", n=2, rounds=3, step=0.05)
    except ConfigurationError:
        assert form != "{}"  # the library refuses some combinations, but no compressor alone
        return

    checks = check_run(outcome)
    if not missing_reference(outcome.job.run):
        checks["compressor"] = check_compressor(algorithm_of(outcome.job.run), messages=20)
    assert not [check for check in checks.values() if check.status is Status.FAILED]


@pytest.mark.parametrize("compressor", ["signs", "each*signs"])
def test_a_compressor_without_an_error_bound_needs_no_step_size(compressor):
    table = table_of(steps=8)
    require_runnable(table, parse_spec(f"bsp / allreduce / {compressor}"))
    with pytest.raises(ConfigurationError, match="no magnitude"):
        require_runnable(table, parse_spec(f"local:2 / allreduce / {compressor}"))
