"""While workers stall, correct variants pass, and those that wait or mix wrongly fail."""

import inspect
import textwrap

import pytest

import mpiddl
from bench.harness.jobs import Job, Outcome
from bench.harness.runner import simulate_job
from bench.predictions.checks import Status, reasons
from bench.predictions.reference import check_asynchrony, check_run
from bench.rates.methods import METHODS
from bench.rates.recursions import check_library
from mpiddl.architecture import pairwise
from mpiddl.architecture.eager import RoundStarter
from mpiddl.architecture.graphs.standard import Ring
from mpiddl.architecture.server_update import AsyncServer
from mpiddl.architecture.stale_gossip import ReceivedModels, StaleGossipExchange
from mpiddl.architecture.topology import topologies
from mpiddl.comm.collectives import allreduces
from mpiddl.synchronization.asp import ASP
from tests.sampling import sweep

pytestmark = pytest.mark.slow

CORRECT = [
    "ssp:1 / gossip:path",
    "asp / gossip:hypercube",
    "asp / pairwise:star",
    "ssp:2,period=5 / allreduce:quorum=5",
    "ssp:100 / ps",
    "local:4 / ps:backup=6",
]
# The variant; a function's owner and name, a text in it and its replacement; the message.
BUGS = {
    "quorum of all": (
        "asp / allreduce:quorum=majority",
        (RoundStarter, "__init__", "= quorum", "= comm.size"),
        "got to round 1 ",
    ),
    "quorum of one more": (
        "asp / allreduce:quorum=solo",
        (RoundStarter, "__init__", "= quorum", "= quorum + 1"),
        "got to round 1 ",
    ),
    "late release": (
        "ssp:3 / ps:servers=1",
        (AsyncServer, "_release_workers", "(received - 1)", "(received)"),
        "got to round 7 ",
    ),
    "gossip waits one round early": (
        "ssp:3 / gossip:complete",
        (StaleGossipExchange, "_model_requests", "min(clock,", "min(clock + 1,"),
        "got to round 7 ",
    ),
    "hidden bound": (
        "asp / gossip:complete",
        (ASP, "required_round", "return ", "return clock - 16  # "),
        "got to round 21 ",
    ),
    "every other model is ignored": (
        "asp / gossip:ring",
        (ReceivedModels, "skip", "return self.n", "return self.newest_round % 2 == 0 or self.n"),
        "newest model",
    ),
    "wrong stand-in": (
        "asp / gossip:ring",
        (StaleGossipExchange, "_take", "self.state.decompressed()", "self.bucket.synced_x"),
        "differs from the NumPy reference",
    ),
    "neighbour never drawn": (
        "asp / pairwise:complete",
        (pairwise, "_sample_partners", "neighbours.size, 1", "neighbours.size - 1, 1"),
        "never chose its neighbours [4]",
    ),
}


def run_of(variant, seed=0):
    return mpiddl.Run(variant, mpiddl.problem("het", 8, seed), rounds=2)


def seed_bug(monkeypatch, owner, name, old, new):
    function = inspect.unwrap(getattr(owner, name))
    source = textwrap.dedent(inspect.getsource(function))
    assert old in source
    scope = {}
    exec(source.replace(old, new), function.__globals__, scope)
    monkeypatch.setattr(owner, name, scope[name])


@pytest.mark.parametrize("seed", sweep(quick=[1], full=range(1, 11)))
@pytest.mark.parametrize("variant", CORRECT)
def test_a_correct_variant_passes(variant, seed):
    check = check_asynchrony(run_of(variant, seed))
    assert check.status is Status.PASSED, check.detail


@pytest.mark.parametrize(("variant", "edit", "message"), BUGS.values(), ids=BUGS)
def test_a_wrong_decision_fails_its_row(monkeypatch, variant, edit, message):
    seed_bug(monkeypatch, *edit)
    job = Job("row", run_of(variant))
    check = check_run(Outcome.of(job, simulate_job(job), None, None))["asynchrony"]
    assert check.status is Status.FAILED
    assert message in check.detail


def test_a_wrong_decision_fails_the_table_of_rates(monkeypatch):
    seed_bug(monkeypatch, *BUGS["every other model is ignored"][1])
    (method,) = (method for method in METHODS if method.name == "Asynchronous gossip")
    assert reasons(check_library(method, {}, seed=0)).startswith("asynchrony of")


@pytest.mark.parametrize("architecture", ["gossip:mine", "allreduce:mine"])
def test_a_users_part_need_only_fit_the_workers_of_its_run(monkeypatch, architecture):
    for registry in topologies, allreduces:
        monkeypatch.setattr(registry, "_components", {name: registry[name] for name in registry})

    @topologies.register("mine")
    class RingOfFour(Ring):
        def matrix(self, n):
            assert n == 4
            return super().matrix(n)

    @allreduces.register("mine")
    def butterfly(comm, x, tag=0):
        for peer in comm.rank ^ 1, comm.rank ^ 2:
            received = x.copy()
            yield [comm.isend(x, peer, tag), comm.irecv(received, peer, tag)]
            x += received

    run = mpiddl.Run(f"ssp:1 / {architecture}", mpiddl.problem("het", 4), rounds=2)
    mpiddl.simulate(run)
    check = check_asynchrony(run)
    assert check.status is Status.PASSED, check.detail


def test_a_quorum_of_everyone_is_not_said_to_pass():
    assert check_asynchrony(run_of("asp / allreduce:quorum=8")).status is Status.NOT_APPLICABLE
