"""An answer is about the method that was typed, or says what it is about instead."""

import random
import re
from itertools import product

import numpy as np
import pytest

import mpiddl
from bench.predictions.adapters import order_of
from bench.predictions.translate import algorithm_of
from bench.rates.methods import HardProblem
from mpiddl import ConfigurationError, check_rate
from mpiddl_extras.claims import families
from mpiddl_extras.claims.statement import read_claim
from tests.sampling import sweep
from theory.curves.hard_function import HardFunction
from theory.curves.weights import gradient_weights

pytestmark = pytest.mark.slow

SYNCHRONIZATIONS = "bsp", "local:2", "ssp:2", "asp"
ARCHITECTURES = (
    "allreduce:reduce=gather",
    "allreduce:quorum=solo",
    "ps:servers=1",
    "gossip:ring",
    "gossip:star,order=cta",
    "gossip:complete",
    "pairwise:ring",
)
CHANNELS = "identity", "qsgd:4", "topk:0.25", "ef+topk:0.25", "diff+randk:0.1"
UNLIMITED = "asp / ps:servers=1", "asp / allreduce:quorum=solo", "asp / gossip:ring", "AD-PSGD"
DIVERGING = "bsp / gossip:ring / diff+randk:0.1"
SHORT_RUN, LONG_RUN = 16, 144  # rounds; between them, 1 / sqrt(T) falls to a third


def follows(name, order="1/sqrt(T)", given="bounded"):
    try:
        return check_rate(name, order, given).verdict == "FOLLOWS"
    except ConfigurationError:
        return False


def error_falls(variant):
    """Whether the error halves, on different data and with a worker that is four times slower."""
    problem = HardProblem(HardFunction(4, sigma=0.3, shift=1.0, dimension=32, start=0.0), seed=0)
    errors = []
    for rounds in (SHORT_RUN, LONG_RUN):
        job = mpiddl.Run(
            mpiddl.Variant.parse(f"{variant} / sgd:{1 / np.sqrt(rounds)}").with_gamma(),
            problem,
            rounds,
            eval_every=rounds // 8,
            compute_seconds=lambda worker, step: 4.0 if worker == 0 else 1.0,
        )
        try:
            errors.append(mpiddl.simulate(job)[0].curve["grad_norm2"][1:].mean())
        except mpiddl.Diverged:
            return False
    return errors[1] < errors[0] / 2


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("synchronization", SYNCHRONIZATIONS)
def test_the_error_of_a_variant_falls_if_a_rate_follows_for_it(synchronization):
    variants = [" / ".join(x) for x in product([synchronization], ARCHITECTURES, CHANNELS)]
    random.Random(0).shuffle(variants)
    approved = [variant for variant in variants if follows(variant)]

    assert approved or synchronization == "asp"
    assert not [x for x in approved[: sweep(quick=3, full=None)] if not error_falls(x)]


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("variant", ["asp / ps:servers=1", DIVERGING])
def test_the_error_does_not_fall_for_every_variant(variant):
    assert not error_falls(variant)


@pytest.mark.parametrize("name", UNLIMITED)
@pytest.mark.parametrize("given", ["", "T >= 1", "s >= n", "tau <= n"])
def test_no_rate_follows_while_the_lead_can_grow(name, given):
    assert not follows(name, given=f"bounded, {given}")


@pytest.mark.parametrize(
    ("name", "order", "given"),
    [
        ("ASP", "1/sqrt(T)", "fixed s"),
        ("ASP", "1/sqrt(T)", "s <= 4"),
        ("ASP", "1/sqrt(nT) + s/T", ""),
    ],
)
def test_a_claim_can_limit_the_lead(name, order, given):
    answer = check_rate(name, order, given)
    assert answer.verdict == "FOLLOWS"
    assert "lead" in answer.summary


@pytest.mark.parametrize(
    ("name", "given", "remedy"),
    [
        ("asynchronous gossip", "fixed s", "fixed Dw"),
        ("asynchronous gossip", "convex, fixed Dw", "fixed Mw"),
        ("AD-PSGD", "fixed Cw", "fixed s"),
        ("stale gossip", "convex, fixed pi2", "fixed Mw"),
    ],
)
def test_a_limit_on_one_constant_is_none_on_another(name, given, remedy):
    answer = check_rate(name, "1/sqrt(T)", given)
    assert answer.verdict == "OPEN"
    assert remedy in dict(answer.lines)["nearest"]
    assert follows(name, given=f"{given}, {remedy}")


@pytest.mark.parametrize("name", ["stale gossip", "asynchronous gossip", "AD-PSGD"])
@pytest.mark.parametrize("losses", ["nonconvex", "bounded", "convex", "strongly convex"])
@pytest.mark.parametrize("given", ["fixed Mw", "iid, T >= 1"])
@pytest.mark.sampled
def test_the_first_line_names_every_constant_of_the_arrival_order(name, losses, given):
    answer = check_rate(name, "1/sqrt(T)", f"{losses}, {given}")
    constants = {"pi1", "pi2", "pimax", "Rw", "Cw", "Dw", "Mw"}
    order = dict(answer.lines)["theorem"].rpartition(" = O")[2]
    in_theorem = constants & {*re.findall(r"\w+", order)}

    assert in_theorem
    assert in_theorem == constants & {*re.findall(r"\w+", answer.summary)}


def bursts(worker, step):
    """Worker 0 takes four steps at once and then pauses. On average, all are equally fast."""
    if worker > 0:
        return 1 + 0.1 * worker * (step == 0)
    return 0.01 if step % 4 else 3.97


def slow_worker(worker, step):
    return 2.0 if worker == 0 else 1 + 0.01 * worker


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("variant", "seconds", "growing"),
    [
        ("asp / gossip:ring", bursts, {"Dw"}),
        ("asp / pairwise:complete", bursts, set()),
        ("asp / pairwise:complete", slow_worker, {"Dw"}),
        ("ssp:2 / gossip:ring", slow_worker, set()),
    ],
)
def test_runs_show_which_limit_keeps_the_weights_even(variant, seconds, growing):
    constants = []
    for rounds in 25, 100:
        job = mpiddl.Run(variant, mpiddl.problem("het", 4, seed=0), rounds, compute_seconds=seconds)
        algorithm = algorithm_of(job)
        order = order_of(algorithm, mpiddl.simulate(job)[0].events, rounds)
        constants.append(gradient_weights(algorithm, order, rounds).with_unit_mean().constants)

    short, long = constants
    assert {x for x in ("Cw", "Dw", "Rw") if long[x] > 2 * short[x]} == growing


def test_ssp_limits_the_lead_in_any_row():
    assert follows("ssp:3 / allreduce:quorum=majority")


@pytest.mark.parametrize("name", [DIVERGING, "recipe:choco_sgd:gamma=1"])
def test_a_broken_condition_is_named(name):
    answer = check_rate(name, "1/sqrt(nT)")
    assert answer.verdict == "OPEN"
    assert "gc = 1" in answer.text(width=1000)


def test_a_name_stands_for_its_method_and_not_for_its_defaults():
    answer = check_rate("CHOCO-SGD", "1/sqrt(nT)")
    assert answer.verdict == "FOLLOWS"
    assert "not covered" in answer.text(width=1000)
    assert follows("bsp / gossip:ring,gamma=0.005 / diff+topk:0.25")


@pytest.mark.parametrize("order", ["1/sqrt(nT) + 1/T", "1/sqrt(nT) + 1/(pT) + lam"])
def test_the_complete_graph_has_the_answer_of_synchronous_sgd(order):
    answer = check_rate("bsp / gossip:complete", order, "similar, T >= 1")
    assert (answer.verdict, answer.theorem) == ("FOLLOWS", "bsp-nonconvex")


@pytest.mark.parametrize(
    ("variant", "is_like_the_runs"),
    [
        ("bsp / allreduce / ef+randk:0.25,mask=private", True),
        ("bsp / allreduce / ef+randk:0.25,mask=shared", False),
        ("bsp / allreduce / ef+topk:1.0", False),
    ],
)
def test_runs_with_drift_do_not_contradict_a_variant_without_it(variant, is_like_the_runs):
    claim = read_claim(variant, "1/sqrt(nT) + 1/(delta T)", "similar, T >= 1")
    assert bool(families.outgrowing_cases(claim)) == is_like_the_runs
    assert families.outgrowing_cases(read_claim(variant, "1/T", "similar"))


def test_runs_do_not_vary_a_consensus_step_size_that_was_typed():
    order = "1/sqrt(nT) + 1/(pT)^(2/3) + 1/(pT)"
    typed = "bsp / gossip:ring,gamma=0.5 / diff+topk:0.9"
    assert families.outgrowing_cases(read_claim("CHOCO-SGD", order, "T >= 1"))
    assert not families.outgrowing_cases(read_claim(typed, order, "T >= 1"))
