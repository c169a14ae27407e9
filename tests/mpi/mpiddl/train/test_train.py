"""Training under MPI is bitwise identical to the simulator."""

import hashlib
from dataclasses import replace

import numpy as np
import pytest

from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import problem
from mpiddl.train import Run, run, simulate
from mpiddl.variant import Variant
from tests.mpi.comparison import compare, duration

pytestmark = pytest.mark.mpi

VARIANTS = [
    "bsp / allreduce / identity / whole / sgd:0.25",
    "bsp / allreduce:ring / identity / layerwise / sgd:0.25",
    "bsp / allreduce:tree / identity / whole / sgd:0.25",
    "bsp / allreduce:recursive_doubling / identity / whole / sgd:0.25",
    "local:4 / allreduce:naive / identity / layerwise / sgd:0.25",
    "bsp / allreduce / ef+topk:0.1 / layerwise / sgd:0.25",
    "bsp / allreduce / ef+sign / whole / sgd:0.25",
    "bsp / allreduce / sign / layerwise / sgd:0.01",
    "bsp / allreduce / mc:mask=yes,clip=1+warmup:3*topk:0.1 / layerwise / sgd:0.05",
    "bsp / ps:down=diff+topk:0.1 / ef+budget:0.3*qsgd:1 / whole / sgd:0.05",
    "bsp / allreduce / ef+accordion:0.2,messages=3*topk:0.1 / layerwise / sgd:0.05",
    "bsp / allreduce / terngrad:shared / layerwise / sgd:0.02",
    "bsp / allreduce / identity / merged:1e-4,alpha=1e-4,beta=1e-6 / sgd:0.25",
    "bsp / allreduce:ring / ef+powersgd:1 / partitioned:40B,credit=80B / sgd:0.25",
    "local:2 / ps / ef+topk:0.1 / partitioned:40B,credit=1B / sgd:0.25",
    "bsp / gossip:ring / identity / layerwise / sgd:0.25",
    "local:3 / gossip:complete / identity / whole / sgd:0.25",
    "bsp / d2:ring / identity / layerwise / sgd:0.25",
    "bsp / dcd:ring / qsgd:16 / layerwise / sgd:0.25",
    "bsp / ecd:ring / fp16 / whole / sgd:0.25",
    "bsp / tracking:one_peer_exponential / fp16 / whole / sgd:0.1",
    "bsp / push_sum:directed_random:0.3;seed=1 / identity / layerwise / sgd:0.25",
    "local:2 / push_sum:one_peer_exponential,gamma=0.5 / diff+topk:0.4 / whole / sgd:0.25",
    "post_local:3,after=5 / gossip:ring / identity / whole / quasi_global:0.1",
]


def job(line, n, seed=11, rounds=10, **options):
    return Run(
        Variant.parse(line), problem("breast_cancer", n, seed, **options), rounds, eval_every=5
    )


@pytest.mark.parametrize("line", VARIANTS)
def test_models_curves_and_traffic_match_the_simulator(comm, line):
    sharding = ("replicated", "disjoint")[VARIANTS.index(line) % 2]
    compare(comm, job(line, comm.size, sharding=sharding))


@pytest.mark.enough(3)
@pytest.mark.parametrize("compressor", [*compressors])
def test_every_compressor_matches_the_simulator(comm, compressor):
    line = f"bsp / allreduce / {compressor} / layerwise / sgd:0.02"
    compare(comm, job(line, comm.size, rounds=6))


def test_the_comparison_detects_a_different_seed(comm):
    real, other = (
        run(job(VARIANTS[0], comm.size), comm),
        simulate(job(VARIANTS[0], comm.size, seed=12)),
    )
    assert not np.array_equal(real.x, other[comm.rank].x)


@pytest.mark.enough(3)
@pytest.mark.parametrize("line", VARIANTS[:8])
def test_all_replicas_are_bitwise_identical(comm, line):
    digest = hashlib.sha256(run(job(line, comm.size), comm).x.tobytes()).hexdigest()
    everyone = comm.gather(digest)
    assert everyone is None or len(set(everyone)) == 1


@pytest.mark.enough(3)
@pytest.mark.parametrize(
    "line", [line for line in VARIANTS if "clip" not in line]
)  # clip is stable
def test_divergence_is_raised_on_all_ranks(comm, line):
    divergent = line.rsplit("/", 1)[0] + "/ sgd:1e200"
    with pytest.raises(Diverged, match="rank 0"):
        run(job(divergent, comm.size), comm)


@pytest.mark.parametrize(
    "exchange",
    [
        "allreduce:native / identity",
        "allreduce:ring / identity",
        "allreduce / ef+budget*topk:0.1",
        "allreduce / mc+after:3*threshold:0.01",
        "ps:down=diff+topk:0.1 / diff+sign",
    ],
)
def test_nan_on_one_rank_preserves_the_bucket_order(comm, exchange, monkeypatch):
    this = job(f"bsp / {exchange} / layerwise / sgd:0.25", comm.size)
    kind, last = type(this.problem), comm.size - 1
    gradient, calls = kind.gradient, []

    def faulty(self, x, batch, out):
        calls.append(1)
        for event, layer in gradient(self, x, batch, out):
            if comm.rank == last and len(calls) > 1:  # from round 1 on
                out[0] = np.nan
            yield event, layer

    monkeypatch.setattr(kind, "gradient", faulty)
    with pytest.raises(Diverged, match=f"rank {last} .* round 1;"):
        run(this, comm)


def test_mismatched_variants_are_rejected_before_any_message(comm):
    if comm.size == 1:
        pytest.skip("one rank cannot disagree")
    sent = comm.traffic.sent.messages
    line = VARIANTS[0] if comm.rank else VARIANTS[1]
    with pytest.raises(ConfigurationError, match="variant"):
        run(job(line, comm.size), comm)
    assert comm.traffic.sent.messages == sent


@pytest.mark.parametrize("size", [3, 3000])
def test_every_entry_of_an_array_option_is_compared(comm, size):
    def spectrum(middle):
        found = np.linspace(0.1, 1.0, size)
        found[size // 2] = middle
        return Run(Variant.parse(VARIANTS[0]), problem("spec", comm.size, spectrum=found), 2)

    run(spectrum(0.5), comm)
    if comm.size > 1:
        with pytest.raises(ConfigurationError, match="disagree"):
            run(spectrum(0.5 if comm.rank else 0.25), comm)


def test_a_wrong_number_of_workers_is_rejected_on_all_ranks(comm):
    with pytest.raises(ConfigurationError, match="workers="):
        run(job(VARIANTS[0], comm.size + 1), comm)


def test_exposed_time_includes_waiting_but_not_computation(comm):
    rounds = 4
    this = job(VARIANTS[0], comm.size, rounds=rounds)
    slow = max(0.05, 3 * duration(comm, this))
    this = replace(this, compute_seconds=lambda w, _: slow * (w == 0))
    comm.rendezvous()
    began = comm.now()
    exposed = run(this, comm).exposed_seconds
    took = comm.now() - began
    assert 0 <= exposed < took
    if comm.rank == 0:
        assert exposed <= took - rounds * slow
    else:
        assert exposed >= (rounds - 1) * slow  # ranks start the first round at different times
