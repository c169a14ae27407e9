"""The result of `mpiddl.prove_rule` as a value, and its forms for the terminal and for Jupyter."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from html import escape
from math import inf, isnan, nan
from typing import Any

import sympy as sp

from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.formulas.stability import search_limit
from mpiddl_extras.rules.formulas.symbols import NoFormulaError, h
from mpiddl_extras.rules.formulas.time_limit import OutOfTime, cpu_time_limit
from mpiddl_extras.rules.prover.wording import LARGER_CONSTANTS, LOCK_STEP, NO_VERDICT, refusal_text
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.tracing import Rule
from mpiddl_extras.rules.worst_case.result import WorstCase, delays_text
lazy from mpiddl_extras.rules.worst_case.delays import unstable_step

STRONGLY_CONVEX = "strongly convex"
CONVEX = "convex"
NONCONVEX = "nonconvex"
PL = "pl"  # the mean loss meets the Polyak-Lojasiewicz condition
LOSSES = (STRONGLY_CONVEX, CONVEX, NONCONVEX, PL)
ANY_MU = "any"  # in the place of a number, for a theorem that is a formula in mu
QUADRATICS_SECONDS = 2  # of CPU time for the limit on quadratics, which is no part of the proof


@dataclass(repr=False)
class RuleProof:
    """The result of `mpiddl.prove_rule`, whose docstring describes the fields.

    `statement` has the heading and what is proved. `common_assumptions` are those of the
    `assumptions` that all rules share. `checked_workers` has the number of workers for which the
    theorem holds, and is empty if it holds for all. `notes` are no part of the theorem.
    """

    rule: str
    workers: int
    L: float
    mu: float | str
    losses: str = STRONGLY_CONVEX
    setting: list[str] = field(default_factory=list)
    reason: str = ""
    step_size: float = nan
    min_step_size: float = nan
    max_step_size: float = nan
    bound: sp.Expr | None = None
    latex: str | None = None
    rate: float = nan
    noise_floor: float = nan
    bias: float = nan
    order: str = ""
    linear_speedup: bool | None = None
    needs_similar_data: bool | None = None
    checked_workers: tuple[int, ...] = ()
    statement: list[str] = field(default_factory=list)
    assumptions: list[str] = field(default_factory=list)
    common_assumptions: tuple[str, ...] = ()
    certificate: dict[str, Any] | None = None
    eigenvalues: tuple[float, float] | None = None
    bound_at_step: sp.Expr | None = None
    _traced: Rule | None = None
    _find_worst_case: Callable[[], WorstCase] = WorstCase
    max_mu_lr: float = nan
    notes: tuple[str, ...] = ()

    @cached_property
    def worst_case(self) -> WorstCase:
        """The worst quadratics that are found at `step_size`. They are sought on first use."""
        return self._find_worst_case()

    def lines(self) -> list[str]:
        """Return the statement, and below it what happens on quadratics."""
        lines = list(self.statement) or [f"{self.rule}: {refusal_text(self.reason)}"]

        # A certificate stores the statement and is compared with it, so this is added only here.
        lines = [
            line.replace(LARGER_CONSTANTS, f"in another bound {LARGER_CONSTANTS}") for line in lines
        ]

        # The statement ends with the proved step sizes. Set the unstable ones beside them.
        if self._limit_on_quadratics:
            relation = "is at most" if self.eigenvalues else "is"  # only one matrix is tried
            lines[-1] += f"; on quadratics the limit {relation} {self._limit_on_quadratics:.3g}"
        if self._unstable_delays:
            step_size, delays = self._unstable_delays
            lines.append(
                f"at {step_size:g} it is unstable on a quadratic, with {delays_text(delays)}"
            )

        # The worst case at the theorem's step size.
        if self.worst_case.diverges:
            lines = [line.replace(f"; {NO_VERDICT}", "") for line in lines]
        if isnan(self.worst_case.noise_floor):  # else they stand in its table
            lines += self.floor_lines()
        if self.eigenvalues and self.worst_case.quadratics:
            lines.append(
                f"an example on {self.workers} workers; any gossip uses one matrix of the interval:"
            )
        proved = {"rate": self.rate, "noise_floor": self.noise_floor, "bias": self.bias}
        return lines + self.worst_case.lines(proved)

    def floor_lines(self) -> list[str]:
        """Return the least proved floors, if there are any."""
        if isnan(self.noise_floor):
            return []
        floor = f"{self.noise_floor:g} sigma²"
        if self.eigenvalues:
            floor += f" for {self.workers} workers"
        return [f"least proved noise floor: {floor}; bias: {self.bias:g} zeta²"]

    @cached_property
    def _limit_on_quadratics(self) -> float | None:
        if self._traced is None:
            return None
        with suppress(OutOfTime), cpu_time_limit(QUADRATICS_SECONDS):
            return limit_on_quadratics(self._traced, self.workers, self.L)
        return None

    @cached_property
    def _unstable_delays(self) -> tuple[float, tuple[int, ...]] | None:
        if self._traced is None or LOCK_STEP not in self.assumptions:
            return None
        return unstable_step(self._traced, self.workers, self.max_step_size, self.L)

    def __getstate__(self) -> dict[str, Any]:
        """Return all results, without the rule's function, which pickle may be unable to store."""
        return vars(self) | {
            "worst_case": self.worst_case,
            "_limit_on_quadratics": self._limit_on_quadratics,
            "_unstable_delays": self._unstable_delays,
            "_traced": None,
            "_find_worst_case": WorstCase,
        }

    def __repr__(self) -> str:
        lines = self.lines()
        if self.assumptions:
            lines += ["Assumptions:", *(f"- {sentence}" for sentence in self.assumptions)]
        lines += [f"Note: {note}" for note in self.notes]
        return "\n  ".join(lines)

    def _repr_html_(self) -> str:
        heading, *results = map(escape, self.lines())
        html = f"<p><b>{heading}</b></p>"
        if results:
            html += "<pre>" + "\n".join(results) + "</pre>"
        if self.assumptions:
            items = "".join(f"<li>{escape(sentence)}</li>" for sentence in self.assumptions)
            html += f"<small>Assumptions:<ul>{items}</ul></small>"
        html += "".join(f"<p><small>Note: {escape(note)}</small></p>" for note in self.notes)
        return f'<div class="proof">{html}</div>'

    def _repr_latex_(self) -> str | None:
        return self.latex and f"${self.latex}$"


def limit_on_quadratics(rule: Rule, workers: int, curvature: float) -> float | None:
    """Return the first unstable step size if all workers have that curvature; None if unknown."""
    try:
        model = Model(rule, workers, None, curvature)
        common = model.point | {h: sp.Rational(str(curvature))}
        points = [common | mode for mode in model.spectrum.modes]
        limit = min(search_limit(model.round(point), point) for point in points)
    except NoFormulaError, NotTraceable:
        return None
    return limit if limit < inf else None
