"""Wrong libraries make a row of the table of rates fail.

Most controls look at the exponents alone, and name one that must notice them. Bugs that change only
a constant factor, or only what no replay reaches, are left to the comparison with the recursion.
"""

import inspect
from dataclasses import replace
from functools import reduce
from importlib import import_module
from types import CodeType

import pytest

from bench.predictions.checks import Status
from bench.rates import packed_problem
from bench.rates import table as rates
from bench.rates.command import measure_without_mpi, plan_row
from bench.rates.experiments import EXPERIMENTS
from bench.rates.methods import LIBRARY_STEPS, METHODS
from bench.rates.recursions import check_library
from bench.rates.training import simulate_training
from tests.mutants.catalogue import MUTANTS
from tests.mutants.mutant import Mutant

pytestmark = pytest.mark.slow

BY_NAME = {method.name: method for method in METHODS}


def functions_in(code):
    """Yield the code of a module's functions and methods."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and constant.co_name != "__annotate__":
            is_function = constant.co_flags & inspect.CO_OPTIMIZED
            yield from [constant] if is_function else functions_in(constant)


def mutated(mutant):
    """Return a bug that gives the loaded library the code of a mutant."""

    def seed(monkeypatch, row):
        module = import_module("mpiddl." + mutant.file.removesuffix(".py").replace("/", "."))
        original = compile(mutant.path.read_text("utf-8"), module.__file__, "exec")
        wrong = compile(mutant.source(), module.__file__, "exec")

        pairs = zip(functions_in(original), functions_in(wrong), strict=True)
        code = next(after for before, after in pairs if before != after)
        function = reduce(getattr, code.co_qualname.split("."), module)
        monkeypatch.setattr(inspect.unwrap(function), "__code__", code)

    return seed


def listed(name, **changes):
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    return mutated(replace(mutant, **changes))


def edited(file, old, new):
    return mutated(Mutant("edit", "", file, old, new, command=None))


def other_variant(change):
    """Return a bug by which the library runs `change(variant, values)` for a row's variant."""

    def seed(monkeypatch, row):
        experiments = [
            replace(one, variant=lambda one=one, **values: change(one.variant, values))
            for one in EXPERIMENTS[row]
        ]
        monkeypatch.setitem(EXPERIMENTS, row, experiments)

    return seed


def other_value(letter, change):
    return other_variant(
        lambda variant, values: variant(**values | {letter: change(values[letter])})
    )


def other_text(old, new):
    return other_variant(
        lambda variant, values: variant(**values).replace(old.format(**values), new)
    )


def shared_noise(monkeypatch, row):
    noise = packed_problem.worker_noise
    monkeypatch.setattr(packed_problem, "worker_noise", lambda worker, *args: noise(0, *args))


def averaging_only_at_the_end(training):
    return training._replace(variant=f"local:{training.horizons[-1]} / allreduce")


def squared_lead(training):
    return training._replace(lead=max(training.lead, training.lead**2 // 8))


def wrong_exponents(row, change=lambda training: training):
    study = plan_row(BY_NAME[row], seed=0)
    measured = {training: simulate_training(change(training)) for training in study.trainings}
    failed = (record for record in study.exponents(measured) if record.verdict == "FAILS")
    return {f"{one.losses} {one.term} {one.variable}": one.reason for one in failed}


def failed_comparisons(row):
    checks = check_library(BY_NAME[row], short_runs={}, seed=0)
    return {name.split()[0] for name, check in checks.items() if check.status is Status.FAILED}


# By the row and the bug: how it is seeded, and an exponent that notices it.
BUGS = {
    ("Synchronous SGD", "shared noise"): (shared_noise, "strongly convex leading n"),
    ("Local SGD", "squared period"): (
        other_value("H", lambda H: max(H, H * H // 16)),
        "convex added H",
    ),
    ("Pipelined SGD", "squared delay"): (
        other_value("tau", lambda tau: max(tau, tau * tau // 8)),
        "strongly convex exponential tau",
    ),
    ("Gossip", "nothing is mixed"): (listed("architecture/gossip"), "nonconvex added T"),
    ("Gossip", "squared gap"): (other_value("p", lambda p: min(p, 8 * p * p)), "convex added p"),
    ("Local gossip", "squared period"): (other_value("H", lambda H: H * H // 2), "convex added H"),
    ("Quantization", "no rescaling"): (listed("compressor/randk"), "strongly convex leading q"),
    ("Local quantization", "squared q"): (other_value("q", lambda q: q * q / 8), "convex added q"),
    ("Local quantization", "one mask"): (other_text("private", "shared"), "nonconvex added n"),
    ("Error feedback", "no residual"): (listed("memory/ef"), "strongly convex added T"),
    ("Local error feedback", "no residual"): (listed("memory/ef"), "strongly convex added H"),
    ("Compressed gossip", "lost reference"): (listed("memory/diff"), "nonconvex added T"),
    ("SSP", "no lead"): (other_text("ssp:{s}", "ssp:0"), "nonconvex added s"),
    ("SSP", "no bound"): (other_text("ssp:{s}", "asp"), "strongly convex added T"),
    ("ASP", "undivided push"): (listed("architecture/ps/asynchronous"), "strongly convex added n"),
    ("ASP, IID data", "shared noise"): (shared_noise, "convex leading n"),
    ("Eager-SGD", "repeated update"): (
        listed("architecture/allreduce/quorum"),
        "strongly convex leading n",
    ),
    ("Stale gossip", "older model"): (listed("architecture/gossip/stale"), "nonconvex added T"),
    ("Asynchronous gossip", "nothing is mixed"): (
        edited("architecture/stale_gossip.py", "[source], sent)", "[source], self.last_model)"),
        "convex added K",
    ),
    ("AD-PSGD", "one side averages"): (listed("architecture/pairwise"), "strongly convex added K"),
    ("AD-PSGD", "shared noise"): (shared_noise, "nonconvex leading n"),
}


@pytest.mark.parametrize(("row", "bug"), BUGS)
def test_an_exponent_notices_a_bug(monkeypatch, row, bug):
    seed, exponent = BUGS[row, bug]
    seed(monkeypatch, row)
    assert exponent in wrong_exponents(row)


def test_every_row_has_a_control():
    assert {row for row, _ in BUGS} == BY_NAME.keys()


@pytest.mark.parametrize("row", ["Synchronous SGD", "Local SGD"])
def test_averaging_only_at_the_end_fails_in_all_three_cells(row):
    wrong = wrong_exponents(row, averaging_only_at_the_end)
    assert {name.rsplit(maxsplit=2)[0] for name in wrong} == {
        "nonconvex",
        "convex",
        "strongly convex",
    }


def test_a_squared_lead_is_worse_than_proved():
    assert "worse" in wrong_exponents("ASP", squared_lead)["strongly convex added s"]


def test_a_capped_period_fails_for_being_better_than_proved(monkeypatch):
    other_value("H", lambda H: min(H, 16))(monkeypatch, "Local SGD")
    wrong = wrong_exponents("Local SGD")
    assert len(wrong) == 3
    assert all(name.endswith("added H") and "better" in wrong[name] for name in wrong)


LATE = LIBRARY_STEPS + 44  # in rounds: after the comparison with the recursion has ended
LATE_BUGS = {
    "all-reduce loses an update": (
        "Synchronous SGD",
        "architecture/allreduce.py",
        "self.averager.start(update,",
        f"self.averager.start(update * (clock < {LATE} or self.averager.comm.rank > 0),",
    ),
    "server ignores a worker": (
        "ASP",
        "architecture/server_update.py",
        "self.mean, self.pushes // n,",
        f"self.mean * (self.pushes // n < {LATE} or worker > 0), self.pushes // n,",
    ),
    "gossip stops mixing": (
        "Gossip",
        "architecture/gossip_exchange.py",
        "self.accumulate(weight, decoded)",
        f"self.accumulate(weight, decoded if clock < {LATE} else model)",
    ),
    "partner stops averaging": (
        "AD-PSGD",
        "architecture/pairwise.py",
        "self.model -= self.reply_state.decompressed()",
        f"self.model -= self.reply_state.decompressed() * (clock < {LATE})",
    ),
}


@pytest.mark.parametrize("bug", LATE_BUGS)
def test_only_the_exponents_notice_a_late_bug(monkeypatch, bug):
    row, *edit = LATE_BUGS[bug]
    edited(*edit)(monkeypatch, row)
    assert failed_comparisons(row) == set()
    assert any(name.endswith(" T") for name in wrong_exponents(row))


def test_gossip_that_mixes_only_in_a_replay_fails_its_row(monkeypatch):
    listed("architecture/gossip/unmixed")(monkeypatch, "Asynchronous gossip")
    row = measure_without_mpi(BY_NAME["Asynchronous gossip"], seed=0)
    assert set(rates.measured_verdicts(row)) == {"FAILS"}
    assert rates.reasons(row)[0].startswith("asynchrony of")


def test_the_recursion_notices_a_small_leak(monkeypatch):
    listed("memory/ef/leak")(monkeypatch, "Local error feedback")
    assert failed_comparisons("Local error feedback") == {"reference"}


def test_a_library_that_raises_fails_its_row_with_the_message(monkeypatch):
    edit = edited("architecture/allreduce.py", "start(update,", "start(update / 0,")
    edit(monkeypatch, "Synchronous SGD")
    with pytest.warns(RuntimeWarning, match="divide"):
        wrong = wrong_exponents("Synchronous SGD")
    assert len(wrong) == 12
    assert all("raised" in reason for reason in wrong.values())
