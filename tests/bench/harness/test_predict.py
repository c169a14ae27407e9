import numpy as np
import pytest

from bench.harness.jobs import traffic_may_lag
from bench.harness.predict import cost_per_round
from bench.harness.variants import NAMED_VARIANTS, parse_spec
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.sampling import sweep

TIMING_DEPENDENT = [
    line for line in NAMED_VARIANTS.values() if "quorum=" in line or "backup=" in line
]
LINES = [
    *(
        line if parse_spec(line).has_optimizer else f"{line} / sgd:0.1"
        for line in NAMED_VARIANTS.values()
        if line not in TIMING_DEPENDENT
    ),
    "bsp / allreduce:naive / identity / whole / sgd:0.1",
    "bsp / allreduce:tree / identity / layerwise / sgd:0.1",
    "bsp / allreduce:recursive_doubling / identity / layerwise / sgd:0.1",
    "bsp / allreduce / ef+topk:0.07 / layerwise / sgd:0.1",
    "bsp / allreduce:gather=ring / sign / layerwise / sgd:0.1",
    "bsp / allreduce:hierarchical:1 / identity / layerwise / sgd:0.1",
    "bsp / allreduce:torus / identity / whole / sgd:0.1",
    "bsp / allreduce:double_tree / identity / whole / sgd:0.1",
    "bsp / allreduce:ring / ef+scalecom:0.07 / layerwise / sgd:0.1",
    "local:2 / allreduce / ef+gtopk:0.07 / layerwise / sgd:0.1",
    "bsp / allreduce:gather=ring / terngrad:shared / layerwise / sgd:0.1",
    "bsp / allreduce / clip*terngrad:shared / layerwise / sgd:0.1",
    "bsp / allreduce / ef+countsketch:0.07,columns=2 / layerwise / sgd:0.1",
    "ssp:2 / allreduce / identity / layerwise / sgd:0.1",
    "ssp:1,period=2 / allreduce:ring / ef+topk:0.1 / whole / sgd:0.1",
    "local:2 / gossip:complete / sign / layerwise / sgd:0.1",
    "bsp / gossip:star,gamma=0.5 / diff+qsgd:4 / layerwise / sgd:0.1",
    "bsp / gossip:exponential,order=cta / fp16 / whole / sgd:0.1",
    "bsp / gossip:torus / randk:0.3 / whole / sgd:0.1",
    "bsp / gossip:one_peer_exponential / diff+randk:0.3 / layerwise / sgd:0.1",
    "bsp / d2:two_level:3 / qsgd:4 / layerwise / sgd:0.1",
    "local:2 / dcd:star / qsgd:16 / layerwise / sgd:0.1",
    "bsp / tracking:star,gamma=0.5 / topk:0.1 / layerwise / sgd:0.1",
    "local:2 / push_sum:directed_random:0.3 / sign / layerwise / sgd:0.1",
    "bsp / allreduce / diff+randk:0.3 / whole / sgd:0.1",
    "bsp / allreduce:ring / ef+randk:0.3,mask=shared / whole / sgd:0.1",
    "bsp / allreduce / identity / fused:100B / sgd:0.1",
    "bsp / ps:servers=3 / ef+topk:0.3 / layerwise / sgd:0.1",
    "local:2 / ps:down=diff+topk:0.2 / qsgd:4 / layerwise / sgd:0.1",
    "bsp / ps:servers=40,down=fp16 / sign / whole / sgd:0.1",
    "asp / ps / randk:0.5 / layerwise / sgd:0.1",
    "ssp:1 / ps:servers=2,down=diff+sign / ef+sign / whole / sgd:0.1",
    "ssp:2 / gossip:ring,gamma=0.3 / diff+topk:0.3 / layerwise / sgd:0.1",
    "asp:period=2 / gossip:exponential / qsgd:4 / whole / sgd:0.1",
    "asp / pairwise:ring / identity / layerwise / sgd:0.1",
    "asp / pairwise:complete / fp16 / whole / sgd:0.1",
]
HYPERCUBE = "bsp / gossip:hypercube / identity / whole / sgd:0.1"


def job(line: str, n: int, **options: object) -> Run:
    return Run(
        Variant.parse(line).with_gamma(), problem("breast_cancer", n, 0, **options), 3, eval_every=1
    )


@pytest.mark.slow
@pytest.mark.parametrize("line", LINES)
def test_the_formula_counts_what_a_run_sends(line):
    for n in (1, 2, 4, 8) if line == HYPERCUBE else sweep(quick=(1, 3), full=(1, 2, 3, 5, 8)):
        run = job(line, n)
        clock, curve = cost_per_round(run), simulate(run)[0].curve
        counted = slice(-1, None) if traffic_may_lag(run) else slice(None)
        assert (curve["bytes"] == clock.bytes * curve["clock"])[counted].all(), n
        assert (curve["messages"] == clock.messages * curve["clock"])[counted].all(), n


@pytest.mark.parametrize("where", ["allreduce / ef+{} / layerwise", "ps:servers=1 / mc+{} / whole"])
@pytest.mark.parametrize(
    ("staged", "compression"),
    [
        ("warmup:1,steps=2*topk:0.05", ["topk:0.8", "topk:0.2", "topk:0.05"]),
        ("after:2*qsgd:7", ["identity", "identity", "qsgd:7"]),
    ],
)
def test_a_staged_compressor_costs_as_much_as_its_current_stage(where, staged, compression):
    def made(compressor: str) -> Run:
        return job(f"bsp / {where.format(compressor)} / sgd:0.1", 3)

    curve, clocks = (
        simulate(made(staged))[0].curve,
        [cost_per_round(made(compressor)) for compressor in compression],
    )
    assert np.diff(curve["bytes"]).tolist() == [clock.bytes for clock in clocks]
    assert np.diff(curve["messages"]).tolist() == [clock.messages for clock in clocks]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    "compression", ["powersgd:2", "powersgd:1,warm=no", "factors:4", "atomo:1"]
)
@pytest.mark.parametrize(
    "where",
    ["allreduce / {} / whole", "allreduce:ring / {} / fused:6KB", "ps / {} / layerwise"]
    + ["ps:servers=1,down=factors:3 / {} / whole", "tracking:ring / {} / whole"]
    + ["push_sum:ring / {} / layerwise"],
)
def test_bytes_of_layer_aware_compressors(where, compression):
    line = f"bsp / {where.format(compression)} / sgd:1"
    run = Run(Variant.parse(line).with_gamma(), problem("digits_mlp", 3), 2, eval_every=1)
    clock, curve = cost_per_round(run), simulate(run)[0].curve
    assert (curve["bytes"] == clock.bytes * curve["clock"]).all()
    assert (curve["messages"] == clock.messages * curve["clock"]).all()


def test_bytes_depend_on_the_dtype():
    double, single = (
        cost_per_round(job(LINES[0], 4, dtype=kind)) for kind in ("float64", "float32")
    )
    assert double.bytes == 2 * single.bytes


def test_worked_examples_for_three_ranks():
    # 31 doubles: ring: 3 blocks, 4 steps of each rank, 2 (3 - 1) 248 bytes in all
    assert (
        cost_per_round(job("bsp / allreduce:ring / identity / whole / sgd:1", 3)).bytes
        == 2 * 2 * 248
    )
    # top-k: 4 of 31 doubles, 2 low bits of each index, 11 bits for the rest, and the length of all
    assert cost_per_round(job(f"{NAMED_VARIANTS['top-k']} / sgd:1", 3)).bytes == 3 * 2 * (
        4 * 8 + 1 + 2 + 4
    )
    # sign: 4 bytes of signs and a scale, and their length
    assert cost_per_round(job(f"{NAMED_VARIANTS['sign']} / sgd:1", 3)).bytes == 3 * 2 * (4 + 8 + 4)
    # two servers of 16 and 15 entries: 2 and 2 bytes of signs and a scale up, 31 doubles down
    line = "bsp / ps:servers=2 / sign / whole / sgd:1"
    assert cost_per_round(job(line, 3)).bytes == 3 * (2 + 8 + 2 + 8 + 31 * 8)
    assert cost_per_round(job(line, 3)).messages == 3 * 2 * 2
    # the same on three ranks that work and serve: two send to each of 11, 10 and 10 entries
    line = "bsp / ps / sign / whole / sgd:1"
    assert cost_per_round(job(line, 3)).bytes == 2 * (3 * (2 + 8) + 31 * 8)
    # a ring needs no lengths
    line = "bsp / allreduce:gather=ring / sign / whole / sgd:1"
    assert cost_per_round(job(line, 3)).bytes == 3 * 2 * (4 + 8)


def test_variants_without_a_formula_are_not_predicted():
    assert cost_per_round(job("bsp / allreduce:native / identity / whole / sgd:1", 2)) is None
    assert cost_per_round(job("bsp / dynamic:0.1 / identity / whole / sgd:1", 2)) is None
    assert len(TIMING_DEPENDENT) > 2
    assert all(cost_per_round(job(f"{line} / sgd:1", 4)) is None for line in TIMING_DEPENDENT)
