"""Without noise, the bounds are at least the worst cases that PEPit computes.

PEPit maximizes the error over all functions of a class by a semidefinite program. The algorithms
are written out again here, for two workers. A contractive compressor may return any vector that
its delta allows. Not covered: signs, clipping, random gossip and unbiased compression, which are
not linear or not deterministic, and the theorems on consensus alone, stability and regret.
"""

import pytest

from theory.catalogue import THEOREMS
from theory.statement import Assumption, Measure

pytestmark = pytest.mark.slow

ACCURACY = 1e-3  # of the solver
VALUES = {"n": 2, "T": 4, "H": 1, "gam": 0.2, "L": 1.0, "mu": 0.5, "Delta": 1.0, "R2": 1.0}
VALUES |= {"sigma2": 0, "zeta2": 1.0, "zs": 1.0, "G2": 2.0, "Ltil": 1.0, "G0": 0.0, "neg": 0}
VALUES |= {"lam": 0.0, "delta": 1.0, "mom": 0.0, "tau": 0, "Tp": 0}


def mean(terms):
    return sum(terms[1:], terms[0]) / len(terms)


class Program:
    """The worst-case problem under a theorem's assumptions."""

    def __init__(self, theorem, values):
        self.pepit = pytest.importorskip("PEPit")
        classes = pytest.importorskip("PEPit.functions")
        self.theorem, self.values, self.problem = theorem, values, self.pepit.PEP()
        kind, constants = classes.SmoothFunction, {"L": values["L"]}
        if Assumption.STRONGLY_CONVEX in theorem.assumes:
            kind, constants["mu"] = classes.SmoothStronglyConvexFunction, values["mu"]
        elif theorem.assumes & {Assumption.CONVEX, Assumption.EACH_CONVEX}:
            kind = classes.SmoothConvexFunction
        distinct = 1 if Assumption.IDENTICAL_OBJECTIVES in theorem.assumes else values["n"]
        functions = [self.problem.declare_function(kind, **constants) for _ in range(distinct)]
        self.functions = functions * (values["n"] // distinct)
        self.x0, self.star = self.problem.set_initial_point(), None
        if kind is not classes.SmoothFunction:
            self.star = (mean(functions) if distinct > 1 else functions[0]).stationary_point()
            self.problem.set_initial_condition((self.x0 - self.star) ** 2 <= values["R2"])
            self.assume(Assumption.HETEROGENEITY_AT_MINIMUM, self.at(self.star), "zs")

    def assume(self, assumption, vectors, constant):
        if assumption in self.theorem.assumes:
            self.problem.add_constraint(mean([u**2 for u in vectors]) <= self.values[constant])

    def at(self, x):
        """Return the gradients of all workers at one point."""
        g = [f.gradient(x) for f in self.functions]
        self.assume(Assumption.HETEROGENEITY, [u - mean(g) for u in g], "zeta2")
        return g

    def gradients(self, points):
        g = [f.gradient(x) for f, x in zip(self.functions, points, strict=True)]
        self.assume(Assumption.SECOND_MOMENT, g, "G2")
        return g

    def value(self, x):
        return mean([f.value(x) for f in self.functions])

    def error(self, p):
        if self.values["delta"] == 1:
            return 0 * p
        error = self.pepit.Point()
        self.problem.add_constraint(error**2 <= (1 - self.values["delta"]) * p**2)
        return error

    def mix(self, points):
        lam, centre = self.values["lam"], mean(points)
        return [lam * x + (1 - lam) * centre if lam else centre for x in points]

    def solve(self, models, virtual=None):
        """Return the worst case of the theorem's measure, given the iterates for t = 0 .. T."""
        measure, x = self.theorem.measure, [mean(points) for points in models]
        v = virtual or x
        points = x if measure.name.endswith("_X") else v
        if Assumption.HETEROGENEITY in self.theorem.assumes:
            for point in x[:-1]:
                self.at(point)
        if self.star is None:
            self.problem.set_initial_condition(
                self.value(self.x0) - self.value(v[-1]) <= self.values["Delta"]
            )
            terms = [mean(self.at(point)) ** 2 for point in points[:-1]]
        elif measure.quantity == "DIST":
            last = models[-1] if measure is Measure.DIST_X else v[-1:]
            terms = [(point - self.star) ** 2 for point in last]
        else:
            where = points[-1:] if measure is Measure.LAST_GAP else points[:-1]
            terms = [self.value(point) - self.value(self.star) for point in where]
        if measure is Measure.WEIGHTED_GAP:
            decay = 1 - self.values["gam"] * self.values["mu"] / 2
            weights = [decay**-t for t in range(len(terms))]
            terms = [w / mean(weights) * term for w, term in zip(weights, terms, strict=True)]
        self.problem.set_performance_metric(mean(terms))
        return self.problem.solve(verbose=0, solver="CLARABEL")


def composed(p, n, T, H, Tp, gam, mom, tau, mu, a=None, **_):
    """Local steps with momentum, delays, error feedback and gossip."""
    x = start = [p.x0] * n
    m = e = [0 * p.x0] * n
    models, virtual, workers = [x], [p.x0], range(n)
    for t in range(T):
        step, g = 1 / (mu * (t + a)) if a else gam, p.gradients(models[max(t - tau, 0)])
        m = [mom * m[i] + g[i] for i in workers]
        x = [x[i] - step * m[i] for i in workers]
        if t < Tp or (t + 1 - Tp) % H == 0:
            inputs = [start[i] - x[i] + e[i] for i in workers]
            e = [p.error(u) for u in inputs]
            x = start = p.mix([start[i] - inputs[i] + e[i] for i in workers])
        models.append(x)
        virtual.append(mean(x) - mean(e) - step * mom / (1 - mom) * mean(m))
    return p.solve(models, virtual)


def combine_first(p, n, T, gam, **_):
    x = [[p.x0] * n]
    for _ in range(T):
        x.append([u - gam * g for u, g in zip(p.mix(x[-1]), p.gradients(x[-1]), strict=True)])
    return p.solve(x)


def d2(p, n, T, gam, **_):
    x, before = [[p.x0] * n], [p.x0] * n
    for _ in range(T):
        local = [u - gam * g for u, g in zip(x[-1], p.gradients(x[-1]), strict=True)]
        x.append(p.mix([local[i] + x[-1][i] - before[i] for i in range(n)]))
        before = local
    return p.solve(x)


def tracking(p, n, T, gam, **_):
    x, y, last = [[p.x0] * n], [0 * p.x0] * n, [0 * p.x0] * n
    for _ in range(T):
        g = p.gradients(x[-1])
        y, last = [u + g[i] - last[i] for i, u in enumerate(p.mix(y))], g
        x.append(p.mix([x[-1][i] - gam * y[i] for i in range(n)]))
    return p.solve(x)


def ef21(p, T, gam, **_):
    x, h = [p.x0], p.at(p.x0)
    for _ in range(T):
        x.append(x[-1] - gam * mean(h))
        h = [g - p.error(g - old) for g, old in zip(p.at(x[-1]), h, strict=True)]
    return p.solve([[point] for point in x])


def choco(p, n, T, gam, gc, **_):
    x, h = [[p.x0] * n], [p.x0] * n
    for _ in range(T):
        local = [u - gam * g for u, g in zip(x[-1], p.gradients(x[-1]), strict=True)]
        h = [local[i] - p.error(local[i] - h[i]) for i in range(n)]
        x.append([local[i] + gc * (u - h[i]) for i, u in enumerate(p.mix(h))])
    return p.solve(x)


ALGORITHMS = {"dpsgd-nonconvex-cta": combine_first, "d2": d2, "gradient-tracking": tracking}
ALGORITHMS |= {"ef21": ef21, "choco-sgd": choco, "choco-nonconvex": choco}
ALGORITHMS |= {"choco-convex-similar": choco, "choco-sc-gap": choco, "choco-sc-similar": choco}
LOCAL, GOSSIP, FEEDBACK = {"H": 2, "gam": 0.5}, {"lam": 0.5, "gam": 0.4}, {"delta": 0.8, "T": 3}
DELAY = {"n": 1, "gam": 0.5, "tau": 1, "taumax": 1, "tauC": 1, "tauavg": 1, "Pw": 2, "s": 0}
TIGHT = [
    *(("gd-convex", {"n": 1, "gam": gam, "T": T}) for gam, T in ((1.0, 1), (0.5, 3), (1.0, 6))),
    *(("bsp-nonconvex", {"n": 1, "gam": gam}) for gam in (0.3, 1.0, 1.8)),
    *(("bsp-sc-const", {"n": 1, "gam": gam}) for gam in (0.5, 1.8)),
    ("bsp-sc-decreasing", {"n": 1, "a": 3.0}),
]
CASES = [
    ("bsp-convex", {"n": 1, "gam": 1.0}),
    ("momentum-nonconvex", {"n": 1, "mom": 0.3}),
    *(
        (f"local-sgd-{x}", LOCAL)
        for x in ("nonconvex", "nonconvex-iid", "convex-iid", "sc-iid", "sc")
    ),
    *((name, LOCAL) for name in ("local-gd-bias", "pr-sgd")),
    ("post-local-sgd", LOCAL | {"Tp": 2}),
    ("local-momentum-G", LOCAL | {"mom": 0.3}),
    ("cooperative-sgd", LOCAL | GOSSIP),
    *((f"dpsgd-{x}", GOSSIP) for x in ("nonconvex-atc", "nonconvex-cta", "sc-atc")),
    *((name, GOSSIP) for name in ("gossip-gd-bias", "d2")),
    ("gradient-tracking", {"lam": 0.2, "gam": 0.08}),
    *((name, FEEDBACK) for name in ("ef-sgd-nonconvex", "ef-sgd-convex", "ef-sgd-sc", "ef21")),
    ("qsparse-local-sgd", LOCAL | {"delta": 0.8}),
    ("choco-sgd", FEEDBACK | {"gc": 0.3, "bW": 1.0}),
    ("local-gossip-nonconvex", {"H": 2, "lam": 0.5, "gam": 0.1}),
    ("local-gossip-drift", {"H": 2, "lam": 0.5, "gam": 0.1}),
    *((name, LOCAL | GOSSIP) for name in ("local-gossip-gap", "local-gossip-sc-gap")),
    ("local-ef-nonconvex", {"H": 2, "delta": 0.8, "gam": 0.1}),
    ("choco-nonconvex", FEEDBACK | {"gc": 0.3, "bW": 1.0, "gam": 0.02}),
    ("pipelined-sgd-nonconvex", {"gam": 0.5, "tau": 1}),
    *((name, DELAY) for name in ("asgd-nonconvex", "ssp-nonconvex", "asgd-sc")),
    ("composition-G", FEEDBACK | GOSSIP | {"tau": 1, "mom": 0.3}),
    ("composition-sc", FEEDBACK | GOSSIP | {"tau": 1, "gam": 0.02}),
    *((name, LOCAL) for name in ("local-sgd-convex", "local-sgd-sc-gap")),
    *((name, GOSSIP) for name in ("dpsgd-convex-atc", "dpsgd-sc-gap")),
    ("local-gossip-convex", {"H": 2, "lam": 0.5, "gam": 0.1}),
    ("local-ef-convex", {"H": 2, "delta": 0.8, "gam": 0.1}),
    ("choco-convex-similar", FEEDBACK | {"gc": 0.3, "bW": 1.0, "gam": 0.02}),
    ("pipelined-sgd-convex", {"gam": 0.5, "tau": 1}),
    ("bsp-sc-gap", {"n": 1, "gam": 1.0}),
    ("ef-sgd-sc-gap", FEEDBACK),
    ("choco-sc-gap", FEEDBACK | {"gc": 0.3, "bW": 1.0}),
    ("choco-sc-similar", FEEDBACK | {"gc": 0.3, "bW": 1.0, "gam": 0.01}),
    ("composition-sc-gap", FEEDBACK | GOSSIP | {"tau": 1, "gam": 0.02}),
]


def ratio(name, claimed, **real):
    """Return worst case / bound, where the algorithm runs with the `real` values."""
    theorem, values = THEOREMS[name], VALUES | claimed | real
    worst = ALGORITHMS.get(name, composed)(Program(theorem, values), **values)
    return worst / theorem.at(**VALUES | claimed)


@pytest.mark.parametrize(("name", "values"), TIGHT)
def test_tight_bound_equals_the_worst_case(name, values):
    assert ratio(name, values) == pytest.approx(1, abs=ACCURACY)


@pytest.mark.parametrize(("name", "values"), CASES)
def test_bound_is_at_least_the_worst_case(name, values):
    assert ACCURACY < ratio(name, values) <= 1 + ACCURACY


@pytest.mark.parametrize(
    ("name", "claimed", "real"),
    [
        ("gd-convex", {"n": 1, "gam": 1.0}, {"gam": 0.9}),
        ("local-gd-bias", {"gam": 0.5}, {"H": 4}),
        ("gossip-gd-bias", {"gam": 0.5}, {"lam": 0.9}),
        ("bsp-nonconvex", {"n": 1, "gam": 0.3}, {"tau": 1}),
    ],
)
def test_bound_fails_for_another_algorithm(name, claimed, real):
    assert ratio(name, claimed, **real) > 1 + 10 * ACCURACY
