"""The sentences that the theorems of all classes of losses share."""

from collections.abc import Iterable, Sequence
from fractions import Fraction
from math import isnan
from typing import Any, NamedTuple

import sympy as sp

from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.descent import GAP
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import HETEROGENEITY, MEAN_NOISE, NOISE, RADIUS
from mpiddl_extras.rules.checker.reading import Compressor, reads_dimension
from mpiddl_extras.rules.prover.search import NOT_FOUND
from mpiddl_extras.rules.prover.theorem import BaseQuestion

ANY_DIMENSION = ("topk", "randk")  # compressors whose error does not grow with the dimension
NO_VERDICT = "that does not mean that the rule diverges"
LARGER_CONSTANTS = "with larger constants"  # the price of the best contraction factor
ANY_WORKERS = "on any number n of workers"
SYMBOLS = ("L", "mu", "lr", "n", "t", "T", "R", "Delta", "sigma", "zeta")  # of some theorem
NOISE_ASSUMPTION = (
    "Given the past, each gradient's noise has mean zero and is independent between the workers. "
    "Each worker's variance is at most its own sigma_i², wherever it takes the gradient, and "
    "sigma² = mean_i sigma_i²."
)
LOCK_STEP = "Workers advance in lock step, and weigh the same whatever their delays."
DELAY_SCOPE = (
    "The theorem of stale_sgd for one worker covers the library's ssp and asp with the "
    "architecture ps:servers=1, one bucket, no local steps, uncompressed plain SGD and identical "
    "data. If the server has K workers, the theorem still has n = 1: a round is one update of the "
    "server, state.x is the server's model, and lr is the variant's step size divided by K. No "
    "gradient may be more updates late than the option delay (ssp:S with S >= 1 needs (K - 1) (2 "
    "S + 1)), and the order of arrival must not depend on the batches. Not covered are such a "
    "server on unequal data, sharded servers, quorums, the library's stale gossip, and time."
)
ARITHMETIC_ASSUMPTION = (
    "The rule computes with real numbers, each factor being a fraction within a relative 1e-14 of "
    "its float. It does the same on arrays as on the tracer's symbols; a short run tests that."
)
Delta, R, sigma, zeta = sp.symbols("Delta R sigma zeta")


class Constant(NamedTuple):
    """The three ways to write a constant of a bound."""

    text: str
    latex: str
    expression: sp.Expr


CONSTANTS = {  # in the order in which they are printed
    GAP: Constant("Delta", r"\Delta", Delta),
    RADIUS: Constant("R²", "R^2", R**2),
    MEAN_NOISE: Constant("sigma² / n", r"\frac{\sigma^2}{n}", sigma**2 / sp.Symbol("n")),
    NOISE: Constant("sigma²", r"\sigma^2", sigma**2),
    HETEROGENEITY: Constant("zeta²", r"\zeta^2", zeta**2),
}


def refusal_text(reason: str) -> str:
    """Return the line that stands in the place of a proof."""
    return reason if reason.startswith(NOT_FOUND) else f"no proof is attempted: {reason}"


def no_step_size_text(question: BaseQuestion[Any, Any]) -> str:
    """Return that a search has failed, and how far down it went."""
    least = min(question.tried_steps)
    return f"{NOT_FOUND} at the step sizes that were tried, down to {least:g}; {NO_VERDICT}"


def no_bound_text(step_size: float, missing: str = NOT_FOUND) -> str:
    """Return why a range of step sizes has no bound at the given one, which may be NaN."""
    if isnan(step_size):
        return "the certificate has a range of step sizes, but no bound"
    return f"{missing} at this step size; {NO_VERDICT}"


def heading_text(subject: str, step_size: float) -> str:
    """Return the heading of a result at one step size, which may be NaN."""
    return f"{subject}:" if isnan(step_size) else f"{subject}, at step size {step_size:.15g}:"


def step_sizes_text(smallest: float, largest: float) -> str:
    """Return which step sizes are proved."""
    if smallest == 0:
        return f"proved for all step sizes up to {largest:.15g}"
    if smallest < largest:
        return f"proved for all step sizes from {smallest:.15g} up to {largest:.15g}"
    return f"proved at the single step size {largest:.15g}, which says nothing about smaller ones"


def workers_text(n: int, prefix: str = "") -> str:
    """Return "on 4 workers", with `prefix` before the number."""
    return f"on {prefix}1 worker" if n == 1 else f"on {prefix}{n} workers"


def with_setting(workers: str, setting: Sequence[str]) -> str:
    """Return `workers`, followed by the rule's options, graphs and compressors."""
    phrases = []
    for phrase in setting:
        name, _, _ = phrase.partition("=")
        if name in SYMBOLS:
            phrase += f" (an option, not the theorem's {name})"
        elif name == "gamma":  # the letter of the step size in LaTeX
            phrase += " (an option, not the step size)"
        phrases.append(phrase)
    return f"{workers}, with {' and '.join(phrases)}" if setting else workers


def fraction_text(value: Fraction) -> str:
    """Return a decimal number if that is exact, and otherwise a ratio such as 2/3."""
    decimal = f"{float(value):.15g}"
    return decimal if Fraction(decimal) == value else str(value)


def interval_text(low: Fraction, high: Fraction) -> str:
    """Return an interval such as [0, 2/3]."""
    return f"[{fraction_text(low)}, {fraction_text(high)}]"


def own_assumptions(question: BaseQuestion[Any, Any], step_sizes: Iterable[float]) -> list[str]:
    """Return the assumptions that only some rules need."""
    dimension = question.rule.dimension
    sentences = []
    for step_size in step_sizes:
        algorithm = read_algorithm(question.rule, question.n, step_size)

        # What the rule communicates with.
        if algorithm.gaps:
            sentences += _mixing_assumptions(algorithm.gaps, question.assumptions.eigenvalues)
        sentences += [_compressor_text(used, dimension) for used in algorithm.compressors]
        if any(call.is_shared for call in algorithm.instructions):
            sentences.append("A vector that is computed from means alone is compressed once.")
        if algorithm.delay_limits:
            sentences += [_delays_text(algorithm.delay_limits), LOCK_STEP]

        # What it draws, and what it asks for.
        if len(algorithm.branches) > 1:
            sentences.append("A coin is common to all workers, and independent of all else.")
        if any(call.sample_size for call in algorithm.instructions):
            sentences.append(
                "A sample is uniform, without replacement, and independent of all else."
            )
        if reads_dimension(question.rule, question.n, step_size):
            sentences.append(f"The model has {dimension} entries, since the rule asks for that.")
    return list(dict.fromkeys(sentences))


def dimension_setting(question: BaseQuestion[Any, Any], step_size: float) -> list[str]:
    """Return the model's size as a phrase of a setting, if the proof depends on it."""
    dimension = question.rule.dimension
    if reads_dimension(question.rule, question.n, step_size):
        return [f"{dimension} parameters"]
    compressors = read_algorithm(question.rule, question.n, step_size).compressors
    if any(compressor.name not in ANY_DIMENSION for compressor in compressors):
        return [f"up to {dimension} parameters"]
    return []


def _mixing_assumptions(
    gaps: tuple[Fraction, Fraction], eigenvalues: tuple[Fraction, Fraction] | None
) -> list[str]:
    """Return the `gaps` that were checked or, if the user gave them, the `eigenvalues`."""
    symmetry = "The mixing matrix W is symmetric, and its rows sum to 1."
    least_gap, largest_gap = gaps
    if eigenvalues is None:
        return [
            f"{symmetry} I - W has one eigenvalue 0, and the others are between "
            f"{float(least_gap):.15g} and {float(largest_gap):.15g}."
        ]

    low, high = eigenvalues
    if low < 1 - largest_gap or high > 1 - least_gap:
        raise NoProofError("the matrix that was checked does not span the eigenvalues")
    return [
        f"{symmetry} It is the same in every round. It has the eigenvalue 1 once, and all others "
        f"are in {interval_text(low, high)}.",
        "A ring's spectral gap shrinks as it grows, so a large ring is outside this interval.",
    ]


def _delays_text(limits: Sequence[int]) -> str:
    return (
        f"A stale read has any delay from 0 to its limit ({', '.join(map(str, limits))}), "
        "separately on each worker and in each round. A delay counts whole rounds, also for a read "
        "inside a loop. Delays may depend on earlier rounds, but not on the batches, coins or "
        "other random numbers of their own round or of later ones. A delay that reaches back "
        "before the first round gives that round's value."
    )


def _compressor_text(compressor: Compressor, dimension: int) -> str:
    name, error, is_unbiased, is_projection = compressor
    sizes = "" if name in ANY_DIMENSION else f" on up to {dimension} entries"
    text = f"Compression has E|C(v) - v|² <= {float(error):.15g} |v|², as {name} does{sizes}."
    if is_unbiased:
        return (
            f"{text} It is unbiased, and each call draws anew. Each worker compresses its own "
            "vectors independently, even if they happen to be equal."
        )
    return f"{text} Its error is orthogonal to C(v)." if is_projection else text
