"""A certificate as JSON. Nothing in it is believed: its numbers are only evidence for the check.

`theory prove --save` writes a list with one entry for each rule. An entry has these keys:

format, rule  `FORMAT`, and the rule's name
options       losses (default: strongly convex), L, mu, workers, graph, compressor, dimension, and
              optionally eigenvalues
theorem       sentences for a reader, which a check ignores

Its inequalities depend on the class of losses:

strongly convex  `steps` for the step sizes, `rate`, `bound`, and optionally the least `floors`
mu is "any"      `decay`, and the printed `bound`
other losses     `largest` for the largest step size, the printed `bound`, `between` for step sizes
                 between these, and `at_step` for --lr

An inequality for one positive mu has step_size, smallest_step, rate, lyapunov and multipliers. Any
other has step_size, levels and sharper, and the last two hold fractions, such as "3/8".
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, fields
from fractions import Fraction
from math import lcm
from typing import Any

from mpiddl_extras.rules.checker.check import Claim
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.levels import DescentClaim, Level
from mpiddl_extras.rules.prover.descent.theorem import DescentCertificate
from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateCertificate
from mpiddl_extras.rules.prover.theorem import Certificate

FORMAT = 2
MAX_CLAIMS = 16  # in a list; the search makes fewer, and each takes time to check
MAX_DIGITS = 400  # of a numerator, and of a claim's common denominator; more only slow the check
FRACTION = re.compile(rf"-?\d{{1,{MAX_DIGITS}}}(/[1-9]\d{{0,{MAX_DIGITS}}})?", re.ASCII)


def to_json(
    certificate: Certificate | DescentCertificate | LastIterateCertificate,
    rule: str,
    options: Mapping[str, object],
    theorem: list[str],
) -> dict[str, Any]:
    """Return a certificate with the name of its rule, and the options that it was made for.

    The sentences of its `theorem` are for a reader of the file. A check derives them again.
    """
    saved = {"format": FORMAT, "rule": rule, "options": dict(options), "theorem": theorem}

    if isinstance(certificate, LastIterateCertificate):
        return saved | {"decay": str(certificate.decay), "bound": _descent_json(certificate.bound)}
    if isinstance(certificate, DescentCertificate):
        return saved | {
            "largest": certificate.largest and _descent_json(certificate.largest),
            "bound": certificate.bound and _descent_json(certificate.bound),
            "between": [_descent_json(claim) for claim in certificate.between],
            "at_step": certificate.at_step and _descent_json(certificate.at_step),
        }
    return saved | {
        "steps": [asdict(claim) for claim in certificate.steps],
        "rate": certificate.rate and asdict(certificate.rate),
        "bound": certificate.bound and asdict(certificate.bound),
        "floors": [asdict(claim) for claim in certificate.floors],
    }


def _descent_json(claim: DescentClaim) -> dict[str, Any]:
    """Its numbers must cancel exactly, so they are fractions, such as "3/8"."""
    levels = [
        {name: list(map(str, numbers)) for name, numbers in level._asdict().items()}
        for level in claim.levels
    ]
    return {
        "step_size": claim.step_size,
        "levels": levels,
        "sharper": list(map(str, claim.sharper)),
    }


def options_of(saved: object) -> dict[str, Any]:
    """Return the options of a saved certificate; RejectedError if it is none."""
    if not isinstance(saved, dict) or saved.get("format") not in (1, FORMAT):
        raise RejectedError(f"it is not a certificate of the format 1 or {FORMAT}")
    options = saved.get("options")
    if not isinstance(options, dict) or not isinstance(saved.get("rule"), str):
        raise RejectedError("it lacks its rule or its options")
    return options


def from_json(saved: Mapping[str, Any]) -> Certificate:
    """Return the evidence for strongly convex losses; RejectedError if it is malformed."""
    steps = _list(saved.get("steps"), _claim)
    if not steps:
        raise RejectedError("it has no claim on step sizes")
    return Certificate(
        steps=steps,
        rate=_optional(saved.get("rate"), _claim),
        bound=_optional(saved.get("bound"), _claim),
        floors=_list(saved.get("floors", []), _claim),
    )


def descent_from_json(saved: Mapping[str, Any]) -> DescentCertificate:
    """Return the evidence for other losses; RejectedError if it is malformed."""
    return DescentCertificate(
        largest=_descent_claim(saved.get("largest")),
        bound=_optional(saved.get("bound"), _descent_claim),
        between=_list(saved.get("between"), _descent_claim),
        at_step=_optional(saved.get("at_step"), _descent_claim),
    )


def last_iterate_from_json(saved: Mapping[str, Any]) -> LastIterateCertificate:
    """Return the evidence for a formula in mu; RejectedError if it is malformed."""
    (decay,) = _fractions([saved.get("decay")])
    return LastIterateCertificate(decay, _descent_claim(saved.get("bound")))


def _optional[T](entry: object, read: Callable[[object], T]) -> T | None:
    return None if entry is None else read(entry)


def _list[T](entries: object, read: Callable[[object], T]) -> list[T]:
    if not isinstance(entries, list) or len(entries) > MAX_CLAIMS:
        raise RejectedError(f"it has something else in the place of a list of up to {MAX_CLAIMS}")
    return [read(entry) for entry in entries]


def _with_keys(entry: object, names: Sequence[str]) -> dict[str, Any]:
    if not isinstance(entry, dict) or set(entry) != set(names):
        raise RejectedError(f"a claim needs exactly {', '.join(names)}")
    return entry


def _claim(entry: object) -> Claim:
    claim = _with_keys(entry, [field.name for field in fields(Claim)])
    step_size, smallest_step, rate = _numbers(
        [claim["step_size"], claim["smallest_step"], claim["rate"]]
    )
    multipliers = _list(claim["multipliers"], _numbers)
    return Claim(step_size, smallest_step, rate, _numbers(claim["lyapunov"]), multipliers)


def _descent_claim(entry: object) -> DescentClaim:
    claim = _with_keys(entry, DescentClaim._fields)
    (step_size,) = _numbers([claim["step_size"]])
    levels = _list(claim["levels"], _level)
    sharper = _fractions(claim["sharper"])
    denominator = 1
    for numbers in sharper, *(numbers for level in levels for numbers in level):
        for number in numbers:
            denominator = lcm(denominator, number.denominator)
            if denominator > 10**MAX_DIGITS:
                raise RejectedError("its fractions have too many digits")
    return DescentClaim(step_size, levels, sharper)


def _level(entry: object) -> Level:
    level = _with_keys(entry, Level._fields)
    return Level(*(_fractions(level[name]) for name in Level._fields))


def _numbers(values: object) -> list[float]:
    if isinstance(values, list) and all(type(value) in (int, float) for value in values):
        return [_float(value) for value in values]
    raise RejectedError("it has something else in the place of numbers")


def _float(value: float) -> float:
    try:
        return float(value)
    except OverflowError:
        raise RejectedError("a number is too large") from None


def _fractions(values: object) -> list[Fraction]:
    if isinstance(values, list):
        if all(isinstance(value, str) and FRACTION.fullmatch(value) for value in values):
            return [Fraction(value) for value in values]
    raise RejectedError("it has something else in the place of fractions")
