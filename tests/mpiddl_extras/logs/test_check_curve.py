"""`theory check` on known curves, on SGD with a tight bound, and on PyTorch logs."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.output import check_lines
from mpiddl_extras.logs.quantities import running_mean
from mpiddl_extras.logs.reading.reader import Log
from tests.mpiddl_extras.logs.array_logs import logged, t
from tests.mpiddl_extras.logs.theorem_constants import constants
from theory.__main__ import main
from theory.catalogue import THEOREMS

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

NOISE = np.exp(0.1 * np.random.default_rng(0).normal(size=len(t)))
TIGHT = {"L": 1, "mu": 1, "sigma2": 1, "n": 1, "gam": 0.1, "f_star": 0, "R2": 9, "Delta": 4.5}


def verdict(log: Log, theorem: str, **values) -> str:
    finding, evidence = check(log, theorem, **values)
    assert finding.verdict.name in dict(check_lines(finding, evidence))
    assert finding.advice or finding.verdict.name != "UNDECIDED"
    return finding.verdict.name


def sgd(seeds: int, d: int, rate=lambda step: 0.1, bias=0.0, sigma2=1.0, steps=2000):
    """Return |x|^2 of SGD on |x|^2 / 2, where the bounds are attained."""
    rng, x, rows = np.random.default_rng(d), np.full((seeds, d), 3 / d**0.5), []
    for step in range(steps):
        rows.append((x**2).sum(axis=1))
        x -= rate(step) * (x + (bias + sigma2**0.5 * rng.normal(size=x.shape)) / d**0.5)
    return np.array(rows).T


@pytest.mark.slow
@pytest.mark.parametrize(("power", "floor"), [(-0.5, 0), (-1, 0), (-1, 0.01), (-0.5, 0.05)])
def test_exponent_and_floor_are_recovered(power, floor):
    finding, evidence = check(logged(grad_norm2=(t**power + floor) * NOISE), "bsp-nonconvex")
    fit = evidence.fit
    assert finding.verdict.name == ("UNDECIDED" if floor else "HOLDS")
    assert power - 0.3 < fit.exponent.low <= power <= fit.exponent.high < power + 0.3
    assert (fit.floor.value if fit.floor else 0) == pytest.approx(floor, rel=0.15)


CURVES = {
    "geometric": ("bsp-sc-const", "distance2", 0.9**t, "HOLDS"),
    "geometric to a floor": ("bsp-sc-const", "distance2", 0.9**t + 0.01, "UNDECIDED"),
    "unknown minimum": ("bsp-convex", "loss", 3 + t**-0.5 * NOISE, "UNDECIDED"),
    "negative loss": ("bsp-convex", "loss", t**-0.5 * NOISE - 3, "UNDECIDED"),
    "rounded": ("bsp-convex", "loss", np.round(0.3 + 0.98**t, 4), "UNDECIDED"),
    "coarsely rounded": ("bsp-convex", "loss", np.round(0.3 + 0.9**t, 2), "UNDECIDED"),
    "1/t": ("bsp-sc-decreasing", "distance2", NOISE / t, "HOLDS"),
    "forbidden floor": ("bsp-sc-decreasing", "distance2", (1 / t + 0.05) * NOISE, "FAILS"),
    "late forbidden floor": ("bsp-sc-decreasing", "distance2", (1 / t + 0.005) * NOISE, "FAILS"),
    "half the exponent": ("bsp-sc-decreasing", "distance2", t**-0.5 * NOISE, "FAILS"),
    "slow": ("bsp-nonconvex", "grad_norm2", t**-0.2 * NOISE, "FAILS"),
    "very slow": ("bsp-nonconvex", "grad_norm2", t**-0.05 * NOISE, "FAILS"),
    "not geometric": ("gradient-tracking", "distance2", 1 / t, "FAILS"),
    "flat": ("bsp-nonconvex", "grad_norm2", NOISE, "FAILS"),
    "flat loss": ("bsp-nonconvex", "loss", 2.3 * NOISE, "FAILS"),
    "growing": ("bsp-nonconvex", "grad_norm2", t**0.3 * NOISE, "FAILS"),
    "exponential growth": ("bsp-nonconvex", "grad_norm2", 1.002**t * NOISE, "FAILS"),
    "falls, then rises": ("bsp-convex", "loss", (1 / t + (t / 2500) ** 4) * NOISE, "FAILS"),
    "late explosion": ("bsp-nonconvex", "loss", np.r_[1 / t, 0.1, 1, 5, 30], "FAILS"),
    "one stalled seed": ("bsp-convex", "loss", np.array([1 / t, NOISE / t, t**0]), "FAILS"),
    "only the loss falls": ("bsp-nonconvex", "loss", 1 + 1 / t, "UNDECIDED"),
    "zeroed gradient": ("bsp-nonconvex", "grad_norm2", NOISE / t * (t < 100), "FAILS"),
    "short": ("bsp-convex", "loss", 1 / t[:8], "UNDECIDED"),
    "one row": ("bsp-convex", "loss", t[:1], "UNDECIDED"),
    "zero": ("bsp-sc-const", "distance2", 0 * t, "UNDECIDED"),
    "needs the minimum": ("gd-convex", "loss", 1 + 1 / t, "UNDECIDED"),
    "needs strong convexity": ("bsp-convex", "grad_norm2", 1 / t, "UNDECIDED"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CURVES)
def test_verdicts_without_constants(name):
    theorem, column, values, expected = CURVES[name]
    assert verdict(logged(**{column: values}), theorem) == expected


@pytest.mark.slow
@pytest.mark.parametrize("theorem", ["bsp-sc-const", "bsp-nonconvex"])
@pytest.mark.parametrize("column", ["distance2", "loss", "grad_norm2"])
def test_a_tight_bound_holds_and_a_higher_floor_fails(theorem, column):
    scale = 0.5 if column == "loss" else 1
    for fault, expected in (({}, "HOLDS"), ({"bias": 0.5}, "FAILS"), ({"sigma2": 4}, "FAILS")):
        assert (
            verdict(logged(**{column: scale * sgd(1, 10, **fault)}), theorem, **TIGHT) == expected
        )


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("d", [1, 3, 30])
@pytest.mark.parametrize("sigma2", [1, 1000])
def test_a_permitted_floor_never_fails(d, sigma2):
    for index, run in enumerate(sgd(20, d, sigma2=sigma2)):
        log = logged(every=(1, 10, 100)[index % 3], distance2=run)
        for theorem in ("bsp-sc-const", "bsp-nonconvex"):
            assert verdict(log, theorem, **TIGHT | {"sigma2": sigma2}) != "FAILS"
        assert verdict(log, "bsp-sc-const") != "FAILS"


@pytest.mark.slow
def test_seeds_resolve_a_small_violation():
    runs = sgd(16, 10, sigma2=1.3)
    assert verdict(logged(distance2=runs[0]), "bsp-sc-const", **TIGHT) != "FAILS"
    assert verdict(logged(distance2=runs), "bsp-sc-const", **TIGHT) == "FAILS"


def test_a_step_size_outside_the_conditions_is_undecided():
    finding, _ = check(logged(distance2=sgd(1, 10)), "bsp-sc-const", **TIGHT | {"L": 30})
    assert finding.verdict.name == "UNDECIDED"
    assert "L*gam < 2" in finding.reason


@pytest.mark.slow
def test_the_log_supplies_constants_but_not_a_varying_step_size():
    run, given = sgd(1, 10), {"L": 1, "mu": 1, "sigma2": 1}
    _, evidence = check(logged(distance2=run, lr=0.1 * t**0), "bsp-sc-const", **given)
    assert evidence.comparison.bound == pytest.approx(0.1 / 1.9)
    assert check(logged(distance2=run, lr=1 / t), "bsp-sc-const", **TIGHT)[1].comparison is None


def test_the_average_covers_unlogged_steps():
    steps = np.array([1.0, 2, 10, 100])
    assert running_mean(steps, steps) == pytest.approx((steps + 1) / 2)


# For the theorems whose conditions exclude the step size 0.005.
SMALLER_STEPS = {
    **dict.fromkeys(("async-convex", "async-nonconvex", "async-sc-gap"), 0.003),
    **dict.fromkeys(("choco-nonconvex", "choco-convex-similar", "choco-sc-similar"), 1e-4),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", THEOREMS)
def test_every_theorem_tells_convergence_from_divergence(name):
    columns = ("loss", "grad_norm2", "distance2", "consensus")
    step = SMALLER_STEPS.get(name, 0.005)
    for values in ({"f_star": 0}, constants(name) | {"gam": step, "f_star": 0}):
        for y, expected in ((0.4**t, "HOLDS"), (1.01**t, "FAILS")):
            finding, _ = check(logged(**dict.fromkeys(columns, y)), name, **values)
            vacuous = expected == "HOLDS" and "a frozen run meets it too" in finding.reason
            assert finding.verdict.name == ("UNDECIDED" if vacuous else expected)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["squares", "logistic", "tanh", "relu"])
def test_pytorch_runs(name):
    pytest.importorskip("torch")
    from tests.mpiddl_extras.logs.torch_logs import FAULTS, Task

    task = Task(name)
    theorem = "bsp-convex" if task.convex else "bsp-nonconvex"
    decaying = task.train(lambda step: 0.3 / (1 + step) ** 0.5, 600)
    given = task.constants | {"gam": 0.1}
    for run, values in ((task.train(lambda step: 0.1, 600), given), (decaying, {})):
        for column, every in (("loss", 1), ("loss", 20), ("batch_loss", 1)):
            assert verdict(logged(every, loss=run[column]), theorem, **values) != "FAILS"
    for fault in sorted(set(FAULTS) - {"biased"}):
        run = task.train(lambda step: 0.1, 200, fault=fault)
        assert verdict(logged(loss=run["loss"]), theorem) == "FAILS", fault
    if task.convex:
        mu, a = given["mu"], 2 * given["L"] / given["mu"]
        for fault, expected in (("", "HOLDS"), ("biased", "FAILS")):
            run = task.train(lambda step: 1 / (mu * (step + a)), 1000, fault=fault)
            log = logged(distance2=run["distance2"])
            assert verdict(log, "bsp-sc-decreasing", **task.constants, a=a) == expected


GOOD = "step,loss\n" + "".join(f"{step},{1 / (step + 1)}\n" for step in range(200))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "options", "status", "message"),
    [
        (GOOD, "--set f_star=0", 0, "fitted exponent  -1.00"),
        (GOOD.replace("loss", "nll"), "--column loss=nll --set f_star=0", 0, "HOLDS"),
        (GOOD + "200,inf\n201,NaN\n", "", 1, "loss is inf at step 200"),
        ("step,loss\n0,nan\n1,nan\n", "", 1, "loss is nan at step 0"),
        ("step,loss,seed\n0,1,a\n0,1,[b]\x1b\n1,nan,[b]\x1b\n", "", 1, r"seed '[b]\x1b'"),
        (GOOD + "200,\n201,\n", "--set f_star=0", 3, "how pandas writes NaN"),
        ("step,loss\n0,2\n1,1\n", "", 3, "log at least 10 points"),
        (GOOD, "--set f_star=0.5", 2, "below f_star"),
        (GOOD + "200,oops\n", "", 2, "line 202"),
        (GOOD + "200,1,2\n", "", 2, "line 202"),
        ("step,accuracy\n0,1\n", "", 2, "no column loss"),
        ("step,distance2\n0,1\n1,-1\n", "", 2, "line 3: distance2 is negative"),
        ("", "", 2, "log.csv"),
    ],
    ids=lambda value: str(value)[-20:],
)
def test_exit_status(text, options, status, message, tmp_path, capsys):
    (tmp_path / "log.csv").write_text(text)
    command = ["check", str(tmp_path / "log.csv"), "--theorem", "bsp-convex", "--no-plot"]
    assert main([*command, *options.split()]) == status
    assert message in capsys.readouterr()[status == 2]


@pytest.mark.slow
def test_the_plot_and_the_json_show_the_bound(tmp_path, capsys):
    pytest.importorskip("matplotlib")
    log, plot = tmp_path / "log.csv", tmp_path / "plot.svg"
    log.write_text(GOOD)
    options = "--theorem bsp-convex --format json --set f_star=0 L=1 R2=20 sigma2=0 gam=1"
    assert main(["check", str(log), "--plot", str(plot), *options.split()]) == 0
    result = json.loads(capsys.readouterr().out)["bound"]
    assert (result["bound"], result["low"]) == pytest.approx((0.05, np.mean(1 / t[:200])))
    assert "<!-- bound -->" in plot.read_text()


@pytest.mark.slow
def test_the_manual_shows_what_its_commands_print(capsys, monkeypatch):
    monkeypatch.chdir(Path(__file__).parents[3])
    page = Path("docs/logs.md").read_text("utf-8")
    examples = re.findall(r"python -m mpiddl theory (.*)\n```\n\n```text\n([^`]*)", page)
    assert len(examples) == 2
    for command, output in examples:
        assert main(command.split() + ["--no-plot"] * command.startswith("check")) == 0
        assert capsys.readouterr().out == re.sub(r"plot .*\n", "", output)


@pytest.mark.slow
@pytest.mark.parametrize("first_step", [1, 0.1])
def test_a_correct_run_that_is_still_slow_does_not_fail(first_step):
    """Logistic regression on separable data falls like t^-0.2 under decaying step sizes."""
    rng, w, losses = np.random.default_rng(1), np.zeros(20), []
    x = rng.normal(size=(500, 20))
    x *= np.sign(x[:, :1])
    for step in t:
        batch = x[rng.integers(500, size=32)]
        losses.append([np.logaddexp(0, -rows @ w).mean() for rows in (x, batch)])
        w += first_step / step**0.5 * batch.T @ (1 / (1 + np.exp(batch @ w))) / 32
    for loss in np.array(losses).T:
        assert verdict(logged(loss=loss), "bsp-convex", f_star=0) != "FAILS"
    distance2 = np.exp(-0.4 * first_step * np.outer(t**0.5 - 1, np.geomspace(10, 1e-3, 20)))
    assert verdict(logged(distance2=distance2.sum(axis=1)), "bsp-sc-const") != "FAILS"


@pytest.mark.slow
def test_a_stall_is_found_before_a_bound_that_permits_it():
    run, given = sgd(1, 10)[0], TIGHT | {"sigma2": 10}
    assert verdict(logged(distance2=run), "bsp-sc-const", **given) == "HOLDS"
    run[100:] = run[100]
    assert verdict(logged(distance2=run), "bsp-sc-const", **given) == "FAILS"


def test_a_bound_that_a_frozen_run_meets_is_undecided():
    log = logged(distance2=sgd(1, 10))
    assert verdict(log, "bsp-sc-const", **TIGHT | {"sigma2": 1000}) == "UNDECIDED"


@pytest.mark.slow
def test_the_loss_must_deliver_what_step_sizes_and_gradients_promise():
    columns = {"loss": 1 / t, "grad_norm2": 10 / t**2, "lr": 0.1 * t**0}
    assert verdict(logged(**columns), "bsp-nonconvex") == "HOLDS"
    for fault in ({"lr": 0.97**t}, {"lr": 10 * t**0}, {"consensus2": t}, {"grad_norm2": 1 / t}):
        columns["grad_norm2"] = 10 / t**2 + 0.01 / t**0.6 * ("lr" in fault)
        assert verdict(logged(**columns | fault), "bsp-nonconvex") == "UNDECIDED", fault


@pytest.mark.slow
def test_a_minimum_from_the_log_proves_nothing():
    slow = 1 + t**-0.2
    assert verdict(logged(loss=slow), "gd-convex", f_star=1) == "FAILS"
    for digits in (3, 5, 15):
        assert verdict(logged(loss=slow), "gd-convex", f_star=round(slow[-1], digits)) != "HOLDS"
    assert verdict(logged(loss=1 + 0.9**t), "gd-convex", f_star=1) == "HOLDS"


def test_a_fall_that_few_late_points_cannot_confirm_is_called_so(tmp_path, capsys):
    steps = sorted({0, *(int(1.5**power) for power in range(17))})
    path = tmp_path / "run.csv"
    path.write_text("step,loss\n" + "".join(f"{k},{100 * 0.98**k}\n" for k in steps))
    main(["check", str(path), "--no-plot", "--theorem", "gd-convex", "--set", "f_star=0"])
    assert "too few late points" in " ".join(capsys.readouterr().out.split())
