"""The value of `theory_of`, and its text."""

from dataclasses import dataclass, field
from functools import cached_property

import sympy as sp

from mpiddl_extras.rules.runs.lookup.matching import on_same_algorithm
from theory.common.plain_text import plain_text
from theory.rates.formats import format_rate, format_terms
from theory.rates.table import (
    RateResult,
    Substitution,
    gossip_convention,
    rate_of,
)
from theory.statement import Assumption
from theory.symbols import T, with_plain_symbols
from theory.theorem import Theorem
from theory.verify.exposition import Lines, in_columns, statement_lines

WIDTH = 100  # of the text, if it is not for a terminal
ORDER_SYMBOLS = {"p": "p = 1 - lam, which may fall with n", "q": "q = 1 + omega"}


@dataclass(frozen=True, repr=False)
class AlgorithmTheory:
    """The rule and the written theorem of a name; `theory_of` describes the attributes."""

    name: str
    notes: tuple[str, ...] = ()
    rule: str | None = None
    why_no_rule: str = ""
    theorem: Theorem | None = None
    why_no_theorem: str = ""
    values: dict[str, float] = field(default_factory=dict)
    case: Substitution = field(default_factory=dict)  # of a more general theorem, such as H = 1
    _remarks: tuple[tuple[str, object], ...] = ()  # labelled lines after the order
    _best_orders: tuple[tuple[str, object], ...] = ()  # of other theorems, before this one

    @cached_property
    def rate(self) -> RateResult | None:
        """The terms of the order, if the theorem has a tuned step size."""
        return rate_of(self.theorem, self.case) if self.theorem and self.theorem.tuned else None

    @property
    def bound(self) -> sp.Expr | None:
        """The theorem's bound, which holds under the `conditions`."""
        return self.theorem and self._in_case(self.theorem.expand(self.theorem.bound))

    @property
    def conditions(self) -> tuple[sp.Rel, ...]:
        """What the bound requires of its symbols, besides `theorem.assumes`."""
        if self.theorem is None:
            return ()
        conditions = map(self._in_case, map(self.theorem.expand, self.theorem.conditions))
        return tuple(condition for condition in conditions if condition is not sp.true)

    @property
    def order(self) -> sp.Expr | None:
        """The bound at the tuned step size, without constants (also in exp) and logarithms."""
        if self.rate is None:
            return None
        terms = [*self.rate.rate]
        if decay := self.rate.exponential:
            terms.append(decay.factor * sp.exp(-T / decay.steps))
        return with_plain_symbols(sp.Add(*terms))

    @property
    def speedup_after(self) -> sp.Expr | None:
        """The order of the steps after which the speed-up is linear, if its symbols stay fixed."""
        terms = self.rate and self.rate.speedup_after
        return with_plain_symbols(sp.Add(*terms)) if terms else None

    def _in_case(self, expression: sp.Basic) -> sp.Basic:
        return with_plain_symbols(expression.xreplace(self.case))

    def text(self, width: int = WIDTH, *, with_statement: bool = True) -> str:
        """Return the notes, the rule, the theorem and its order as paragraphs."""
        paragraphs = [in_columns((("note", note) for note in self.notes), width)]
        if self.rule:
            paragraphs.append(self.rule.rstrip())
        elif self.why_no_rule:
            paragraphs.append(in_columns([("no rule", self.why_no_rule)], width))

        if self._best_orders:
            heading = (
                "best orders",
                "after T steps of each worker, by theorems other than the one below",
            )
            paragraphs.append(in_columns([heading, *self._best_orders], width))

        if self.theorem:
            if with_statement:
                paragraphs.append(in_columns(statement_lines(self.theorem, width), width))
            paragraphs.append(in_columns(self._consequences(self.theorem), width))
        else:
            lines = [("no theorem", self.why_no_theorem)]
            if self.rule:
                lines.append(
                    ("see also", "`theory prove`, which seeks a proof if the rule is linear")
                )
            paragraphs.append(in_columns(lines, width))
        return "\n\n".join(filter(None, paragraphs))

    def __repr__(self) -> str:
        return self.text()

    def _consequences(self, theorem: Theorem) -> Lines:
        if self.values:
            yield "here", ", ".join(f"{name} = {value:.6g}" for name, value in self.values.items())
            yield "", "on a data set, a worker's loss is weighted by its shard's size over the mean"
        for symbol, value in self.case.items():
            if not value.is_number:
                yield "here", f"compression adds noise: read {value} for {symbol}"
        if self.values and Assumption.LEAD in theorem.assumes and "s" not in self.values:
            yield "here", "the algorithm does not limit s: it is the largest lead in a run, up to T"

        if self.rate:
            yield from _order_lines(theorem, self.rate)
        else:
            yield "no order", "the theorem has no tuned step size"
        yield from self._remarks
        if others := on_same_algorithm(theorem):
            yield "see also", f"under other assumptions: {', '.join(others)}"


def _order_lines(theorem: Theorem, rate: RateResult) -> Lines:
    assert theorem.tuned is not None
    yield "order", format_rate(rate, tex=False)

    scope = ["after T steps of each worker, at the tuned step size"]
    scope += [f"only for {x} = {value}" for x, value in gossip_convention(theorem).items()]
    scope += [f"if {plain_text(condition)}" for condition in theorem.tuned.assuming]
    symbols = set(map(str, sp.Add(*rate.rate).free_symbols))
    scope += [meaning for name, meaning in ORDER_SYMBOLS.items() if name in symbols]
    if rate.logarithmic:
        scope.append("O~ hides logarithms")
    if rate.exponential:
        scope.append("mu is in units of L, and Theta hides a constant factor")
    if theorem.units.counts_gradients:
        scope.append("the bound's own T counts the gradients of all workers")
    yield "", "; ".join(scope)

    big_o = "O~" if rate.logarithmic else "O"
    if Assumption.GRADIENT_WEIGHTS in theorem.assumes:
        yield (
            "speed-up",
            "none is proved, because the constants of the arrival order may grow with T",
        )
    elif rate.slowdown:
        factor = format_terms([rate.slowdown], tex=False)
        needed = f"{big_o}({factor}) times the steps of synchronous, uncompressed SGD"
        yield "speed-up", f"however large T is, this bound needs {needed}"
    elif rate.speedup_after:
        steps = format_terms(rate.speedup_after, tex=False)
        yield "speed-up", f"linear after {big_o}({steps}) steps"
    else:
        yield "speed-up", "this bound shows no linear one"
