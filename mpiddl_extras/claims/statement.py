"""A claim: an order for the error of an algorithm, with its hypotheses and its range."""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims.complexity import EXAMPLE, rate_of_complexity
from mpiddl_extras.claims.conditions import RELATIONS, is_condition, read_condition, typed_names
from mpiddl_extras.claims.definitions import DEFINES, STEP_SYNONYMS, read_definitions
from mpiddl_extras.claims.formulas import MAX_LENGTH, Names, read_formula
from mpiddl_extras.claims.monomials import (
    COMPLEMENTS,
    DISTANCE,
    LOGARITHM,
    MAX_TERMS,
    PRECISION,
    SIZES,
    factor_and_speed,
    is_bounded_by,
    is_unbounded,
    monomials_of,
    p,
    pinned,
    q,
    symbols_of,
    with_units,
    without,
)
from mpiddl_extras.claims.names import NamedMethod, method_named
from mpiddl_extras.claims.subjects import STEP_THEN_GOSSIP, Subject, subject_at_one
from theory.rates.cells import order_in_class
from theory.rates.orders import GRADIENT_SCALES, G, exponent, sigma, zeta
from theory.rates.table import CONVEX, NONCONVEX, STRONGLY_CONVEX
from theory.symbols import Cw, Delta, Dw, H, L, Mw, Rw, T, gam, mu, n, pi1, pimax, s

DATA = {
    "any": "any data",
    "similar": "similar data (at every model, gradients differ by at most zeta)",
    "iid": "IID data (f_i = f)",
    "bounded": "bounded gradients (E||g_i||^2 <= G^2, so sigma, zeta <= G)",
}
# The hypotheses that the hard function does not meet.
NARROWER = {
    CONVEX: "convex f_i",
    STRONGLY_CONVEX: "mu-strongly convex f_i",
    "quadratic": "quadratic losses",
    "hessian": "a hypothesis on the Hessians",
    "other": "a further hypothesis",
}
LEADS = {s, Dw, Mw}  # how far a worker is ahead: in steps, and in the weight of its gradients
_NONCONVEX = ("nonconvex", "non-convex")
_DEFAULTS = (*_NONCONVEX, "smooth")  # these may be given, and are assumed anyway
_MAX_COMPLEMENTS = 3  # each doubles the cases
_LARGE_POWER = 240  # a large value is at least this power of the other symbols and their inverses
_ROUNDING = 1e-9


@dataclass(frozen=True)
class Claim:
    """The error of `method` is O(formula), wherever all `conditions` are at most 1."""

    method: NamedMethod
    formula: sp.Expr
    hypotheses: frozenset[str]  # keys of DATA and NARROWER
    conditions: tuple[sp.Expr, ...]
    fixed: frozenset[sp.Symbol]  # on which the constant in O() may depend
    readings: tuple[str, ...]  # of the conditions, in our symbols
    definitions: Names  # of the paper's symbols
    possible_settings: Names  # for a definition that could be a setting, the ratio that it makes 1
    unclear: tuple[str, ...]  # the parts that are neither a condition nor a renaming, and why
    has_range: bool  # whether a condition says for which T it is; tables leave out "for large T"
    count: sp.Expr | None  # what is counted, if it was typed as a number of steps
    least_counts: tuple[sp.Expr, ...]  # the conditions that are terms of that number
    says_what_T_counts: bool  # whether the paper's count is related to ours
    formula_with_gap: sp.Expr | None  # if Delta was typed; `formula` has its least value, mu D^2
    remarks: tuple[str, ...]  # on readings that the user may not expect

    @property
    def subject(self) -> Subject:
        """The row of the table."""
        return self.method.subject

    @cached_property
    def all_terms(self) -> list[sp.Expr]:
        """The terms of the order. A logarithm counts as a constant."""
        terms = [without(term, [LOGARITHM]) for term in monomials_of(self.formula)]
        return [x for x in terms if "iid" not in self.hypotheses or exponent(x, zeta) <= 0]

    @property
    def terms(self) -> list[sp.Expr]:
        """The monomials of the order."""
        return [x for x in self.all_terms if not x.has(sp.exp)]

    @property
    def exponential_terms(self) -> list[tuple[sp.Expr, sp.Expr]]:
        """The monomials a and b of each term a exp(-b)."""
        return [factor_and_speed(x) for x in self.all_terms if x.has(sp.exp)]

    @cached_property
    def named(self) -> set[sp.Symbol]:
        """The symbols in the formula and the conditions, T, and a step size that is fixed."""
        return symbols_of([T, self.formula, *self.conditions, *self.fixed & {gam}]) - {LOGARITHM}

    @cached_property
    def bounded(self) -> list[sp.Expr]:
        """The monomials that are O(1), by the conditions or by the meaning of their symbols."""
        parameters = self.subject.parameters
        found = [term for condition in self.conditions for term in monomials_of(condition)]
        found += [1 / size for x, size in SIZES.items() if x in parameters]
        found += pinned(self.fixed)
        found += pinned(parameters & {pi1}) if self.is_convex else []  # as their theorems scale gam
        found += [sigma / G, zeta / G] if "bounded" in self.hypotheses else []
        found += [mu / L] if self.losses == STRONGLY_CONVEX else []
        return [*found, H / T] if H in parameters else found

    @property
    def complemented(self) -> list[sp.Symbol]:
        """The parameters that occur in a difference such as H - 1."""
        symbols = symbols_of([*self.all_terms, *self.bounded])
        return [x for x, complement in COMPLEMENTS.items() if complement in symbols]

    @property
    def losses(self) -> str:
        """The narrowest class of losses that it assumes."""
        return _losses(self.hypotheses)

    @property
    def is_convex(self) -> bool:
        """Whether the error is f - f* on convex losses, and not the squared gradient."""
        return self.losses != NONCONVEX

    @property
    def has_units(self) -> bool:
        """Whether every term has the unit of the error, so that O() hides none of the scales."""
        error = with_units(sp.S.One, convex=self.is_convex)
        terms = [*self.terms, *(error * x for x in self.least_counts)]
        for factor, speed in self.exponential_terms:
            terms += [factor, error * speed]
        return all(with_units(term, convex=self.is_convex) == term for term in terms)

    @property
    def has_heterogeneity(self) -> bool:
        """Whether zeta is a constant of the problem. On any data, it is taken at the optimum."""
        if self.hypotheses & {"iid", "similar", "bounded"}:
            return "iid" not in self.hypotheses
        rates = [x for x in self.subject.rates(self.losses) if x.assumptions == DATA["any"]]
        return any(zeta in symbols_of(x.rate) for x in rates)

    @property
    def uncontrolled(self) -> set[sp.Symbol]:
        """The parameters that it names, and that no run or instance here can be given."""
        return (self.named & self.subject.parameters) - symbols_of([T, n, self.subject.lag])

    @cached_property
    def leaves_period_free(self) -> bool:
        """Whether it counts rounds, and nothing sets the period. Papers then mean the best one."""
        in_rounds = [x.subs(T, T * H) for x in (*self.all_terms, *self.least_counts)]
        if not self.formula.has(H) or H in symbols_of(in_rounds) or gam in self.named:
            return False
        is_set = any(x.has(H) and _sets(x, self.conditions) for x in self.conditions)
        return not is_set and is_unbounded(H, self.bounded)

    def can_avoid(self, term: sp.Expr) -> bool:
        """Return whether a term of the error falls with a period that the claim leaves free."""
        return self.leaves_period_free and exponent(term, H) + exponent(term, T) < 0

    @cached_property
    def unlimited(self) -> set[sp.Symbol]:
        """The measures of the workers' lead that can grow with T, where the data may differ."""
        leads = self.subject.parameters & LEADS
        if "iid" in self.hypotheses:
            return set()

        others = (self.subject.parameters | self.named) - leads - {T, gam, Cw}
        bounded = [*self.bounded, *pinned(others)]
        limited = {x for x in leads if is_bounded_by(x, [sp.S.One], bounded)}
        limited |= {x for x in leads for term in self.terms if exponent(term, x) > 0}
        if self.method.limits_lead:
            limited |= {s, Dw}  # Dw only as measured, so an answer that rests on it names it

        # If every gradient has the weight 1, all measures count steps, and each bounds the others.
        if limited and pimax not in self.subject.parameters:
            return set()
        if Mw in limited:  # Dw <= 2 Mw
            limited.add(Dw)
        return leads - limited

    @property
    def limits_step(self) -> bool:
        """Whether a condition says for which step sizes it is claimed."""
        return any(x.has(gam) for x in self.conditions)

    @property
    def independent_of_T(self) -> set[sp.Symbol]:
        """The symbols that stay fixed in a statement about large T."""
        constants = {*GRADIENT_SCALES, L, mu, Delta, DISTANCE}
        others = (self.subject.parameters | self.named | constants) - {T, gam} - self.unlimited

        # What is set by T grows with it. In H = sqrt(T / n), that is H and not n.
        for ratio in self.conditions:
            if ratio.has(T) and not ratio.has(gam) and _sets(ratio, self.conditions):
                chosen = (ratio.free_symbols & self.subject.parameters) - {T, n}
                if chosen and self.subject.is_asynchronous:  # the lead, delay and graph are related
                    chosen = self.subject.parameters - {n}
                others -= chosen or ratio.free_symbols
        return others

    def where_large(self, value: sp.Expr) -> list[sp.Expr]:
        """Return the monomials that are bounded if `value`, T or 1 / gam, is far above the rest."""
        others = sp.ordered(self.independent_of_T)
        return [x**k / value for x in others for k in (_LARGE_POWER, -_LARGE_POWER)]

    def substituted(self, symbol: sp.Expr, value: sp.Expr) -> Claim | None:
        """Return the claim with a value in its formula, if that remains an order."""
        with_gap = self.formula_with_gap
        changed = replace(
            self,
            formula=self.formula.subs(symbol, value),
            formula_with_gap=None if with_gap is None else with_gap.subs(symbol, value),
        )
        try:
            return changed if changed.all_terms else None
        except ConfigurationError:  # T - 1 has become a difference that is not supported
            return None

    def at_one(self, parameter: sp.Expr) -> Claim | None:
        """Return the claim about the row that lacks a parameter, if the conditions let it be 1."""
        subject = subject_at_one(self.subject, parameter)
        if subject is None or not (changed := self.substituted(parameter, sp.S.One)):
            return None
        conditions = [x.subs(parameter, 1) for x in self.conditions]
        if not all(holds_at(x, {}) for x in conditions if x.is_number):
            return None

        least_counts = [x.subs(parameter, 1) for x in self.least_counts]
        return replace(
            changed,
            method=self.method._replace(subject=subject),
            conditions=tuple(x for x in conditions if not x.is_number and not x.has(sp.zoo)),
            fixed=self.fixed - {parameter},
            least_counts=tuple(x for x in least_counts if not x.is_number),
        )


def holds_at(condition: sp.Expr, values: Mapping[sp.Symbol, float]) -> bool:
    """Return whether a condition holds, with its constants. A symbol without a value is 1."""
    ratio = sp.S(condition.xreplace({x: sp.S(values.get(x, 1)) for x in condition.free_symbols}))
    return bool(ratio.is_real and ratio <= 1 + _ROUNDING)


def read_claim(name: str, formula: str, given: str) -> Claim:
    """Return the claim that a user typed, or raise ConfigurationError."""
    for label, text in (("method", name), ("claim", formula), ("given", given)):
        if not isinstance(text, str) or len(text) > MAX_LENGTH:
            raise ConfigurationError(f"{label} must be a text of at most {MAX_LENGTH} characters")

    formula, given = (re.sub("</?sub>", "", x) for x in (formula, given))  # as the table has them
    parts = [part for part in _split_at_commas(given) if part]
    hypotheses = {*map(_keyword, parts)} & {*DATA, *NARROWER}
    typed_definitions = [part for part in parts if DEFINES in part]
    keywords = {*hypotheses, *_DEFAULTS}
    typed_conditions = [x for x in parts if _keyword(x) not in keywords and DEFINES not in x]

    losses = _losses(hypotheses)
    has_data_hypothesis = bool(hypotheses & {*DATA})
    method, hypotheses = _method_and_hypotheses(name, hypotheses)
    _require_conditions(typed_conditions)

    # The paper's symbols replace ours, also in a square such as sigma2, and in a synonym.
    ours = _names(method, losses)
    settable = _settable(ours, hypotheses)
    definitions = read_definitions(typed_definitions, ours, settable, formula, typed_conditions)
    renamings = definitions.renamings
    squares = {f"{x}2": value**2 for x, value in renamings.items() if f"{x}2" in ours}
    synonyms = dict.fromkeys(STEP_SYNONYMS, renamings.get("gam", gam))
    names = {**ours, **squares, **synonyms, **renamings}

    typed_conditions += definitions.settings
    conditions = [read_condition(text, names) for text in typed_conditions]
    ratios = [ratio for condition in conditions for ratio in condition.ratios]
    count, order, least_counts = _read_order(formula, names)
    names_gradient_bound = G in symbols_of([order, *ratios, *least_counts])
    if names_gradient_bound and not has_data_hypothesis and "bounded" not in hypotheses:
        return read_claim(name, formula, f"{given}, bounded")

    has_gap = losses == STRONGLY_CONVEX and _has_initial_gap(order, [*ratios, *least_counts])

    unclear = [*definitions.unclear, *(x.why_unclear for x in conditions if x.why_unclear)]
    if losses != NONCONVEX:
        unclear += [f"{x!r} conflicts with {losses!r}" for x in parts if _keyword(x) in _NONCONVEX]

    in_formula = typed_names([formula], names)
    in_conditions = typed_names(typed_conditions, names)
    remarks = [*_remarks(in_formula, in_conditions, names, hypotheses)]
    for text in definitions.settings:
        if text.partition(" =")[0] in in_formula:  # the paper's letter may mean something else
            remarks.append(f"':=' was read as the condition {text!r} on our symbol")

    defines_count = T in symbols_of(renamings.values())
    claim = Claim(
        method=method,
        formula=order.subs(Delta, mu * DISTANCE**2) if has_gap else order,
        hypotheses=frozenset(hypotheses),
        conditions=(*ratios, *least_counts),
        fixed=frozenset(x for condition in conditions for x in condition.fixed),
        readings=tuple(condition.reading for condition in conditions),
        definitions=renamings,
        possible_settings={x: ours[x] / renamings[x] for x in definitions.possible_settings},
        unclear=tuple(unclear),
        has_range=any(x.has(T) and not x.has(gam) and not _sets(x, ratios) for x in ratios),
        count=count,
        least_counts=tuple(least_counts),
        says_what_T_counts=defines_count or count not in (None, T) or "T" not in in_formula,
        formula_with_gap=order if has_gap else None,
        remarks=tuple(remarks),
    )

    # Orders cannot tell H = 1 from H = 2, but local SGD with H = 1 is synchronous SGD.
    for ratio in (ratio for x in conditions if x.is_exact for ratio in x.ratios):
        claim = claim.at_one(ratio) or claim

    # A rate in T alone says nothing about the rest. But in 1/sqrt(H R), the user has named H.
    constants = {*GRADIENT_SCALES, L, mu, Delta, DISTANCE} - symbols_of([order, *least_counts])
    if claim.named - constants == {T}:
        typed = symbols_of([T, *(names[name] for name in in_formula)])
        omitted = claim.subject.parameters - typed - claim.unlimited
        claim = replace(claim, fixed=claim.fixed | omitted)
    _require_supported(claim)
    return claim


def _sets(ratio: sp.Expr, conditions: Collection[sp.Expr]) -> bool:
    """Return whether a condition is half of an equality, such as H = sqrt(T), and so no range."""
    return 1 / ratio in conditions


def _method_and_hypotheses(name: str, typed: set[str]) -> tuple[NamedMethod, set[str]]:
    """Return the method, and add what the table assumes of its data unless the user has said it."""
    hypotheses = {*typed}
    losses = _losses(hypotheses)
    method = method_named(name)
    if method.is_row and method.subject.mixes_first:
        if losses != NONCONVEX or "bounded" in hypotheses:
            method = method._replace(subject=STEP_THEN_GOSSIP)  # as in the table of convex orders

    subject = method.subject
    if not hypotheses & {*DATA}:
        in_table = None if losses == NONCONVEX else order_in_class(subject.name, losses)
        hypotheses.add(_keyword((in_table or subject.rate).assumptions))
    if _keyword(subject.rate.assumptions) == "iid":
        if hypotheses & {"any", "similar"}:
            raise ConfigurationError(f"{subject.name!r} assumes iid; for other data, name 'ASP'")
        hypotheses.add("iid")
    return method, hypotheses


def _settable(ours: Names, hypotheses: set[str]) -> set[str]:
    """Return the names that stand for a quantity of the problem under these hypotheses."""
    absent = {PRECISION}
    absent |= set() if "bounded" in hypotheses else {G}
    absent |= {zeta} if "iid" in hypotheses else set()
    absent |= set() if _losses(hypotheses) == NONCONVEX else {Delta}
    return {name for name, value in ours.items() if value.free_symbols - absent}


def _read_order(formula: str, names: Names) -> tuple[sp.Expr | None, sp.Expr, list[sp.Expr]]:
    """Return what a formula counts, if anything, and its rate with the conditions that it has."""
    sides = re.split(f"{RELATIONS['>=']}|{RELATIONS['==']}", formula, maxsplit=1)
    *counts, order = (read_formula(side, names) for side in sides)
    if counts:
        return counts[0], *rate_of_complexity(counts[0], order)
    if order.has(PRECISION):
        raise ConfigurationError(
            f"a number of steps says what it counts, as in {EXAMPLE}. If eps is not the error, "
            "define it, as in 'eps := sqrt(omega)'"
        )
    return None, order, []


def _has_initial_gap(order: sp.Expr, conditions: list[sp.Expr]) -> bool:
    """Return whether a strongly convex order has Delta, with which it must grow."""
    divides = any(exponent(term, Delta) < 0 for term in monomials_of(order))
    if divides or Delta in symbols_of([*conditions, *order.atoms(sp.exp)]):
        raise ConfigurationError("on strongly convex losses, Delta can only be a term's factor")
    return bool(order.has(Delta))


def _remarks(
    in_formula: set[str], in_conditions: set[str], names: Names, hypotheses: set[str]
) -> Iterator[str]:
    """Point out where two letters, or a paper's letter and ours, were taken for the same."""
    typed = in_formula | (in_conditions - {"gam"})  # a condition may always use gam
    if "eta" in typed and any(names[x] == names["eta"] for x in typed & {"gam", "gamma"}):
        yield "eta and gamma were read as one step size"

    # Papers mark with a star what they bound only at the optimum.
    everywhere = {*GRADIENT_SCALES} - (set() if hypotheses & {"similar", "bounded"} else {zeta})
    for name in sorted(typed):
        if name.endswith("_star") and names[name].free_symbols & everywhere:
            yield f"{name} was read as a bound at every model, not only at the optimum"


def _split_at_commas(text: str) -> list[str]:
    """Split at the commas outside of brackets."""
    parts = [""]
    depth = 0
    for character in text:
        depth += (character in "([{") - (character in ")]}")
        if character == "," and not depth:
            parts.append("")
        else:
            parts[-1] += character
    return [" ".join(part.split()) for part in parts]


def _keyword(hypothesis: str) -> str:
    """Shorten a hypothesis as the table prints it, such as "IID data", to its key."""
    text = re.sub(r"^(mu-|μ-)?strongly.convex$", STRONGLY_CONVEX, hypothesis.lower())
    return re.sub(r"(?<=bounded) gradients$|(?<!bounded) data$", "", text)


def _losses(hypotheses: Collection[str]) -> str:
    return next((x for x in (STRONGLY_CONVEX, CONVEX) if x in hypotheses), NONCONVEX)


def _names(method: NamedMethod, losses: str) -> Names:
    """Return the symbols of a method. Papers reuse letters, so those of others are refused."""
    parameters = method.subject.parameters
    convex = losses != NONCONVEX
    names = {x.name: x for x in (*sp.ordered(parameters), gam, L, *GRADIENT_SCALES)}
    names |= {f"{scale}2": scale**2 for scale in GRADIENT_SCALES}
    if convex:
        names |= {"D": DISTANCE, "R2": DISTANCE**2, "distance_0": DISTANCE}
    if losses != CONVEX:
        names |= {"Delta": Delta, "gap_0": Delta}
    names |= dict.fromkeys(STEP_SYNONYMS, gam) | {"eps": 1 / PRECISION}
    if losses == STRONGLY_CONVEX:
        names |= {"mu": mu, "kappa": L / mu}
    if method.averages_exactly:
        names |= {"p": sp.S.One, "lam": sp.S.Zero}
    if p in parameters:
        names["lam"] = 1 - p
    if q in parameters:
        names["omega"] = q - 1
    if H in parameters and not convex:  # where R is as often the distance
        names["R"] = T / H
    if Rw in parameters:
        names |= {"R": Rw, "D": Dw}
    return names


def _require_conditions(texts: list[str]) -> None:
    for text in texts:
        if not is_condition(text):
            raise ConfigurationError(
                f"unknown hypothesis {text!r}; give any of {', '.join([*DATA, *NARROWER])}, "
                "conditions such as 'T >= n^3' or 'fixed n', and definitions such as 'K := H', "
                "separated by commas"
            )


def _require_supported(claim: Claim) -> None:
    if G in claim.named and "bounded" not in claim.hypotheses:
        raise ConfigurationError("G bounds the gradients, so give the hypothesis 'bounded'")
    if claim.formula.has(sp.exp) and claim.losses != STRONGLY_CONVEX:
        raise ConfigurationError("an exponential term needs the hypothesis 'strongly convex'")
    if any(condition.has(sp.exp) for condition in claim.conditions):
        raise ConfigurationError("an exponential term in a condition is not supported")
    if not claim.all_terms:
        raise ConfigurationError("on IID data zeta is 0, and so is this order")
    if (
        len(claim.all_terms + claim.bounded) > MAX_TERMS
        or len(claim.complemented) > _MAX_COMPLEMENTS
    ):
        raise ConfigurationError("the claim has too many terms or differences; simplify it")

    if any(exponent(term, x) < 0 for term in claim.all_terms for x in COMPLEMENTS.values()):
        raise ConfigurationError(
            "a division by a difference that can be 0 is not supported; "
            "note that p and delta are small where the problem is hard"
        )
    prescribes_step = any(x.has(gam) and _sets(x, claim.conditions) for x in claim.conditions)
    if claim.limits_step and not (prescribes_step or claim.formula.has(gam)):
        raise ConfigurationError(
            "the order has no gam, so it cannot hold for a range of step sizes; leave out that "
            "condition for the best step size, or prescribe one, as in 'gam = sqrt(n/T)'"
        )
    if claim.is_convex and Delta in claim.fixed:
        raise ConfigurationError("on strongly convex losses, fix D and not Delta")
    if PRECISION in symbols_of([*claim.conditions, *claim.fixed]):
        raise ConfigurationError("a condition on eps is not supported; state it for T")
    if LOGARITHM in symbols_of(claim.conditions):
        raise ConfigurationError("a logarithm in a condition is not supported; use a power")
    if is_bounded_by(T, [sp.S.One], claim.bounded):
        raise ConfigurationError("the conditions keep T bounded, and then any order holds")
