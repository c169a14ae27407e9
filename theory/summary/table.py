"""Convergence rates by architecture, synchronization and compression.

No theorem is listed by name. Its assumptions and symbols say which setting it is about, and which
others it covers as a special case, such as H = 1. A cell shows the most direct result.

`at` is the substitution that gives the special case. The assumptions `A` that identify a setting:

GATE, VIEWS               an SSP server
LEAD                      servers or a partial all-reduce, with a bounded lead
DELAYS, LATE              delayed gradients
MIXING, SYMMETRIC, TURNS  gossip on a fixed or (TURNS) time-varying graph
SHARING, PULLING          push-sum; compressed gossip
MEETINGS, BY_LOT          random pairs average; one random worker steps at a time
CONTRACTION, FAITHFUL     a contractive compressor (delta); an unbiased one (omega)
SMOOTH_BY_ENTRY           sign methods
UNBIASED                  stochastic gradients

Notation  n, Pw: workers; T: steps; H: local steps; gam: step size; mom: momentum;
          s: staleness bound; tau: delay; tauC: other gradients in flight; lam = 1 - spectral gap;
          gc: consensus step size; b: entries; w: bytes per entry
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

import sympy as sp

from theory import catalogue, cost
from theory.statement import Assumption as A
from theory.summary.orders import SHOWN, order, rescaled, transient
from theory.symbols import symbol
from theory.theorem import Theorem

__all__ = ["Result", "Row", "Setting", "rows"]

n, T, H, s, b, w, gam = (symbol(x) for x in ("n", "T", "H", "s", "b", "w", "gam"))
lam, delta, omega, tau = (symbol(x) for x in ("lam", "delta", "omega", "tau"))
sigma2, G2 = symbol("sigma2"), symbol("G2")
FULL, COMPRESSED, DEGREE = sp.symbols("B C k", positive=True)

CENTRAL, SERVER, ALLREDUCE, GOSSIP = "PS / all-reduce", "PS", "all-reduce", "gossip"
BSP, SSP, ASP, LOCAL = "BSP", "SSP", "ASP", "local SGD"
NONE, UNBIASED, BIASED, SPARSE = "none", "quantization", "biased quantization", "sparsification"
OBJECTIVES = STRONG, CONVEX, NONCONVEX = "strongly convex", "convex", "non-convex"
SYSTEMS = (
    (CENTRAL, BSP),
    *product((SERVER, ALLREDUCE), (SSP, ASP)),
    (CENTRAL, LOCAL),
    *product((GOSSIP,), (BSP, SSP, ASP, LOCAL)),
)
NO_RATE = ("CONSENSUS", "GROWTH")  # measures of averaging and of stability
RESTRICTIONS = {
    A.IDENTICAL_OBJECTIVES: "IID data",
    A.UNIFORM_SAMPLES: "finite sum",
    A.SHARED_MASK: "shared mask",
    A.FINITE_TIME_CONSENSUS: "exponential graph",
    A.UNIFORM_WORKER: "one random worker at a time",
    A.QUADRATIC: "quadratic",
    A.STALE_VIEWS: "regret",
}

Substitution = dict[sp.Symbol, sp.Expr]


class Setting(NamedTuple):
    """What a row of the table is about."""

    architecture: str
    synchronization: str
    compression: str
    momentum: bool = False


@dataclass(frozen=True)
class Result:
    """One theorem in one setting.

    Parameters
    ----------
    theorem, objective : str
        Its name, and the class of functions.
    rate : tuple of Expr
        Monomials of the rate; the bound itself if it is not `tuned`.
    tuned, logarithmic : bool
        Whether the step size is eliminated, and whether logarithmic factors are hidden.
    speedup_after : tuple of Expr or None
        Monomials of the iterations before linear speed-up; None if the bound shows none.
    remarks : tuple of str
        Restrictions, and the values that make the setting a special case.
    others : tuple of str
        Further theorems about exactly this setting and objective.
    """

    theorem: str
    objective: str
    rate: tuple[sp.Expr, ...]
    tuned: bool
    logarithmic: bool
    speedup_after: tuple[sp.Expr, ...] | None
    remarks: tuple[str, ...]
    others: tuple[str, ...]


class Row(NamedTuple):
    """A setting, its bytes per round by architecture, and its two cells; an empty one is open."""

    setting: Setting
    traffic: dict[str, sp.Expr]
    convex: list[Result]
    nonconvex: list[Result]


def _symbols(theorem: Theorem) -> set[str]:
    parts = (theorem.bound, *theorem.where.values(), *theorem.conditions)
    return {str(x) for part in parts for x in part.free_symbols}


def _objective(theorem: Theorem) -> str:
    if A.STRONGLY_CONVEX in theorem.assumes:
        return STRONG
    return CONVEX if theorem.assumes & {A.CONVEX, A.EACH_CONVEX} else NONCONVEX


def _on_server(theorem: Theorem) -> bool:
    """Whether a server applies one gradient per step."""
    delayed = theorem.assumes & {A.DELAYS, A.BOUNDED_STALENESS, A.STALE_VIEWS, A.BOUNDED_DELAY}
    return bool(delayed) and "n" not in _symbols(theorem)


def _systems(theorem: Theorem) -> Iterator[tuple[str, str, Substitution]]:
    """Yield the architectures and synchronizations that a theorem covers."""
    assumes, symbols = theorem.assumes, _symbols(theorem)
    if theorem.setting and "elastic" in theorem.setting.fields:
        return  # EASGD has no row in this taxonomy
    if A.LEAD in assumes:
        yield from ((SERVER, SSP, {}), (SERVER, ASP, {}), (ALLREDUCE, ASP, {}))
    elif assumes & {A.BOUNDED_STALENESS, A.STALE_VIEWS}:
        yield SERVER, SSP, {}
    elif _on_server(theorem):
        yield SERVER, ASP, {}
        yield SERVER, SSP, {tau: (2 * s + 1) * (n - 1)}  # the longest delay under SSP
    elif A.UNIFORM_WORKER in assumes:
        yield GOSSIP, ASP, {}
    else:
        graph = assumes & {
            A.MIXING,
            A.FINITE_TIME_CONSENSUS,
            A.COLUMN_STOCHASTIC,
            A.SYMMETRIC_MIXING,
            A.RANDOM_MIXING,
        }
        architectures: dict[str, Substitution] = {GOSSIP if graph else CENTRAL: {}}
        if A.MIXING in assumes and symbols & {"H", "tau"} and A.GOSSIP_UPDATE_NORM not in assumes:
            architectures[CENTRAL] = {lam: 0}
        every_step = {H: 1} if "H" in symbols else {}
        no_delay = {tau: 0} if "tau" in symbols else {}
        for architecture, at in architectures.items():
            yield architecture, BSP, at | every_step | no_delay
            if every_step:
                yield architecture, LOCAL, at | no_delay
            if no_delay and architecture == CENTRAL:  # stale gossip delays models, not gradients
                yield ALLREDUCE, SSP, at | every_step


def _compressions(theorem: Theorem, architecture: str) -> dict[str, Substitution]:
    if A.LEAD in theorem.assumes:  # an unbiased message is just a noisier stochastic gradient
        variances = {UNBIASED: omega, SPARSE: 1 / delta - 1}
        noisier = {x: {sigma2: sigma2 + v * G2, G2: (1 + v) * G2} for x, v in variances.items()}
        return {NONE: {}, **noisier}
    uncompressed = (
        A.GOSSIP_UPDATE_NORM not in theorem.assumes
    )  # else it does not reduce to plain gossip
    if A.CONTRACTION in theorem.assumes:  # an unbiased compressor over 1 + omega is a contraction
        exact = {NONE: {delta: 1}} if uncompressed else {}
        if architecture == GOSSIP and uncompressed:  # it compresses updates, but sends full models
            return exact
        return {SPARSE: {}, BIASED: {}, UNBIASED: {delta: 1 / (1 + omega)}, **exact}
    if A.SHARED_MASK in theorem.assumes:
        return {SPARSE: {}}
    if A.UNBIASED_COMPRESSION in theorem.assumes:
        return {UNBIASED: {}, NONE: {omega: 0}} if uncompressed else {UNBIASED: {}}
    return {BIASED if A.SMOOTH_BY_ENTRY in theorem.assumes else NONE: {}}


def _coverage(theorem: Theorem) -> Iterator[tuple[Setting, Substitution]]:
    momenta: dict[bool, Substitution] = {False: {}}
    if "mom" in _symbols(theorem):
        momenta = {True: {}, False: {symbol("mom"): 0}}
    for architecture, synchronization, at in _systems(theorem):
        for (kind, compressed), momentum in product(
            _compressions(theorem, architecture).items(), momenta
        ):
            setting = Setting(architecture, synchronization, kind, momentum)
            yield setting, at | compressed | momenta[momentum]


def _rate(theorem: Theorem) -> sp.Expr:
    return theorem.expand(theorem.tuned.value if theorem.tuned else theorem.bound)


def _preference(theorem: Theorem, at: Substitution) -> tuple[int | str, ...]:
    """Rank stochastic, tuned, direct and general results first."""
    untuned = theorem.tuned is None and "gam" in _symbols(theorem)
    # Unbiased compressed gossip without error compensation needs omega below the spectral gap.
    directness = len(at) + 2 * ({A.GOSSIP_UPDATE_NORM, A.UNBIASED_COMPRESSION} <= theorem.assumes)
    restrictions = len(theorem.assumes & {*RESTRICTIONS, A.SECOND_MOMENT})
    exact = A.UNBIASED not in theorem.assumes
    return exact, untuned, directness, restrictions, _rate(theorem).has(sp.log), theorem.name


def _result(setting: Setting, theorem: Theorem, at: Substitution, others: Iterable[str]) -> Result:
    remarks = [text for assumption, text in RESTRICTIONS.items() if assumption in theorem.assumes]
    remarks += ["exact gradients"] * (A.UNBIASED not in theorem.assumes)
    if A.BOUNDED_DELAY in theorem.assumes and not _on_server(theorem) and tau not in at:
        remarks.append("fixed delay")
    if A.LEAD in theorem.assumes:
        remarks += ["no worker is over s rounds ahead"] * (setting.synchronization == ASP)
        remarks += ["random-k without error feedback"] * (setting.compression == SPARSE)
    remarks += [f"{name}={value}".replace(" ", "") for name, value in at.items()]
    common = {"Pw": n, "tauC": n - 1, "tauavg": n - 1, "taumax": tau, "gc": (1 - lam) * delta / 16}
    if _on_server(theorem) or A.UNIFORM_WORKER in theorem.assumes:  # these count single gradients
        common["T"] = n * T

    def specialized(expression: sp.Expr) -> sp.Expr:
        expression = expression.xreplace({symbol(name): value for name, value in common.items()})
        return expression.xreplace({name: sp.sympify(value) for name, value in at.items()})

    value = specialized(_rate(theorem))
    tuned, after = not value.has(gam), None
    rate: tuple[sp.Expr, ...] = (value,)
    if tuned:
        terms = order(rescaled(value))
        # The conditions of the tuning have the form c log(...) <= c' T.
        assumed = [c for c in theorem.tuned.assuming if c.has(sp.log)] if theorem.tuned else []
        limits = [x for c in assumed for x in order(rescaled(T * specialized(c.lts / c.gts)))]
        after = transient(terms, limits)
        after = after and tuple(x.xreplace(SHOWN) for x in after)
        rate = tuple(x.xreplace(SHOWN) for x in terms)
    name, objective, logarithmic = theorem.name, _objective(theorem), value.has(sp.log)
    return Result(name, objective, rate, tuned, logarithmic, after, (*remarks,), (*others,))


def _traffic(setting: Setting) -> dict[str, sp.Expr]:
    """Return the bytes of all workers in one round, from the formulas of `theory.cost`."""
    compressed = setting.compression != NONE
    size = COMPRESSED if compressed else FULL
    neighbours = cost.pairwise(n) if setting.synchronization == ASP else cost.gossip(DEGREE)
    exchanges = {
        SERVER: (cost.parameter_server(1), (size + FULL) / 2),  # replies are not compressed
        ALLREDUCE: ((cost.ALLGATHER if compressed else cost.ALLREDUCE)["ring"], size),
        GOSSIP: (neighbours, size),
    }
    return {
        name: sp.factor(exchange.bytes.xreplace({sp.Min(DEGREE, n - 1): DEGREE, b: message, w: 1}))
        for name, (exchange, message) in exchanges.items()
        if name in setting.architecture
    }


def _settings() -> Iterator[Setting]:
    for system in SYSTEMS:
        for compression in (NONE, UNBIASED, BIASED, SPARSE):
            if compression != BIASED or system == (CENTRAL, BSP):
                yield Setting(*system, compression)
    for system in product((CENTRAL, GOSSIP), (BSP, LOCAL)):
        yield Setting(*system, NONE, momentum=True)


def rows(theorems: Iterable[Theorem] | None = None) -> list[Row]:
    """Return the table for `theorems`, by default the whole catalogue."""
    covering: dict[tuple[Setting, str], list[tuple[Theorem, Substitution]]] = {}
    for theorem in catalogue.THEOREMS.values() if theorems is None else theorems:
        if theorem.measure.quantity not in NO_RATE:
            for setting, at in _coverage(theorem):
                covering.setdefault((setting, _objective(theorem)), []).append((theorem, at))
    table = []
    for setting in _settings():
        row = Row(setting, _traffic(setting), [], [])
        for objective in OBJECTIVES:
            if candidates := covering.get((setting, objective)):
                best, *rest = sorted(candidates, key=lambda pair: _preference(*pair))
                cell = row.nonconvex if objective == NONCONVEX else row.convex
                cell.append(_result(setting, *best, (other.name for other, at in rest if not at)))
        table.append(row)
    return table
