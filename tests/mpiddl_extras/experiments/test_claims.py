"""Every claim holds in the simulator, and its negative controls fail."""

import pickle
import re
from dataclasses import replace
from functools import partial
from hashlib import sha256

import pytest

from bench.harness.jobs import Execution, Job
from bench.harness.judge import Decision
from bench.harness.predict import cost_per_round
from bench.harness.runner import simulate_job
from bench.harness.wrappers import SharedNoise
from bench.output.files import _for_json
from bench.output.schema import VerdictRecord, build
from bench.output.series import MAX_POINTS
from bench.perfmodel.cluster import NETWORKS
from mpiddl.architecture.gossip_exchange import Mixer
from mpiddl.architecture.topology import contraction, topologies
from mpiddl.problems import problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.train import Run
from mpiddl.variant import Variant
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    claims,
    compressed_gossip,
    speedup_of_cells,
    verdicts,
)
from mpiddl_extras.experiments.advisor_is_right import AdvisorIsRight
from mpiddl_extras.experiments.asynchronous import DelayBound, DelayNoise
from mpiddl_extras.experiments.backup_workers import BackupWorkers
from mpiddl_extras.experiments.bitwise_identical import BitwiseIdentical
from mpiddl_extras.experiments.bytes_on_the_wire import BytesOnTheWire
from mpiddl_extras.experiments.collective_cost import CollectiveCost, exchanges
from mpiddl_extras.experiments.compressed_gossip import CompressedGossip
from mpiddl_extras.experiments.critical_density import CriticalDensity
from mpiddl_extras.experiments.critical_period import CriticalPeriod
from mpiddl_extras.experiments.critical_staleness import CriticalStaleness
from mpiddl_extras.experiments.difference import Difference
from mpiddl_extras.experiments.error_feedback import SIGNS, ErrorFeedback
from mpiddl_extras.experiments.exponent_in_T import DecreasingStepRate, TunedStepRate
from mpiddl_extras.experiments.free_density import FreeDensity
from mpiddl_extras.experiments.graph_consensus import GraphConsensus
from mpiddl_extras.experiments.heterogeneity import Heterogeneity
from mpiddl_extras.experiments.large_batch import LargeBatch
from mpiddl_extras.experiments.linear_speedup import LinearSpeedup
from mpiddl_extras.experiments.local_consensus import LocalConsensus
from mpiddl_extras.experiments.local_price import LocalPrice
from mpiddl_extras.experiments.loss_by_bytes import LossByBytes
from mpiddl_extras.experiments.majority_vote import CONE, MajorityVote
from mpiddl_extras.experiments.outer_momentum import OuterMomentum
from mpiddl_extras.experiments.overlap import Overlap
from mpiddl_extras.experiments.spectral_gap import GRAPHS, SpectralGap, cycle_lam, cycle_product
from mpiddl_extras.experiments.speedup_of_cells import SpeedupOfCells
from mpiddl_extras.experiments.staleness import Staleness, ZeroStaleness
from mpiddl_extras.experiments.staleness_price import StalenessPrice
from mpiddl_extras.experiments.time_to_target import TimeToTarget
from mpiddl_extras.experiments.unbiased_noise import CompressedRuns, SharedMask, UnbiasedNoise
from mpiddl_extras.experiments.wall_clock import WallClock
from mpiddl_extras.experiments.worst_case import WorstCase
from tests.sampling import sweep
from theory.catalogue import THEOREMS
from theory.communication.mixing import lam
from theory.theorem import Theorem

pytestmark = pytest.mark.slow

# These seeds differ from the bench's, 0 to 7, which give the same verdicts.
BUDGET = ClaimBudget(ranks=8, seeds=4, seed=17, quick=True)
OF_ALL_RUNS = ("bytes_on_the_wire", "bitwise_identical")
OWN_RUNS = [name for name in claims if name not in OF_ALL_RUNS]

MADE: dict[bytes, Execution] = {}


def cached_simulation(job: Job) -> Execution:
    """Simulate `job` with caching: a claim and its negative controls share most runs."""
    try:
        key = sha256(pickle.dumps((job.run, job.traced, job.network))).digest()
    except AttributeError, pickle.PicklingError:  # a lambda or local function
        return simulate_job(job)
    if key not in MADE:
        MADE[key] = simulate_job(job)
    return MADE[key]


@pytest.fixture(scope="module")
def judged(simulated):
    return lambda claim, budget=BUDGET: claim.judge(
        simulated(claim.jobs(budget), cached_simulation), budget
    )


def evaluated_theorems(monkeypatch) -> set[str]:
    """Return a set that collects the theorems whose bound or rate is used from now on."""
    names = set()

    def spy(theorem, attribute):
        if attribute in ("at", "perturbation_at", "bound", "tuned"):
            names.add(theorem.name)
        return object.__getattribute__(theorem, attribute)

    monkeypatch.setattr(Theorem, "__getattribute__", spy)
    return names


def grouped(claim: Claim, *values: object, id: str) -> object:
    """Return a case that shares an xdist worker with all cases of this type of claim."""
    return pytest.param(*values, marks=pytest.mark.xdist_group(type(claim).__name__), id=id)


@pytest.mark.parametrize("name", [grouped(claims[name], name, id=name) for name in OWN_RUNS])
def test_a_claim_holds_and_its_plot_data_is_valid(judged, name, monkeypatch):
    evaluated = evaluated_theorems(monkeypatch)
    verdict = judged(claims[name])
    assert {*re.split("[,;] ", verdict.theorem)} & {*THEOREMS} <= evaluated
    assert verdict.decision is Decision.HOLDS, verdict
    record = build(VerdictRecord, _for_json(verdict.as_dict()), name)
    for series in record.series:
        assert series.lines
        assert all(len(line.x) == len(line.y) <= MAX_POINTS for line in series.lines)


def same_noise(workers: int, seed: int) -> SharedNoise:
    return SharedNoise(isotropic_quadratic(workers, seed, d=400))


CONTROLS = {
    "workers share their noise": LinearSpeedup(same_noise),
    "voters share their noise": MajorityVote(lambda n, seed: SharedNoise(CONE(n, seed))),
    "in all cells workers share their noise": SpeedupOfCells(same_noise),
    "the step does not depend on T": TunedStepRate(power=0.0),
    "the top-k step does not depend on T": TunedStepRate(
        power=0.0, compressor="ef+topk:0.5", first_step_size=0.05
    ),
    "the step does not decrease": DecreasingStepRate(lr_schedule="0.1"),
    "the step is a little shorter": WorstCase(step_size=0.49),
    "the step of n workers is that of one": LargeBatch(scale=1.0),
    "H = 16 runs, H = 2 is claimed": LocalConsensus(16, 2),
    "workers average after every step": LocalPrice(periods=(1, 1, 1)),
    "four local steps count as one": CriticalPeriod(scale=0.25),
    "all H average after every step": CriticalPeriod(periods=(1,) * 6),
    "four rounds of delay count as one": CriticalStaleness(scale=0.25),
    "one entry of four counts as all": CriticalDensity(scale=0.25),
    "gradients are assumed to hide more": FreeDensity(scale=2.0),
    "the step-time lower bound is too high": Overlap(scale=1.1),
    "a message for each layer counts as planned": Overlap(planned="layerwise"),
    "messages are assumed to be free": WallClock(scale=1e-3),
    "a ring runs, a complete graph is claimed": SpectralGap({"ring": "complete"}),
    "a complete graph runs, a ring is claimed": SpectralGap({"complete": "ring"}),
    "one of two graphs is another": SpectralGap({"ring": "ring", "path": "star"}),
    "a ring has other weights": SpectralGap({"ring": "ring,weights=fastest"}),
    "gamma = 1 runs, gamma = 0.5 is claimed": SpectralGap({"ring": "ring,gamma=0.5"}),
    "nodes of two run, nodes of four are claimed": SpectralGap({"two_level:2": "two_level:4"}),
    "another graph was drawn": SpectralGap({"erdos_renyi:0.5": "erdos_renyi:0.5;seed=1"}),
    "one peer at a time, all are claimed": SpectralGap({"one_peer_exponential": "exponential"}),
    "a ring runs, a hypercube is claimed": GraphConsensus("ring", "hypercube"),
    "one of all graphs is another": GraphConsensus(graphs={"two_level:4": "random_regular:4"}),
    "fewer entries are sent than claimed": UnbiasedNoise(
        randk=CompressedRuns("randk:0.1", 0.2, 1.0)
    ),
    "the largest entries are sent": UnbiasedNoise(randk=CompressedRuns("topk:0.25", 0.2, 1.0)),
    "one level is sent, eight are claimed": UnbiasedNoise(qsgd=CompressedRuns("qsgd:1", 0.2, 1.0)),
    "everyone has a mask of its own": SharedMask(CompressedRuns("randk:0.25", 0.3)),
    "top-k lacks error feedback": ErrorFeedback(with_feedback="topk:0.3"),
    "the top-k baseline has error feedback": ErrorFeedback(without_feedback="ef+topk:0.3"),
    "sign lacks error feedback": replace(SIGNS, with_feedback="sign"),
    "the sign baseline has error feedback": replace(SIGNS, without_feedback="ef+sign"),
    "scalecom lacks error feedback": LossByBytes(plotted=("ef+sign", "scalecom:0.1")),
    "bytes are spent on one entry at a time": LossByBytes(plotted=("ef+topk:0.03",)),
    "top-k lacks a reference vector": Difference(with_reference="topk:0.2"),
    "the baseline has a reference vector": Difference(without_reference="diff+topk:0.2"),
    "gossip lacks reference vectors": CompressedGossip(with_reference="qsgd:16"),
    "the gossip baseline has reference vectors": CompressedGossip(without_reference="diff+qsgd:16"),
    "neighbours send one level, 16 are claimed": CompressedGossip(with_reference="diff+qsgd:1"),
    "asp runs, ssp:3 is claimed": Staleness("asp"),
    "ssp:1 runs, ssp:3 is claimed": Staleness("ssp:1"),
    "ssp:1 runs, ssp:0 is claimed": ZeroStaleness("ssp:1 / ps"),
    "the prediction ignores delays": DelayNoise(scale=0.0),
    "the step is twice as long": DelayBound(step_size=0.4),
    "averages arrive without delay": StalenessPrice(actual=(0, 0, 0, 0, 0)),
    "s = 8 runs, s = 0 is claimed": StalenessPrice((8,), (0,)),
    "s = 2 runs, s = 4 is claimed": StalenessPrice((2,), (4,)),
    "asp and bsp are swapped": TimeToTarget(TimeToTarget().variants[::-1]),
    "D-PSGD is claimed to converge": Heterogeneity(unbiased=("gossip:ring", "tracking:ring")),
    "D2 is claimed to stall": Heterogeneity(biased="d2:ring"),
    "the prediction ignores outer momentum": OuterMomentum(claimed=0.0),
    "there is no outer momentum": OuterMomentum(beta=0.0),
    "rounds wait for the straggler": BackupWorkers(backups=0),
    "there are two backup workers": BackupWorkers(backups=2),
    "links are assumed to cost nothing": AdvisorIsRight(scale=1e6),
    "a tree costs as a ring": CollectiveCost(
        {"allreduce:tree / identity": "allreduce:ring / identity"}
    ),
}


@pytest.mark.parametrize(
    "claim",
    [grouped(claim, claim, id=what) for what, claim in CONTROLS.items()],
)
def test_a_negative_control_fails(judged, claim, monkeypatch):
    monkeypatch.setattr(
        speedup_of_cells, "QUICK_SIZES", sweep(quick=(5, 10), full=speedup_of_cells.QUICK_SIZES)
    )
    verdict = judged(claim)
    assert verdict.decision is Decision.FAILS, verdict


def test_all_ef_compressors_reach_a_lower_loss_at_equal_bytes(judged):
    verdict = judged(LossByBytes(), replace(BUDGET, quick=False))
    assert verdict.decision is Decision.HOLDS, verdict


@pytest.mark.parametrize("name", ["speedup_all_architectures", "time_to_target_gossip"])
def test_gossip_that_does_not_mix_fails(simulated, monkeypatch, name):
    monkeypatch.setattr(speedup_of_cells, "QUICK_SIZES", (5, 10))
    monkeypatch.setattr(Mixer, "combine", lambda self, state, model: model.copy())
    verdict = claims[name].judge(simulated(claims[name].jobs(BUDGET)), BUDGET)
    assert verdict.decision is Decision.FAILS, verdict
    assert (verdict.predicted, verdict.measured) == pytest.approx((0.5, 1), rel=0.1)


def test_compressed_gossip_with_a_slightly_wrong_gamma_fails(judged, monkeypatch):
    monkeypatch.setattr(
        compressed_gossip, "VARIANT", compressed_gossip.VARIANT.replace("0.28", "0.26")
    )
    assert judged(CompressedGossip()).decision is Decision.FAILS


def test_a_ratio_is_shown_beside_its_slack(judged):
    verdict = judged(WallClock())
    assert 1 <= verdict.measured <= verdict.predicted
    assert verdict.predicted in (1.25, 2)


def test_every_kind_of_claim_has_a_negative_control():
    assert {type(claim) for claim in CONTROLS.values()} == {type(claims[name]) for name in OWN_RUNS}


@pytest.mark.sampled
@pytest.mark.parametrize("name", list(claims))
@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 8])
def test_under_mpi_no_claim_needs_more_ranks_than_there_are(name, ranks):
    for job in claims[name].jobs(ClaimBudget(ranks, 3, 0)):
        assert not job.mpi or job.ranks <= ranks
        job.run.check(job.ranks)


@pytest.mark.sampled
@pytest.mark.parametrize("ranks", [1, 5, 6])
@pytest.mark.parametrize(
    "name", ["collective_cost", "hidden_communication", "linear_speedup", "spectral_gap"]
)
def test_claims_about_n_hold_for_any_number_of_ranks(judged, name, ranks):
    assert judged(claims[name], ClaimBudget(ranks, 4, 0)).decision is Decision.HOLDS


def test_the_spectral_gap_covers_all_graphs_in_closed_form_unless_random():
    drawn = {name for name in topologies if "seed" in topologies.parameters(name)}
    assert {text.split(",")[0].split(":")[0] for text in GRAPHS} == set(topologies)
    for text in GRAPHS:
        if text.split(":")[0] in drawn or "metropolis" in text:
            with pytest.raises(ValueError, match="no closed form"):
                lam(text, 8)
        else:
            assert (
                cycle_lam(text, 8)
                == lam(text, 8)
                == pytest.approx(contraction(cycle_product(text, 8)))
            )


def test_with_too_few_ranks_a_claim_is_reported_as_simulated(judged):
    assert "simulated" in judged(ErrorFeedback(), replace(BUDGET, ranks=2)).reason
    assert "1 under MPI" in judged(ErrorFeedback(), replace(BUDGET, ranks=3)).reason


def test_one_seed_leaves_a_claim_about_noise_undecided(judged):
    assert judged(ErrorFeedback(), replace(BUDGET, seeds=1)).decision is Decision.UNDECIDED


@pytest.mark.parametrize("name", NETWORKS)
def test_costs_are_exact_on_every_network(judged, name):
    budget = replace(BUDGET, network=NETWORKS[name].network)
    verdict = judged(CollectiveCost(), budget)
    assert verdict.decision is Decision.HOLDS, verdict
    assert verdict.measured == len(exchanges())


@pytest.fixture(scope="module")
def some_runs(simulated):
    jobs = [
        claim for name in ("local_consensus", "staleness") for claim in claims[name].jobs(BUDGET)
    ]
    return simulated(jobs)


def test_all_bytes_are_as_predicted(some_runs):
    verdict = BytesOnTheWire().judge(some_runs, BUDGET)
    assert verdict.decision is Decision.HOLDS, verdict
    assert verdict.predicted == verdict.measured > 0


@pytest.mark.parametrize("architecture", ["ps:servers=1", "pairwise:ring"])
@pytest.mark.parametrize(("wrong", "outcome"), [(0, Decision.HOLDS), (1, Decision.FAILS)])
def test_workers_that_end_early_send_less(simulated, architecture, wrong, outcome):
    variant = Variant.parse(f"asp / {architecture} / identity / whole / sgd:0.1")
    run = Run(
        variant, isotropic_quadratic(3, 0), 6, compute_seconds=1e-3, rounds_per_worker=(6, 2, 3)
    )
    found = simulated([Job("early", run)])
    claim = BytesOnTheWire(partial(off_by, nbytes=wrong))
    assert claim.judge(found, BUDGET).decision is outcome


def test_unequal_workers_that_end_early_have_no_byte_formula():
    variant = Variant.parse("asp / ps / identity / whole / sgd:0.1")
    assert (
        cost_per_round(Run(variant, isotropic_quadratic(3, 0), 6, rounds_per_worker=(6, 2, 3)))
        is None
    )


def off_by(run, nbytes=0, messages=0):
    right = cost_per_round(run)
    return replace(right, bytes=right.bytes + nbytes, messages=right.messages + messages)


@pytest.mark.parametrize("wrong", [{"nbytes": 1}, {"nbytes": -1}, {"messages": 1}])
def test_a_formula_that_is_off_by_one_fails(some_runs, wrong):
    claim = BytesOnTheWire(partial(off_by, **wrong))
    assert claim.judge(some_runs, BUDGET).decision is Decision.FAILS


@pytest.mark.parametrize("lost", ["sent", "received"])
def test_a_lost_byte_fails(some_runs, lost):
    key, outcome = next(iter(some_runs.items()))
    broken = {**some_runs, key: replace(outcome, **{lost: getattr(outcome, lost) - 1})}
    assert BytesOnTheWire().judge(broken, BUDGET).decision is Decision.FAILS


def test_mpi_matches_the_simulator_only_if_every_run_does(some_runs):
    equal = {key: replace(run, identical=True) for key, run in some_runs.items()}
    verdict = BitwiseIdentical().judge(equal, BUDGET)
    assert verdict.decision is Decision.HOLDS
    assert verdict.measured == len(equal)
    key = next(iter(equal))
    equal[key] = replace(equal[key], identical=False, difference="the column loss of the curve")
    verdict = BitwiseIdentical().judge(equal, BUDGET)
    assert verdict.decision is Decision.FAILS
    assert "loss" in verdict.reason


def test_without_mpi_runs_the_comparison_is_undecided(some_runs):
    assert BitwiseIdentical().judge(some_runs, BUDGET).decision is Decision.UNDECIDED


def test_verdicts_are_named_after_their_claims(some_runs):
    (verdict,) = verdicts(["local_consensus"], some_runs, BUDGET)
    assert verdict.name == "local_consensus"


def test_shared_noise_keeps_the_shifts_of_the_workers():
    het = problem("het", 4, 3)
    broken, x = SharedNoise(het), het.start()
    shift = het.full_gradient(x, 2) - het.full_gradient(x, 1)
    assert broken.batch(2, 5) - broken.batch(1, 5) == pytest.approx(shift)
