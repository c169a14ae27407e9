"""Derived formulas against known closed forms and plain simulations, and their checks and forms."""

import inspect
import json
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest
import sympy as sp

from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.formulas import derivation, stability
from mpiddl_extras.rules.formulas.check import Check
from mpiddl_extras.rules.formulas.derivation import UNCONFIRMED, derive
from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.formulas.moments import Branch, Moments
from mpiddl_extras.rules.formulas.printing import MAX_LENGTH, TEXT
from mpiddl_extras.rules.formulas.result import LABELS, Formulas
from mpiddl_extras.rules.formulas.series import Series
from mpiddl_extras.rules.formulas.symbols import c, gap, h, lr, n, omega, sigma, x_star, zeta
from tests.mpiddl_extras.rules.formulas import formula_rules as rules
from tests.mpiddl_extras.rules.formulas import quadratics
from tests.mpiddl_extras.rules.formulas.quadratics import on_lazy_ring
from theory import symbols as notation
from theory.catalogue import THEOREMS

alpha, beta, nu, period, clients, p, omega2 = sp.symbols("alpha beta nu period clients p omega2")
decay = sp.Symbol("decay")
DOCS = Path(__file__).resolve().parents[4] / "docs"
EIGENVALUE = 1 - gap
SGD_FLOOR = lr * sigma**2 / (4 * n)


@cache
def formulas_of(function, workers=4, **options):
    return derive(with_own_graphs(on_lazy_ring(partial(function, **options))), workers)


def with_own_graphs(rule):
    return replace(
        rule, graph=lambda graph, n: rule.graph(graph, n) if isinstance(graph, str) else graph
    )


def name_of(value):
    return getattr(value, "__name__", value if isinstance(value, str) else "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "quantity", "expected"),
    [
        # the well-known limits of these methods
        (survey.sgd, "max_step_size", 2 / h),
        (survey.momentum, "max_step_size", 2 * (1 + beta) / h),
        (rules.nesterov, "max_step_size", (2 + 2 * beta) / (1 + 2 * beta) / h),
        (rules.quasi_hyperbolic, "max_step_size", 2 * (1 + beta) / (1 + beta * (1 - 2 * nu)) / h),
        (survey.pipe_sgd, "max_step_size", 2 * sp.sin(sp.pi / 6) / h),
        (rules.delayed, "max_step_size", 2 * sp.sin(sp.pi / 10) / h),
        (rules.dgd, "max_step_size", (1 + EIGENVALUE) / h),
        (rules.diging, "max_step_size", (1 + EIGENVALUE) ** 2 / (2 * h)),
        (rules.extra, "max_step_size", (5 + 3 * EIGENVALUE) / (4 * h)),
        (survey.d2, "max_step_size", 2 / h),
        (rules.scaled, "max_step_size", 2 / (h + decay) / sp.Symbol("c_option")),
        (rules.decay_per_step, "rate", decay + lr * h),
        (rules.decay_per_step, "offset", -decay * x_star / (decay + lr * h)),
        (survey.qsgd, "max_step_size", 2 / (1 + omega / n) / h),
        (rules.compressed_twice, "max_step_size", 2 / (1 + omega / n) / (1 + omega2) / h),
        # effective step sizes and variances
        (survey.momentum, "noise_floor", SGD_FLOOR / (1 - beta)),
        (survey.easgd, "rate", lr * h * period * n / (n + 1)),
        (survey.qsgd, "noise_floor", SGD_FLOOR * (1 + omega + omega * zeta**2 / sigma**2)),
        (
            rules.fedavg,
            "noise_floor",
            lr / (4 * clients) * (sigma**2 + period * zeta**2 * (n - clients) / (n - 1)),
        ),
        (
            rules.diana,
            "noise_floor",
            SGD_FLOOR * (1 + omega) * (2 - alpha) / (2 - alpha * (1 + omega)),
        ),
        (rules.feddyn, "noise_floor", sigma**2 / (4 * n * period * (alpha + h))),
        (rules.feddyn, "rate", lr * period * (alpha + h) / 2),
        (rules.root_scaling, "noise_floor", SGD_FLOOR * sp.sqrt(n)),
        # geometric sums, and the mean time since the last average
        (
            rules.dgd,
            "consensus_error",
            lr**2 * (zeta**2 / gap**2 + sigma**2 * (1 - 1 / n) / (1 - EIGENVALUE**2)),
        ),
        (survey.local_sgd, "offset", lr * c / h * (period - 1) / 2),
        (rules.random_averaging, "offset", lr * c / h * (1 - p) / p),
        (survey.scaffold, "offset", 0),
    ],
    ids=name_of,
)
def test_formulas_equal_known_closed_forms(function, quantity, expected):
    assert sp.simplify(getattr(formulas_of(function), quantity) - expected) == 0


@pytest.mark.slow
def test_the_rate_of_two_slow_modes_has_both_regimes():
    rate = formulas_of(rules.slow_average).rate.subs({"lr": 1, "a": 9})
    assert rate.subs(h, 2) == 3  # the smaller root of r^2 - a r + a h
    assert rate.subs(h, 5) == sp.Rational(9, 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "options"),
    [
        (rules.local_by_round, {}),
        (rules.local_from_round_zero, {}),
        (rules.local_from_round_zero, {"period": 1}),
        (rules.local_by_counter, {"period": 3}),
    ],
    ids=name_of,
)
def test_local_sgd_has_the_same_formulas_in_every_spelling(function, options):
    formulas = formulas_of(function, **options)
    in_a_loop = formulas_of(survey.local_sgd)
    for quantity in LABELS.keys() - {"rate"} | {"rate_per_gradient"}:
        assert getattr(formulas, quantity) == getattr(in_a_loop, quantity)
    assert (formulas.rate, in_a_loop.rate) == (lr * h, lr * h * period)
    assert formulas.notes == {}


@pytest.mark.slow
def test_a_rule_is_called_on_few_workers():
    class Seen:  # a class is not copied
        workers = set()

    def counting(function, worker, state, lr):
        Seen.workers.add(int(worker.n))
        function(worker, state, lr)

    for function in rules.own_ring, rules.root_of_a_number:
        rule = on_lazy_ring(partial(counting, function))
        assert derive(with_own_graphs(rule), 4).floor_exponent is not None
    assert Seen.workers == {4, 8, 16}


class Samples(np.ndarray):
    __iadd__ = np.ndarray.__add__
    __isub__ = np.ndarray.__sub__


class Simulation:
    """The worker and the state for many runs at once, with h = sigma = zeta = omega = 1."""

    n = 3  # the lazy ring of three has the one gap 1 / 2

    def __init__(self, runs):
        self.rng = np.random.default_rng(0)
        self.x = np.zeros((self.n, runs)).view(Samples)

    def __getattr__(self, name):
        return 0 * self.x

    def grads(self, *points):
        noise = self.rng.normal(size=self.x.shape)
        return [x + np.sqrt(1.5) * np.c_[[-1, 0, 1]] + noise for x in points]

    def grad(self, x):
        return self.grads(x)[0]

    def sum(self, v):
        return np.ones((self.n, self.n)) @ v

    def mean(self, v):
        return self.sum(v) / self.n

    def mix(self, v):
        return (4 * v + np.roll(v, 1, axis=0) + np.roll(v, -1, axis=0)) / 6

    def compress(self, v, _):
        return 2 * v * self.rng.integers(2, size=v.shape)

    def coin(self, probability):
        return self.rng.random() < probability

    def sample(self, size, *vectors):
        order = self.rng.random(self.x.shape).argsort(axis=0)
        return [v * (order < size) for v in vectors]


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["diana", "diging", "feddyn", "fedavg", "saga", "random_averaging", "storm"]
)
def test_exact_moments_equal_those_of_direct_calls_with_random_numbers(name):
    function = getattr(rules, name)
    simulation = Simulation(runs=100)
    history = []
    for _ in range(4000):
        function(simulation, simulation, 0.4)
        history.append(simulation.x)
    models = np.array(history[200:])
    model = Model(on_lazy_ring(function), Simulation.n, equal_from=None, curvature=1)
    moments = Moments.exact(model.round(model.point), model.point | {lr: sp.Rational(2, 5)})
    for quantity, measured, tolerance in (
        ("noise_floor", np.mean(models.mean(axis=1) ** 2) / 2, 0.02),
        ("consensus_error", models.var(axis=1).mean(), 0.06),  # all runs share the coin
    ):
        exact = float(sum(moments.final(quantity).values()))
        assert measured == pytest.approx(exact, rel=tolerance)
        assert getattr(formulas_of(function), quantity) is not None


class Responses:
    """The worker and the state of direct calls on 6 workers; each column follows one cause.

    The causes are the optimum, the slopes, and each gradient's noise in the first `noisy` rounds.
    """

    n = 6
    slopes = np.array([2.0, 1.0, -1.0, -2.0, 0.5, -0.5])

    def __init__(self, curvatures, weights, noisy):
        self.curvatures = curvatures[:, None]
        self.weights = weights
        self.noisy = noisy
        self.x = self.m = np.zeros((self.n, 2 + 6 * self.n)).view(Samples)
        self.column = 2

    def grad(self, x):
        gradient = self.curvatures * x
        gradient[:, 0] = gradient[:, 0] - self.curvatures[:, 0]
        gradient[:, 1] = gradient[:, 1] + self.slopes
        if self.round < self.noisy:
            gradient = gradient + np.eye(*x.shape, self.column)
            self.column += self.n
        return gradient

    def mean(self, v):
        return self.mix(v, np.full((self.n, self.n), 1 / self.n))

    def mix(self, v, weights=None):
        return (self.weights if weights is None else weights) @ v

    def periods(self, function, step, rounds):
        """Return the models at the end of each period, until they have settled."""
        ends = []
        for number in range(rounds * self.noisy):
            self.round = number
            function(self, self, step)
            if (self.round + 1) % self.noisy == 0:
                ends.append(self.x)
        return np.array(ends)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "calls", "options"),
    [
        (rules.periodic_gossip, 4, {"period": 4}),
        (rules.two_levels, 1, {"inner": 2}),
        (rules.two_levels_of_gossip, 5, {"period": 5}),
        (rules.weight_decay, 1, {"decay": 0.6, "beta": 0.3}),
    ],
    ids=name_of,
)
def test_formulas_equal_the_responses_of_direct_calls(function, calls, options):
    """On other workers, graphs and options than those of the derivation."""
    step, curvature, spread = 0.002, 1.5, 0.01 * np.array([1, 2, -3, 0, 1, -1])
    weights = 0.6 * np.eye(6) + 0.4 / 6
    rule = partial(function, **options)
    ends = Responses(np.full(6, curvature), weights, calls).periods(rule, step, 3000 // calls)
    tilted = Responses(curvature + spread, weights, calls).periods(rule, step, 3000 // calls)
    slopes = Responses.slopes
    between = slopes.reshape(3, 2).mean(axis=1).repeat(2)
    values = {"lr": step, "h": curvature, "n": 6, "n_groups": 3, "gap": 0.4, **options}
    for suffix, part in ("", slopes), ("_between", between), ("_within", slopes - between):
        values |= {f"zeta{suffix}": np.mean(part**2) ** 0.5, f"c{suffix}": np.mean(spread * part)}
    formulas = formulas_of(function)

    def predicted(quantity, *sources):
        terms = sp.Add.make_args(getattr(formulas, quantity))
        kept = [term for term in terms if any(map(str(term).__contains__, sources))]
        symbols = {sp.Symbol(name): value for name, value in values.items()}
        return float(sp.Add(*kept).xreplace(symbols | {sigma: 1, x_star: 1}))

    means = ends.mean(axis=1)
    distance = abs(means[:, 0] - means[-1, 0])
    pairs = [
        (predicted("rate", "lr"), 1 - (distance[40] / distance[20]) ** (1 / 20 / calls)),
        (predicted("noise_floor", "sigma"), curvature / 2 * np.sum(means[:, 2:] ** 2)),
        (predicted("noise_floor", "x_star"), curvature / 2 * (means[-1, 0] - 1) ** 2),
        (predicted("consensus_error", "sigma"), ends[..., 2:].var(axis=1).sum()),
        (predicted("consensus_error", "zeta"), ends[-1, :, 1].var()),
        (predicted("offset", "c*", "c_"), tilted[-1, :, 1].mean()),
    ]
    for formula, measured in pairs:
        assert formula == pytest.approx(measured, rel=0.03, abs=1e-7)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "options", "is_biased", "exponent"),
    [
        (survey.local_sgd, {}, True, -1),
        (survey.local_sgd, {"period": 1}, False, -1),
        (survey.local_sgd, {"workers": 1}, None, None),
        (survey.qsgd, {}, True, -1),
        (survey.easgd, {}, True, -1),
        (survey.ef21, {}, None, None),
        (rules.diana, {}, False, -1),
        (rules.diging, {"workers": 32}, False, -1),
        (rules.fedavg, {"workers": 32, "clients": 16}, True, 0),
        (rules.scaled, {}, False, -1),
        (rules.root_of_a_number, {}, False, -0.5),
        (gallery.fedavg, {}, True, -1),
        (rules.weight_decay, {}, True, -1),
        (rules.own_ring, {}, True, -1),
    ],
    ids=name_of,
)
def test_bias_and_speedup_hold_at_the_rules_own_values(function, options, is_biased, exponent):
    formulas = formulas_of(function, **options)
    assert (formulas.is_biased, formulas.floor_exponent) == (is_biased, exponent)
    assert formulas.floor_falls_as_one_over_n == (None if exponent is None else exponent == -1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "options", "quantity", "note"),
    [
        (rules.feddyn, {}, "max_step_size", "for even period only"),
        (rules.delayed, {}, "max_step_size", "for delay = 2 only"),
        (rules.delayed, {"delay": 3}, "max_step_size", f"lr < {2 * np.sin(np.pi / 14):.4g} at"),
        (survey.d2, {}, "max_step_size", "for gap < 1.33"),
        (rules.server_step, {}, "max_step_size", "for server_lr < 2; at server_lr = 4, period = 2"),
        (rules.weight_decay, {}, "max_step_size", "with one change at a time from"),
        (rules.repeated_gossip, {}, "offset", "for times = 2 only"),
        (rules.two_levels, {}, "offset", "for outer = 3, size = 2 only"),
        (rules.root_of_a_number, {}, "rate", "for n = 4 only"),
        (rules.special_case, {}, "rate", "for scale = 0.5 only"),
    ],
    ids=name_of,
)
def test_a_formula_says_where_it_holds(function, options, quantity, note):
    assert note in formulas_of(function, **options).notes[quantity]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "options", "reason"),
    [
        (survey.error_feedback, {}, "topk is biased"),
        (rules.compressed_model, {}, "small steps are unstable, unlike lr = "),
        (rules.groups_apart, {}, "not connected"),
        (rules.local_with_late_decay, {}, "no period"),
        (rules.diging_with_a_wrong_start, {}, "misses the optimum"),
        (rules.scaled, {"c": -1e-5}, "small steps are unstable"),
        (rules.diana, {"alpha": 1.5}, "small steps are unstable"),
        (rules.decreasing, {}, "rounds differ"),
        (rules.squared, {}, "is not linear"),
    ],
    ids=name_of,
)
def test_a_rule_without_formulas_gets_one_line(function, options, reason):
    (line,) = formulas_of(function, **options).lines()
    assert reason in line


@pytest.mark.slow
@pytest.mark.parametrize("curvature", [1e-5, 1e6])
def test_the_scale_of_the_data_does_not_matter(curvature):
    formulas = derive(on_lazy_ring(survey.gradient_tracking), 32, curvature=curvature)
    for quantity in LABELS:
        assert getattr(formulas, quantity) == getattr(
            formulas_of(survey.gradient_tracking), quantity
        )


@pytest.mark.slow
def test_a_conserved_sum_that_feeds_another_is_no_growth(monkeypatch):
    model = Model(on_lazy_ring(rules.lead), 4, equal_from=None, curvature=1)
    limit = partial(stability.search_limit, model.round(model.point), model.point)
    assert limit() > 0.5
    assert Check(model).confirms_final_model()
    monkeypatch.setattr(stability, "BLURRED", 0)
    assert limit() < 0.01


def test_a_directed_graph_gets_no_formulas():
    weights = (np.eye(4) + np.roll(np.eye(4), 1, axis=0)) / 2
    rule = replace(on_lazy_ring(survey.d_psgd), graph=lambda *_: weights)
    assert derive(rule, 4).reason == "the graph is not symmetric"


@pytest.mark.slow
def test_wrong_leading_terms_are_not_shown(monkeypatch):
    right = Series.leading_term
    monkeypatch.setattr(Series, "leading_term", lambda series: right(series) * 101 / 100)
    formulas = derive(on_lazy_ring(survey.d_psgd), 4)
    for quantity in LABELS.keys() - {"max_step_size"}:
        assert (getattr(formulas, quantity), formulas.notes[quantity]) == (None, UNCONFIRMED)
    assert formulas.is_biased is None


@pytest.mark.slow
def test_wrong_equations_are_not_shown(monkeypatch):
    monkeypatch.setattr(Branch, "_compress", lambda branch, step, v: v)
    formulas = derive(on_lazy_ring(survey.qsgd), 4)
    assert formulas.notes == dict.fromkeys(("noise_floor", "max_step_size"), UNCONFIRMED)


@pytest.mark.slow
def test_a_limit_that_is_right_only_at_the_rules_own_values_is_not_shown(monkeypatch):
    monkeypatch.setattr(derivation, "candidate_limits", lambda *_: [3 / h])
    assert derive(on_lazy_ring(survey.momentum), 4).max_step_size is None


@pytest.mark.slow
@pytest.mark.parametrize("in_thread", [False, True])
def test_the_time_limit_keeps_the_finished_formulas(monkeypatch, in_thread):
    def endless(*_):
        while True:
            sp.expand((lr + h) ** 3)

    monkeypatch.setattr(derivation, "candidate_limits", endless)
    call = partial(derive, on_lazy_ring(survey.sgd), 4, seconds=2)
    with ThreadPoolExecutor() as pool:
        formulas = pool.submit(call).result() if in_thread else call()
    assert formulas.noise_floor == SGD_FLOOR
    assert formulas.notes == {"max_step_size": "the derivation passed its limit of 2 CPU seconds"}


@pytest.mark.slow
def test_the_manual_shows_what_its_rules_print():
    manual = (DOCS / "rules.md").read_text("utf-8")
    ((code, text),) = re.findall(r"```python\n([^`]*)```\n\n```text\n([^`]*)\n```", manual)
    namespace = {}
    exec(code, namespace)
    assert repr(formulas_of(namespace["momentum"])) == text


def periodic(worker, state, lr, H=4):
    state.x -= lr * worker.grad(state.x)
    if (worker.round + 1) % H == 0:
        state.x = worker.mean(state.x)


PAIRS = np.kron(np.eye(2), np.full((2, 2), 0.5))


def two_levels(worker, state, lr, H=4):
    y = state.x - lr * worker.grad(state.x)
    state.x = worker.mix(y, PAIRS) if (worker.round + 1) % H else worker.mean(y)


def decayed(worker, state, lr, wd=0.01):
    state.x -= lr * (worker.mean(worker.grad(state.x)) + wd * state.x)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "limit", "offset"),
    [
        (periodic, "lr < 2 / h", "lr c (H - 1) / (2 h) + O(lr²)"),
        (two_levels, "lr < 2 / h", "lr c_between (H - 1) / (2 h) + O(lr²)"),
        (decayed, "lr < 2 / (h + wd)", "-wd x_star / (h + wd) + O(lr)"),
    ],
    ids=["period", "groups", "decay"],
)
def test_periods_groups_and_weight_decay_print_their_formulas(function, limit, offset):
    printed = repr(formulas_of(function))
    assert limit in printed
    assert offset in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    "function", [survey.momentum, survey.d_psgd, rules.diana, rules.scaled, rules.slow_average]
)
def test_formulas_survive_json_and_pickle(function):
    formulas = formulas_of(function)
    texts = json.loads(json.dumps(formulas.as_json()))["formulas"]
    for quantity in LABELS:
        assert sp.simplify(sp.sympify(texts[quantity]) - getattr(formulas, quantity)) == 0
    assert pickle.loads(pickle.dumps(formulas)) == formulas


@pytest.mark.slow
def test_a_long_formula_is_shown_by_its_terms():
    formulas = formulas_of(rules.diana)
    rows = [*formulas.rows(replace(TEXT, times="*", power="{}**{}".format))]
    limit = rows[: [label for label, _, _ in rows].index("decay per round")]
    assert len(limit) > 1
    assert max(len(line) for _, line, _ in formulas.rows(TEXT)) <= MAX_LENGTH + 20
    text = " ".join(line for _, line, _ in limit).removeprefix("lr < ")
    main, *parts = re.split(r" ([A-Z]) = ", text)
    symbols = {name: sp.Symbol(name) for name in re.findall(r"[A-Za-z]+", text) if name != "sqrt"}
    shown = sp.sympify(main, symbols)
    for name, meaning in zip(parts[::2], parts[1::2], strict=True):
        shown = shown.subs(symbols[name], sp.sympify(meaning, symbols))
    assert shown.equals(formulas.max_step_size)
    assert len(ElementTree.fromstring(formulas.html()).findall(".//math")) == len(rows)


@pytest.mark.slow
def test_every_formula_is_available_as_latex():
    latex = formulas_of(survey.momentum).as_json()["formulas_latex"]
    assert latex.keys() == LABELS.keys()
    assert latex["max_step_size"] == r"\dfrac{2\ (1 + \beta)}{h}"
    assert Formulas(rate=sp.Symbol("lamda") * sp.Symbol("a_b")).latex["rate"] == (
        r"\mathrm{a\_b}\ \lambda"
    )


@pytest.mark.parametrize(
    ("name", "latex"), [("β", r"\beta"), ("Γ", r"\Gamma"), ("β_2", "beta"), ("шаг", "0448")]
)
def test_the_name_of_an_option_reaches_latex_in_ascii(name, latex):
    printed = Formulas(rate=sp.Symbol(name)).latex["rate"]
    assert printed.isascii()
    assert latex in printed


def test_any_name_of_an_option_survives_json():
    rate = lr * sp.Symbol("\u03b2\u0302") * sp.Symbol("gamma")
    assert sp.sympify(Formulas(rate=rate).as_json()["formulas"]["rate"]) == rate


def test_text_stays_text_in_html():
    for formulas in Formulas(reason="<b>"), Formulas(notes={"rate": "<b>"}, conditions=["<b>"]):
        assert "<b>" not in formulas.html()


@pytest.mark.slow
def test_every_rule_of_the_survey_has_its_formulas():
    derived = {
        name: derive(on_lazy_ring(function), 4)
        for name, function in inspect.getmembers(survey, inspect.isfunction)
    }
    without = {name for name, formulas in derived.items() if formulas.reason}
    assert without == {"stale_sgd", "error_feedback", "ef21", "choco"}
    assert len(derived) == 14
    for name in derived.keys() - without:
        assert "no formula:" not in repr(derived[name]), name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "name", "field", "symbol", "factor", "message"),
    [
        ("sgd", "bsp-sc-const", "bound", notation.sigma2, 0.99, "error from noise is 0.99"),
        ("qsgd", "qsgd-nonconvex", "bound", notation.zeta2, 0.99, "error from heterogeneity"),
        ("d_psgd", "gossip-gd-bias", "bound", notation.zeta2_star, 0.001, "error from hetero"),
        ("d_psgd", "dpsgd-sc-atc", "perturbation", notation.zeta2, 0.99, "drift from hetero"),
        ("pipe_sgd", "delay-stability", "conditions", notation.gam, 0.99, "allows 1.01 times"),
    ],
)
def test_a_bound_that_is_too_small_fails(monkeypatch, rule, name, field, symbol, factor, message):
    monkeypatch.setattr(quadratics, "THEOREMS_OF", {rule: (name,)})
    assert quadratics.failures(rule) == []
    changed = sp.sympify(getattr(THEOREMS[name], field)).subs(symbol, sp.nsimplify(factor) * symbol)
    monkeypatch.setitem(THEOREMS, name, replace(THEOREMS[name], **{field: changed}))
    assert message in "; ".join(quadratics.failures(rule))


@pytest.mark.slow
@pytest.mark.parametrize("rule", quadratics.THEOREMS_OF)
def test_a_rule_of_the_survey_obeys_its_theorems_on_quadratics(rule):
    assert quadratics.failures(rule) == []
