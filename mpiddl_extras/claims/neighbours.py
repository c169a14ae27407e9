"""Claims near the one that was typed: its other readings, and those that say less."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import product
from typing import NamedTuple

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims import implying
from mpiddl_extras.claims.formulas import order_text, plain_text
from mpiddl_extras.claims.statement import Claim
from theory.symbols import H, T, gam

_NARROWER_DATA = ("similar", "bounded", "iid")
_PERIODS = [T ** sp.Rational(k, 12) for k in (3, 4, 6, 8, 9, 11)]


class Reading(NamedTuple):
    """Another claim that the same words could mean."""

    claim: Claim
    supposition: str
    remedy: str


def other_readings(claim: Claim) -> Iterator[Reading]:
    """Yield what else the user may have meant. A contradiction must not rest on the choice."""
    # Many papers count rounds with T. A claim with a condition on T is taken as it stands.
    on_T = {x for x in claim.conditions if x.has(T) and not x.has(gam)} - {*claim.least_counts}
    if H in claim.named and not (on_T or claim.says_what_T_counts):
        if in_rounds := with_count(claim, T / H):
            remedy = "for rounds, give 'T := T/H'; for steps, a range such as 'T >= 1'"
            yield Reading(in_rounds, "T counted rounds", remedy)

    if claim.leaves_period_free and (in_every_step := claim.at_one(H)):
        remedy = f"it follows for {in_every_step.subject.name!r}, where a round is one step"
        yield Reading(in_every_step, "the period, which it leaves free, were 1", remedy)

    for name, ratio in claim.possible_settings.items():
        value = plain_text(claim.definitions[name])
        with suppress(ConfigurationError):  # it would be no condition that is supported
            with_setting = replace(claim, conditions=(*claim.conditions, ratio, 1 / ratio))
            if with_setting.bounded:
                remedy = f"it was read as a renaming; for that setting, give '{name} = {value}'"
                yield Reading(with_setting, f"'{name} := {value}' set our {name}", remedy)


def with_count(claim: Claim, count: sp.Expr) -> Claim | None:
    """Return the claim if its formula's T stood for `count`."""
    return claim.substituted(T, count)


def weaker_claims(claim: Claim) -> Iterator[tuple[Claim, str]]:
    """Yield claims that say less, the nearest first, each with what was changed.

    They have the same formula with a period or under more assumptions, and then more terms.
    """
    for period in _PERIODS if claim.leaves_period_free else ():
        conditions = (*claim.conditions, H / period, period / H)
        chosen = replace(claim, conditions=conditions, has_range=True)
        yield chosen, f"given 'H = {plain_text(period)}'"

    # Each has the claim's hypotheses, and perhaps one more.
    with_data = {"": claim}
    for data in _NARROWER_DATA:
        narrower = replace(claim, hypotheses=claim.hypotheses | {data})
        if data not in claim.hypotheses and narrower.all_terms:  # on IID data, zeta is 0
            kept = [x for x in ("bounded", "iid") if x in claim.hypotheses]
            with_data[f"given '{', '.join([*kept, data])}'"] = narrower
    yield from ((narrower, given) for given, narrower in with_data.items() if given)

    ranges = (True, False) if claim.has_range else (False,)
    for has_range, (given, narrower) in product(ranges, with_data.items()):
        weaker = replace(narrower, has_range=has_range)
        changes = ["for large T" * (has_range != claim.has_range), given]
        if has_range != claim.has_range:
            yield weaker, ", ".join(filter(None, changes))
        if symbols := implying.symbols_to_fix(weaker):
            fixed = ", ".join(f"fixed {x}" for x in symbols)
            changes.append(f"if O hides {', '.join(map(str, symbols))} (give '{fixed}')")
            yield replace(weaker, fixed=weaker.fixed | {*symbols}), ", ".join(filter(None, changes))

    for given, narrower in with_data.items():
        nearest = implying.nearest_theorem(narrower)
        if nearest and nearest.excess_terms:
            longer = replace(narrower, formula=sp.Add(narrower.formula, *nearest.excess_terms))
            added = f"with {order_text(nearest.excess_terms)} added"
            yield longer, ", ".join(filter(None, [added, given]))
