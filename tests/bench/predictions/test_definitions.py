"""The compressors equal their formulas, and a compressor that differs fails its row."""

import pytest

from bench.harness.jobs import Job
from bench.predictions.checks import Status
from bench.predictions.definition import check_definitions
from bench.predictions.reference import check_run
from mpiddl.compression import MessageKey, compressors
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.communication.compressors.definitions import DEFINITIONS

SPARSIFIERS = "topk randk bernoulli optimal sampled gaussiank binary gtopk oktopk scalecom"
OPTIONS = [
    *(f"{name}:{r}" for name in (*SPARSIFIERS.split(), "countsketch") for r in (0.07, 0.5, 1.0)),
    *(f"{name}:{s}" for name in ("elias", "dithering", "sketchml", "int8") for s in (1, 127)),
    *(f"{name}:1" for name in ("factors", "atomo", "gradiveq", "adacomp", "variance", "clip")),
    *("terngrad:scale=shared", "qsgd:2,bucket=512", "bernoulli:0.2,mask=shared", "threelc:1.9"),
    *("threshold:0.5", "threshold:1e9", "sampled:0.2,sample=0.3", "after:0*sign", "budget:0.9"),
    *("terngrad:bucket=7", "elias:1,sparse=yes", "adacomp:7"),
    *("warmup:by=0.25*int8", "accordion:2,messages=1", "accordion:by=100", "topk:0.1*natural"),
]


def assert_defined(text):
    check = check_definitions(compressors.parse(text))
    assert check.status is Status.PASSED, check.detail


@pytest.mark.slow
@pytest.mark.parametrize("name", DEFINITIONS)
def test_a_compressor_equals_its_formula(name):
    assert_defined(name)


@pytest.mark.slow
@pytest.mark.parametrize("text", OPTIONS)
def test_so_it_does_with_other_options(text):
    assert_defined(text)


def test_a_compressor_without_a_formula_is_not_judged():
    check = check_definitions(compressors.parse("qsgd:4,dither=recycled"))
    assert check.status is Status.NOT_APPLICABLE


@pytest.mark.slow
@pytest.mark.parametrize("text", ["allreduce / topk:0.5*natural", "ps:down=natural / identity"])
def test_a_faulty_compressor_fails_its_row(simulated, monkeypatch, text):
    run = Run(Variant.parse(f"bsp / {text} / whole / sgd:0.1"), problem("het", 2, 0), 2)
    assert check_run(simulated([Job(0, run)])[0])["definition"].status is Status.PASSED
    monkeypatch.setattr(MessageKey, "sender_rng", MessageKey.shared_rng)
    assert check_run(simulated([Job(0, run)])[0])["definition"].status is Status.FAILED
