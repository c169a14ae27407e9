"""Convergence rates by architecture, synchronization and compression.

No theorem is listed by name. Its assumptions and symbols say which combination it is about, and
which others it covers as a special case, such as H = 1. A cell shows the most direct result, and
after it a weighted gap, or a theorem that `is_shown_beside` it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from typing import NamedTuple

import sympy as sp

from theory import catalogue
from theory.catalogue.shared.tuning import falls_exponentially
from theory.common import choices
from theory.curves.guarantees import WITH_SHARDS
from theory.rates.orders import (
    CONDITION_NUMBER,
    DISPLAY_FORMS,
    ExponentialTerm,
    exponential_term,
    order,
    rescale,
    steps_factor,
    transient_time,
)
from theory.statement import Assumption, Measure
from theory.symbols import (
    G2,
    H,
    T,
    b,
    delta,
    gam,
    lam,
    mom,
    mu,
    n,
    omega,
    s,
    sigma2,
    symbol,
    tau,
    w,
)
from theory.testbed.algorithms import ElasticAveraging
from theory.theorem import Theorem
lazy from theory.communication import cost

FULL_BYTES, COMPRESSED_BYTES, DEGREE = sp.symbols("B C k", positive=True)

CENTRAL = "PS / all-reduce"
SERVER = "PS"
ALLREDUCE = "all-reduce"
GOSSIP = "gossip"
BSP = "BSP"
SSP = "SSP"
ASP = "ASP"
LOCAL = "local SGD"
NONE = "none"
UNBIASED = "quantization"
BIASED = "biased quantization"
SPARSE = "sparsification"
OBJECTIVES = STRONGLY_CONVEX, CONVEX, NONCONVEX = "strongly convex", "convex", "non-convex"
SYSTEMS = (
    (CENTRAL, BSP),
    *product((SERVER, ALLREDUCE), (SSP, ASP)),
    (CENTRAL, LOCAL),
    *product((GOSSIP,), (BSP, SSP, ASP, LOCAL)),
)
MEASURES_WITHOUT_RATE = ("CONSENSUS", "GROWTH")  # measures of averaging and of stability
RESTRICTIONS = {
    Assumption.IDENTICAL_OBJECTIVES: "IID data",
    Assumption.UNIFORM_SAMPLES: "finite sum",
    Assumption.SHARED_MASK: "shared mask",
    Assumption.FINITE_TIME_CONSENSUS: "exponential graph",
    Assumption.UNIFORM_WORKER: "one random worker at a time",
    Assumption.QUADRATIC: "quadratic",
    Assumption.STALE_VIEWS: "regret",
}
# Rates can be compared only among theorems that make the same of these assumptions.
DATA_ASSUMPTIONS = {
    Assumption.IDENTICAL_OBJECTIVES: "IID data",
    Assumption.SECOND_MOMENT: "bounded gradients",
    Assumption.EACH_SECOND_MOMENT: "bounded gradients",
    Assumption.HETEROGENEITY: "similar data",
    Assumption.EACH_HETEROGENEITY: "similar data",
}

Substitution = dict[sp.Symbol, sp.Expr]  # the values that make a special case, such as {H: 1}


class Combination(NamedTuple):
    """The combination that a row of the table describes."""

    architecture: str
    synchronization: str
    compression: str
    momentum: bool = False


@dataclass(frozen=True)
class RateResult:
    """One theorem in one combination.

    `rate` and `speedup_after` (the iterations before linear speed-up, if any) are sums of
    monomials; a rate that is not `tuned` is the bound itself. `remarks` are restrictions and the
    values of the special case. An order of the weighted gap shows mu, and has one more term, the
    `exponential` one.
    """

    theorem: str
    objective: str
    rate: tuple[sp.Expr, ...]
    tuned: bool
    logarithmic: bool
    speedup_after: tuple[sp.Expr, ...] | None
    remarks: tuple[str, ...]
    other_theorems: tuple[str, ...]  # about exactly this combination
    assumptions: str = ""  # on the data and the gradients
    exponential: ExponentialTerm | None = None
    is_further: bool = False  # whether it stands beside its cell's first result

    @property
    def slowdown(self) -> sp.Expr | None:
        """The factor in steps by which a linear speed-up stays behind synchronous SGD's, if any."""
        factor = steps_factor(self.rate) if self.speedup_after else 1
        return None if factor == 1 else factor


class RateRow(NamedTuple):
    """A combination, its bytes per round by architecture, and two cells; an empty one is open."""

    combination: Combination
    traffic: dict[str, sp.Expr]
    convex: list[RateResult]
    nonconvex: list[RateResult]


def objective_of(theorem: Theorem) -> str:
    """Return the class of losses that a theorem is about."""
    if Assumption.STRONGLY_CONVEX in theorem.assumes:
        return STRONGLY_CONVEX
    return CONVEX if theorem.assumes & {Assumption.CONVEX, Assumption.EACH_CONVEX} else NONCONVEX


def has_exact_gradients(theorem: Theorem) -> bool:
    """Return whether a theorem admits no gradient noise."""
    return not theorem.assumes & {Assumption.UNBIASED, Assumption.SYMMETRIC_NOISE}


def _on_server(theorem: Theorem) -> bool:
    """Whether a server applies one gradient per step."""
    delayed = theorem.assumes & {
        Assumption.DELAYS,
        Assumption.ONE_IN_FLIGHT,
        Assumption.BOUNDED_STALENESS,
        Assumption.STALE_VIEWS,
        Assumption.BOUNDED_DELAY,
    }
    return bool(delayed) and "n" not in theorem.symbol_names


def _systems(theorem: Theorem) -> Iterator[tuple[str, str, Substitution]]:
    """Yield the architectures and synchronizations that a theorem covers."""
    assumes = theorem.assumes
    symbols = theorem.symbol_names
    if theorem.setting and isinstance(theorem.setting.algorithm, ElasticAveraging):
        return  # EASGD has no row in this taxonomy
    if Assumption.SERVER_CONTRACTION in assumes:
        return  # nor have compressed replies

    # A theorem about an asynchronous algorithm names its system by its assumptions.
    if Assumption.GRADIENT_WEIGHTS in assumes:
        yield from ((GOSSIP, SSP, {}), (GOSSIP, ASP, {}))
    if assumes & {Assumption.LEAD, Assumption.ONE_IN_FLIGHT, Assumption.GRADIENT_WEIGHTS}:
        yield from ((SERVER, SSP, {}), (SERVER, ASP, {}), (ALLREDUCE, ASP, {}))
    elif assumes & {Assumption.BOUNDED_STALENESS, Assumption.STALE_VIEWS}:
        yield SERVER, SSP, {}
    elif _on_server(theorem):
        yield SERVER, ASP, {}
        yield SERVER, SSP, {tau: (2 * s + 1) * (n - 1)}  # the longest delay under SSP
    elif Assumption.UNIFORM_WORKER in assumes:
        yield GOSSIP, ASP, {}
    else:
        # Any other also covers its special cases: lam = 0 averages exactly, H = 1 communicates in
        # every step, and tau = 0 has no delay.
        has_graph = assumes & {
            Assumption.MIXING,
            Assumption.FINITE_TIME_CONSENSUS,
            Assumption.COLUMN_STOCHASTIC,
            Assumption.SYMMETRIC_MIXING,
            Assumption.RANDOM_MIXING,
        }
        architectures: dict[str, Substitution] = {GOSSIP if has_graph else CENTRAL: {}}
        exact_gossip = Assumption.MIXING in assumes and Assumption.GOSSIP_UPDATE_NORM not in assumes
        if exact_gossip and symbols & {"H", "tau"}:
            architectures[CENTRAL] = {lam: 0}

        every_step = {H: 1} if "H" in symbols else {}
        no_delay = {tau: 0} if "tau" in symbols else {}
        for architecture, case in architectures.items():
            yield architecture, BSP, case | every_step | no_delay
            if every_step:
                yield architecture, LOCAL, case | no_delay
            if no_delay and architecture == CENTRAL:  # stale gossip delays models, not gradients
                yield ALLREDUCE, SSP, case | every_step


def _compressions(theorem: Theorem, architecture: str) -> dict[str, Substitution]:
    """Return the kinds of compression that a theorem covers, each with its special case."""
    # An unbiased message is just a noisier stochastic gradient.
    if Assumption.LEAD in theorem.assumes:
        variances = {UNBIASED: omega, SPARSE: 1 / delta - 1}
        noisier = {x: {sigma2: sigma2 + v * G2, G2: (1 + v) * G2} for x, v in variances.items()}
        return {NONE: {}, **noisier}

    compresses_models = Assumption.GOSSIP_UPDATE_NORM in theorem.assumes
    # An unbiased compressor divided by 1 + omega is a contraction.
    if Assumption.CONTRACTION in theorem.assumes:
        exact = {} if compresses_models else {NONE: {delta: 1}}
        if architecture == GOSSIP and not compresses_models:  # it sends full models
            return exact
        return {SPARSE: {}, BIASED: {}, UNBIASED: {delta: 1 / (1 + omega)}, **exact}

    if Assumption.SHARED_MASK in theorem.assumes:
        return {SPARSE: {}}
    if Assumption.UNBIASED_COMPRESSION in theorem.assumes:
        return {UNBIASED: {}} if compresses_models else {UNBIASED: {}, NONE: {omega: 0}}
    return {BIASED if Assumption.SMOOTH_BY_ENTRY in theorem.assumes else NONE: {}}


def _coverage(theorem: Theorem) -> Iterator[tuple[Combination, Substitution]]:
    """Yield each combination that a theorem covers, with the special case in which it does."""
    momenta: dict[bool, Substitution] = {False: {}}
    if "mom" in theorem.symbol_names:
        momenta = {True: {}, False: {mom: 0}}
    for architecture, synchronization, case in _systems(theorem):
        compressions = _compressions(theorem, architecture)
        for kind, momentum in product(compressions, momenta):
            combination = Combination(architecture, synchronization, kind, momentum)
            yield combination, case | compressions[kind] | momenta[momentum]


@cache
def _rate(theorem: Theorem) -> sp.Expr:
    return theorem.expand(theorem.tuned.value if theorem.tuned else theorem.bound)


def _preference(theorem: Theorem, case: Substitution) -> tuple[int | str, ...]:
    """Rank stochastic, tuned, direct and general results first."""
    untuned = theorem.tuned is None and "gam" in theorem.symbol_names
    # Unbiased compressed gossip without error compensation needs omega below the spectral gap.
    limited = {Assumption.GOSSIP_UPDATE_NORM, Assumption.UNBIASED_COMPRESSION} <= theorem.assumes
    directness = len(case) + 2 * limited
    bounded_gradients = Assumption.SECOND_MOMENT, Assumption.EACH_SECOND_MOMENT
    needs_a_run = Assumption.GRADIENT_WEIGHTS  # for its constants
    restrictions = len(theorem.assumes & {*RESTRICTIONS, *bounded_gradients, needs_a_run})
    exact = Assumption.UNBIASED not in theorem.assumes
    return exact, untuned, directness, restrictions, _rate(theorem).has(sp.log), theorem.name


def counts_gradients(theorem: Theorem) -> bool:
    """Whether the T of its bound counts single gradients. That of an order counts n of them."""
    return theorem.units.counts_gradients


def gossip_convention(theorem: Theorem) -> Substitution:
    """Return the value at which the order of compressed gossip is taken; it meets the condition."""
    if Assumption.GOSSIP_UPDATE_NORM not in theorem.assumes:
        return {}
    if Assumption.CONTRACTION in theorem.assumes:
        return {symbol(choices.CONSENSUS_STEP): (1 - lam) * delta / 16}
    return {omega: (1 - lam) / 8}


def rate_of(theorem: Theorem, case: Substitution) -> RateResult:
    """Return a theorem's rate in a special `case`, outside the table."""
    return _result(Combination("", "", ""), theorem, case, others=())


def _result(
    combination: Combination, theorem: Theorem, case: Substitution, others: Iterable[str]
) -> RateResult:
    """Return a theorem's entry for its special `case`; `others` cover the same combination."""
    remarks = [text for assumption, text in RESTRICTIONS.items() if assumption in theorem.assumes]
    if has_exact_gradients(theorem):
        remarks.append("exact gradients")
    if Assumption.BOUNDED_DELAY in theorem.assumes and not _on_server(theorem) and tau not in case:
        remarks.append("fixed delay")
    if theorem.measure is Measure.WEIGHTED_GAP:
        remarks.append("weighted gap")
    # Without a graph, the weights are equal and the lead bounds the other constants. That is no
    # special case, so it does not lower the theorem's rank.
    has_weights = Assumption.GRADIENT_WEIGHTS in theorem.assumes
    has_equal_weights = has_weights and combination.architecture in (SERVER, ALLREDUCE)
    if has_weights and not case:
        remarks.append("equal weights" if has_equal_weights else "constants from the arrival order")
    has_lead = Assumption.LEAD in theorem.assumes
    if has_lead:
        remarks.append("not tight in s")
    if (has_lead or has_equal_weights) and combination.synchronization == ASP:
        remarks.append("no worker is over s rounds ahead")
    if has_lead and combination.compression == SPARSE:
        remarks.append("random-k without error feedback")
    remarks += [f"{name}={value}".replace(" ", "") for name, value in case.items()]

    # Express every theorem in the same symbols, so that the rates can be compared.
    conventions = {choices.NUM_WORKERS: n, "tauC": n - 1, "tauavg": n - 1, "taumax": tau}
    conventions |= {x.name: value for x, value in gossip_convention(theorem).items()}
    if counts_gradients(theorem):
        conventions["T"] = n * T
    if "Mw" in theorem.symbol_names:  # its statement asks for weights with the mean 1
        conventions["pi1"] = sp.S.One
    if has_equal_weights:
        conventions |= {x.name: value for x, value in WITH_SHARDS.items()}

    def specialized(expression: sp.Expr) -> sp.Expr:
        expression = expression.xreplace(
            {symbol(name): value for name, value in conventions.items()}
        )
        return expression.xreplace({name: sp.sympify(value) for name, value in case.items()})

    # A bound without the step size is reduced to its order. Any other is shown as it is.
    value = specialized(_rate(theorem))
    tuned = not value.has(gam)
    speedup_after = None
    exponential = None
    rate: tuple[sp.Expr, ...] = (value,)
    if tuned:
        limits: list[sp.Expr] = []
        if theorem.measure is Measure.WEIGHTED_GAP:
            decays = theorem.tuned.decays if theorem.tuned else {}
            terms, exponential = _order_with_mu(value, [*map(specialized, decays)])
            limits += sp.Add.make_args(exponential.steps) if exponential else ()
        else:
            terms = order(rescale(value))

        # The conditions of the tuning have the form c log(...) <= c' T.
        conditions = theorem.tuned.assuming if theorem.tuned else ()
        assumed = [condition for condition in conditions if condition.has(sp.log)]
        for condition in assumed:
            limits += order(rescale(T * specialized(condition.lts / condition.gts)))
        speedup_after = transient_time(terms, limits)
        speedup_after = speedup_after and tuple(x.xreplace(DISPLAY_FORMS) for x in speedup_after)
        rate = tuple(x.xreplace(DISPLAY_FORMS) for x in terms)
        if exponential:
            exponential = ExponentialTerm(*(x.xreplace(DISPLAY_FORMS) for x in exponential))

    texts = [text for key, text in DATA_ASSUMPTIONS.items() if key in theorem.assumes]
    group = " and ".join(texts) or "any data"
    return RateResult(
        theorem=theorem.name,
        objective=objective_of(theorem),
        rate=rate,
        tuned=tuned,
        logarithmic=value.has(sp.log),
        speedup_after=speedup_after,
        remarks=(*remarks,),
        other_theorems=(*others,),
        assumptions=group,
        exponential=exponential,
    )


def _order_with_mu(
    value: sp.Expr, decays: list[sp.Expr]
) -> tuple[tuple[sp.Expr, ...], ExponentialTerm | None]:
    """Return the monomials and any exponential term of a tuned value, with L / mu as a variable."""
    value, *decays = (x.xreplace({mu: 1 / CONDITION_NUMBER}) for x in (value, *decays))
    terms = sp.Add.make_args(value)
    decaying = next((term for term in terms if falls_exponentially(term, decays)), None)
    powers = order(rescale(sp.Add(*(term for term in terms if term is not decaying))))
    return powers, None if decaying is None else exponential_term(rescale(decaying))


def _traffic(combination: Combination) -> dict[str, sp.Expr]:
    """Return the bytes of all workers in one round, from `theory.communication.cost`."""
    compressed = combination.compression != NONE
    size = COMPRESSED_BYTES if compressed else FULL_BYTES
    neighbours = cost.pairwise(n) if combination.synchronization == ASP else cost.gossip(DEGREE)
    exchanges = {
        SERVER: (cost.parameter_server(1), (size + FULL_BYTES) / 2),  # replies are not compressed
        ALLREDUCE: ((cost.ALLGATHER if compressed else cost.ALLREDUCE)["ring"], size),
        GOSSIP: (neighbours, size),
    }
    return {
        name: sp.factor(exchange.bytes.xreplace({sp.Min(DEGREE, n - 1): DEGREE, b: message, w: 1}))
        for name, (exchange, message) in exchanges.items()
        if name in combination.architecture
    }


def _combinations() -> Iterator[Combination]:
    for system in SYSTEMS:
        for compression in (NONE, UNBIASED, BIASED, SPARSE):
            if compression != BIASED or system == (CENTRAL, BSP):
                yield Combination(*system, compression)
    for system in product((CENTRAL, GOSSIP), (BSP, LOCAL)):
        yield Combination(*system, NONE, momentum=True)


def rows(theorems: Iterable[Theorem] | None = None) -> list[RateRow]:
    """Return the table for `theorems`, by default the whole catalogue."""
    # Collect the theorems that cover each combination and kind of objective.
    covering: dict[tuple[Combination, str, bool], list[tuple[Theorem, Substitution]]] = {}
    for theorem in catalogue.THEOREMS.values() if theorems is None else theorems:
        if theorem.measure.quantity not in MEASURES_WITHOUT_RATE:
            for combination, case in _coverage(theorem):
                is_further = theorem.is_shown_beside or theorem.measure is Measure.WEIGHTED_GAP
                key = combination, objective_of(theorem), is_further
                covering.setdefault(key, []).append((theorem, case))

    # Show the preferred one, and name the others that need no special case.
    table = []
    for combination in _combinations():
        row = RateRow(combination, _traffic(combination), [], [])
        direct = set()  # the measures of the results that need no special case
        for is_further, objective in product((False, True), OBJECTIVES):
            candidates = covering.get((combination, objective, is_further))
            if not candidates:
                continue
            (best, case), *rest = sorted(candidates, key=lambda pair: _preference(*pair))
            if is_further and case and best.measure.quantity in direct:
                continue
            if not case:
                direct.add(best.measure.quantity)

            cell = row.nonconvex if objective == NONCONVEX else row.convex
            others = (other.name for other, other_case in rest if not other_case)
            result = _result(combination, best, case, others)
            cell.append(replace(result, is_further=is_further))
        table.append(row)
    return table
