"""The demos need their communication, predict their errors, and print the bytes that they send."""

import re
from itertools import product
from types import SimpleNamespace

import numpy as np
import pytest

from tests.launcher import ROOT
from tests.mpiddl.reference.demo_driver import run_demos
from tests.mpiddl.reference.reference_driver import FOLDER, PROGRAMS
from tests.sampling import sweep
from theory.curves.algorithm import Algorithm, Channel, Optimizer
from theory.curves.draws import Draws
from theory.curves.recursion import iterate

pytestmark = pytest.mark.slow

PREDICTED = [
    "ring_allreduce --period 7",
    "sync_server --period 50",
    "dpsgd --period 11",
    "dpsgd --period 7 --atc",
    "pipelined_allreduce --staleness 13",
    "qsgd",
]
COUNTED = [command for command in PREDICTED if "staleness" not in command]
COUNTED += ["topk_error_feedback", "powersgd", "choco_sgd"]
DEPEND_ON_TIMING = {"ssp_server", "stale_gossip", "eager_allreduce"}
ALONE = dict.fromkeys(PROGRAMS, ("    train(comm,", "    train(MPI.COMM_SELF,")) | {
    "sync_server": ("x[:] = model\n", "pass\n"),
    "ssp_server": ("x[:] = model\n", "x -= LR * g\n"),
    "stale_gossip": ("sum(models)", "2 * y"),
    "choco_sgd": ("x += gamma *", "x += 0 *"),
}
COURSE = "".join(page.read_text("utf-8") for page in sorted(ROOT.glob("docs/course/[1-9]-*.md")))
SHOWN = re.findall(r"-np 4 python -m mpiddl\.reference\.(.*)\n```\n\n```text\n([^`]*)", COURSE)
SHOWN = [pair for pair in SHOWN if pair[0] != "schedules"]  # see test_schedule_programs.py


@pytest.fixture(scope="module")
def on_four_ranks():
    runs = {command: [command] for command in (*PROGRAMS, *dict(SHOWN))}
    return run_demos(4, runs | {(name, "alone"): [name, ALONE[name]] for name in PROGRAMS})


@pytest.fixture(scope="module", params=sweep(quick=[3], full=[3, 5]))
def on_other_ranks(request):
    return run_demos(request.param, {command: [command] for command in PREDICTED + COUNTED})


@pytest.mark.parametrize("command", PREDICTED)
def test_the_prediction_is_within_5_percent(on_other_ranks, command):
    demo = on_other_ranks[command]
    measured, predicted = demo.numbers("mean squared error")
    assert measured == pytest.approx(predicted, rel=0.05)
    assert "diverge" not in demo.output


@pytest.mark.parametrize("command", COUNTED)
def test_the_printed_bytes_are_those_of_the_messages(on_other_ranks, command):
    demo = on_other_ranks[command]
    counted = demo.sent[-1] if "server" in command else np.mean(demo.sent)
    assert demo.numbers("bytes")[0] == pytest.approx(counted, abs=0.5)


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_demo_is_far_worse_without_communication(on_four_ranks, name):
    whole, alone = on_four_ranks[name], on_four_ranks[name, "alone"]
    if name == "wait_free_backprop":
        assert whole.numbers("difference")[0] == 0
        assert alone.numbers("difference")[0] > 0.1
    elif name == "eager_allreduce":  # on a busy machine, nothing bounds its delays
        assert alone.error > 50 * alone.numbers("mean squared error")[1]
    else:
        assert alone.error > 5 * whole.error


@pytest.mark.parametrize(("command", "shown"), SHOWN, ids=[command for command, _ in SHOWN])
def test_a_lesson_shows_what_its_demo_prints(on_four_ranks, command, shown):
    def reproducible(text):
        if command.split()[0] in DEPEND_ON_TIMING:
            text = re.sub(r"(error:|final) \S+", r"\1", text)
        return re.sub(r"seconds: \S+(.*) \S+", r"seconds:\1", text)

    assert reproducible(on_four_ranks[command].output) == reproducible(shown)


def test_the_lessons_show_every_demo():
    assert {command.split()[0] for command, _ in SHOWN} == set(PROGRAMS)


def test_a_delay_beyond_the_limit_of_stability_is_named():
    demos = run_demos(1, {s: [f"pipelined_allreduce --staleness {s}"] for s in (15, 16)})
    for delay, demo in demos.items():
        roots = np.roots([1, -1, *[0] * (delay - 1), 0.1])
        assert ("diverges" in demo.output) == (abs(roots).max() > 1) == (delay == 16)


def formulas_of(name, **constants):
    """Return a program's constants and predictions, without starting MPI in this process."""
    source = (FOLDER / f"{name}.py").read_text("utf-8")
    names = {"np": np, "Array": np.ndarray}
    exec(source[source.index("# The demo") : source.index("def main")], names)
    names.update(constants)
    return SimpleNamespace(**names)


def squared_errors(program, targets, noise, **parts):
    """Run `theory`'s recursion on the demos' loss; return each entry's mean squared error."""
    n, size = targets.shape
    total = np.zeros(size)

    def stochastic(x, workers, steps, draws):
        measured = (program.STEPS // 2 <= steps) & (steps < program.STEPS)
        total[:] += ((x[measured, 0] - targets.mean(axis=0)) ** 2).sum(axis=0)
        return x - (targets[workers] - noise[steps % program.STEPS, workers])[:, None]

    optimizer = {"inner" if "period" in parts else "outer": Optimizer(lr=program.LR)}
    algorithm = Algorithm(n, ((slice(0, size), ((size,),)),), **parts, **optimizer)
    objective = SimpleNamespace(x0=np.zeros(size), stochastic=stochastic)
    iterate(algorithm, objective, Draws(1, 0), [0, algorithm.rounds_for(program.STEPS)])
    return total / n / (program.STEPS - program.STEPS // 2)


def expected_error(program, n, **parts):
    """Return the exact expectation for a linear method: each random number gets its own entry."""
    inputs = np.eye(n * (program.STEPS + 1), n * (program.STEPS + 1) + 1)
    inputs[:n, -1] = getattr(program, "MEAN_TARGET", 5)
    noise = inputs[n:].reshape(program.STEPS, n, -1)
    return squared_errors(program, inputs[:n], noise, **parts).sum()


def agrees(predicted, expected):
    return predicted == pytest.approx(expected, rel=2e-3)  # the lessons omit the initial error


@pytest.mark.parametrize(("n", "period"), [(2, 1), (3, 7), (8, 100)])
@pytest.mark.parametrize(("name", "kind"), [("ring_allreduce", "allreduce"), ("sync_server", "ps")])
def test_theory_has_the_prediction_for_local_steps(name, kind, n, period):
    program = formulas_of(name)
    expected = expected_error(program, n, architecture=kind, period=period)
    assert agrees(program.predicted_error(n, period), expected)
    assert not agrees(program.predicted_error(n, period + 1), expected)


@pytest.mark.parametrize(("n", "period"), [(3, 30), (4, 16), (8, 1)])
@pytest.mark.parametrize("order", ["cta", "atc"])
def test_theory_has_the_prediction_for_gossip(n, period, order):
    program = formulas_of("dpsgd")
    ring = sum(np.roll(np.eye(n), shift, axis=0) for shift in (-1, 0, 1)) / 3
    eigenvalues = np.linalg.eigvalsh(ring)[:-1]
    parts = {"architecture": "gossip", "matrices": (ring,), "options": {"order": order}}
    expected = expected_error(program, n, period=period, **parts)
    assert agrees(program.predicted_error(n, eigenvalues, period, order == "atc"), expected)
    assert not agrees(program.predicted_error(n, eigenvalues, period, order != "atc"), expected)


@pytest.mark.parametrize(("n", "delay"), [(1, 0), (2, 4), (5, 20)])
def test_theory_has_the_prediction_for_a_delay(n, delay):
    program = formulas_of("pipelined_allreduce")
    expected = expected_error(program, n, staleness=delay)
    assert agrees(program.predicted_error(n, delay), expected)
    assert not agrees(program.predicted_error(n, delay + 1), expected)


def test_the_sums_settle_at_the_closed_forms_of_lessons_3_and_4():
    n, lr, delay = 4, 0.1, 4
    angle = np.pi / 4 + (2 * delay + 1) / 2 * np.arcsin(lr / 2)
    settled = lr / (n * np.sqrt(4 - lr**2)) * np.tan(angle)
    assert agrees(formulas_of("pipelined_allreduce").predicted_error(n, delay), settled)

    w = np.array([1, 1, -1]) / 3
    drift = lr**2 / n * (1 / (1 - w + lr) ** 2 + 1 / (1 - (w - lr) ** 2))
    settled = lr / (2 - lr) / n + drift.sum()
    assert agrees(formulas_of("dpsgd").predicted_error(n, w, 1, False), settled)


@pytest.mark.parametrize("steps", [1, 15, 60])
@pytest.mark.parametrize("lr", [0.001, 0.05, 1, 1.9, 2, 3])
def test_the_linear_predictions_are_exact_at_other_constants(lr, steps):
    n = 4
    ring = sum(np.roll(np.eye(n), shift, axis=0) for shift in (-1, 0, 1)) / 3
    eigenvalues = np.linalg.eigvalsh(ring)[:-1]
    gossip = {"architecture": "gossip", "matrices": (ring,), "period": 3}
    for name, arguments, parts in [
        ("ring_allreduce", [4], {"period": 4}),
        ("sync_server", [7], {"architecture": "ps", "period": 7}),
        ("pipelined_allreduce", [1], {"staleness": 1}),
        ("dpsgd", [eigenvalues, 3, False], gossip | {"options": {"order": "cta"}}),
        ("dpsgd", [eigenvalues, 3, True], gossip | {"options": {"order": "atc"}}),
    ]:
        program = formulas_of(name, LR=lr, STEPS=steps, MEAN_TARGET=2)
        expected = expected_error(program, n, **parts)
        assert program.predicted_error(n, *arguments) == pytest.approx(expected), name


@pytest.mark.parametrize("ranks", sweep(quick=[1], full=[1, 2, 4]))
def test_qsgd_predicts_within_5_percent_or_says_why_not(ranks):
    runs = {}
    for levels, lr, steps in product([1, 8, 127, 5000], [0.01, 0.3, 2], [10, 60]):
        runs[levels, lr, steps] = [
            "qsgd",
            ("LEVELS = 32", f"LEVELS = {levels}"),
            ("LR = 0.1", f"LR = {lr}"),
            ("STEPS = 120", f"STEPS = {steps}"),
        ]
    for (levels, lr, _), demo in run_demos(ranks, runs).items():
        if "no prediction: " in demo.output:
            assert (levels, lr) not in [(8, 0.01), (127, 0.01), (127, 0.3)]
        else:
            measured, predicted = demo.numbers("mean squared error")
            assert measured == pytest.approx(predicted, rel=0.05)


def test_qsgd_takes_one_draw_for_all_entries():
    draws = {"scalar": "0.5", "array": "np.full(SIZE, 0.5)"}
    runs = {key: ["qsgd", ("xp.asarray(rng.random(SIZE))", draw)] for key, draw in draws.items()}
    demos = run_demos(1, runs)
    assert demos["scalar"] == demos["array"]


def test_choco_is_worse_with_three_times_its_consensus_step_or_a_third():
    small = ("SIZE = 10_000", "SIZE = 1000")
    runs = {by: ["choco_sgd", small, ("shape) / 3", f"shape) / {by}")] for by in (1, 3, 9)}
    demos = run_demos(3, runs)
    assert min(demos[1].error, demos[9].error) > 2 * demos[3].error


@pytest.mark.parametrize("n", [1, 2])
def test_theory_has_the_prediction_for_qsgd(n):
    program = formulas_of("qsgd")
    targets, *noise = np.random.default_rng(0).normal(size=(program.STEPS + 1, n, program.SIZE))
    channel = Channel("qsgd", {"levels": program.LEVELS})
    sampled = squared_errors(program, targets + 5, np.array(noise), uplink=channel).mean()
    assert program.predicted_error(n) == pytest.approx(sampled, rel=0.02)


@pytest.mark.parametrize(
    "name", [*sorted(DEPEND_ON_TIMING), "topk_error_feedback", "powersgd", "choco_sgd"]
)
@pytest.mark.parametrize(("lr", "steps"), [(0.1, 120), (0.001, 60), (0.1, 15), (1, 15), (3, 60)])
def test_theory_has_the_yardstick(name, lr, steps):
    program = formulas_of(name, LR=lr, STEPS=steps)
    yardstick = program.synchronous_error(3, initial_error=5**2 + 1 / 3)
    assert yardstick == pytest.approx(expected_error(program, 3))
