"""The documentation page that states every theorem: `python -m mpiddl theory page`."""

from collections.abc import Callable, Container, Iterator

import sympy as sp

from theory.catalogue import families
from theory.common.latex import assumption, display, escape_markdown, latex
from theory.statement import INDEPENDENT_NOISE, Assumption
from theory.symbols import MEANING, RANGE, symbol
from theory.theorem import Theorem
from theory.verify.basis import dependencies
from theory.verify.exposition import proof_idea

INTRODUCTION = """\
# Theorems

Every theorem in the catalogue, the idea of its proof, and which parts are sampled or proved.
`python -m mpiddl theory show NAME --steps` prints the proof. [Theory](../maintain/theory.md)
explains how it is verified, and [this guide](applying-theorems.md) how to apply one.
[The table of rates](survey-rates.md) compares their orders.
This page is generated; to update it, run:

```bash
python -m mpiddl theory page > docs/reference/theorems.md
```"""
NOTATION = r"""The objective is $f = \frac{1}{n} \sum_i f_i$, with minimum $f^\star$ at $x^\star$.
Worker $i$ has the model $x_i$ and the stochastic gradient $g_i$. The sequence $v_t$ is the mean
model unless a theorem defines it. $X$ stacks the models, $W$ is the mixing matrix, $J$ averages
exactly and $C$ is the compressor. The perturbation $P$ is the mean squared distance from $v_t$ to
the points at which gradients are taken; push-sum also calls its matrix $P$.
The noise is $g_i - \nabla f_i$. An expectation $\mathbb{E}$ is over all that is random in a run,
including its compressors. A bound without one holds on every run.
The names are those of the algorithms and proof ideas below, and of `--set`."""
PQ_LEMMA = r"""The proofs for local SGD and gossip bound the root mean square distance $u_k$ of the
workers' models from their mean. A step multiplies it by at most $r$, and adds a drift $a$ and noise
of size $b$. If these are nonnegative, $u_0 = 0$ and $u_{k+1}^2 \le (r u_k + a)^2 + b^2$, then

$$
u_k \le p_k + q_k, \qquad p_k = a \sum_{j=0}^{k-1} r^j, \qquad q_k^2 = b^2 \sum_{j=0}^{k-1} r^{2 j}
$$

So drift adds up linearly, and noise in quadrature. The proof is by induction:
$(p_{k+1} + q_{k+1})^2$ exceeds $(r (p_k + q_k) + a)^2 + b^2$ by
$2 p_{k+1} (q_{k+1} - r q_k) \ge 0$."""

# The page states these once, and a theorem names them.
STANDARD_ASSUMPTIONS = {
    "smoothness": {Assumption.SMOOTH},
    "smooth convex losses": {Assumption.EACH_CONVEX},
    "strong convexity": {Assumption.STRONGLY_CONVEX},
    "standard noise": set(INDEPENDENT_NOISE),
    "identical objectives": {Assumption.IDENTICAL_OBJECTIVES},
    "similar data": {Assumption.HETEROGENEITY},
    "bounded gradients": {Assumption.SECOND_MOMENT},
    "bounded delay": {Assumption.BOUNDED_DELAY},
    "mixing matrix": {Assumption.MIXING},
    "contractive compressor": {Assumption.CONTRACTION},
    "unbiased compressor": {Assumption.UNBIASED_COMPRESSION},
}


def _written_out(hypotheses: Container[Assumption]) -> list[str]:
    return [assumption(hypothesis) for hypothesis in Assumption if hypothesis in hypotheses]


def _standard_assumptions() -> str:
    """Return the list that defines the STANDARD_ASSUMPTIONS."""
    return "\n".join(
        f"- **{name.capitalize()}:** {'; '.join(_written_out(parts))}."
        for name, parts in STANDARD_ASSUMPTIONS.items()
    )


def _hypotheses(theorem: Theorem) -> list[str]:
    """Return a link that names a theorem's standard assumptions, and its others in full."""
    names = [name for name, parts in STANDARD_ASSUMPTIONS.items() if parts <= theorem.assumes]
    others = theorem.assumes.difference(*(STANDARD_ASSUMPTIONS[name] for name in names))
    link = [f"[{', '.join(names)}](#standard-assumptions)"] if names else []
    return link + _written_out(others)


def _link(theorem: Theorem) -> str:
    return f"[{theorem.name}](#{theorem.name.lower()})"


def _statement(theorem: Theorem, family: str, first_on_algorithm: Theorem) -> Iterator[str]:
    """Yield a theorem's paragraphs: statement, tuned step size, proof idea, basis and source.

    An algorithm is described once, by the first theorem about it.
    """
    source = theorem.source
    reference = f" ({source.reference})" if source.reference else ""
    algorithm = None
    if first_on_algorithm is not theorem:
        algorithm = f"The algorithm is that of {_link(first_on_algorithm)}."
    yield theorem._markdown_assuming(_hypotheses(theorem), algorithm)
    if tuned := theorem.tuned:
        conditions = " and ".join(f"${latex(condition)}$" for condition in tuned.assuming)
        yield f"If {conditions}, the step size" if conditions else "The step size"
        yield display(rf"\gamma = {latex(_abbreviated(tuned.step, theorem))}")
        yield "makes this at most"
        yield display(latex(_abbreviated(tuned.value, theorem)))

    yield f"**Proof idea.** {escape_markdown(proof_idea(theorem))}"
    parts = dependencies(theorem)
    yield " ".join(
        f"{status}: {', '.join(f'`{name}`' for name, _ in items)}."
        for status, items in (("Sampled", parts.sampled), ("Proved", parts.proved))
    )

    credit = f"{source.authors}, {source.year}, {source.title}{reference}".replace("*", r"\*")
    credit = credit.replace("pq-lemma", "[pq-lemma](#the-pq-lemma)")
    yield f"Source: {credit}. [Proof](../../theory/catalogue/{family}.py)."


def _abbreviated(expression: sp.Expr, theorem: Theorem) -> sp.Expr:
    """Put the theorem's abbreviations back into a formula of its tuning."""
    if isinstance(expression, sp.Min):
        return sp.Min(*(_abbreviated(x, theorem) for x in expression.args), evaluate=False)
    for name, meaning in theorem.where.items():
        if not meaning.has(symbol("gam")):
            expression = expression.xreplace({meaning**2: name**2}).subs(meaning, name)
    return expression


def _symbols(theorems: list[Theorem]) -> str:
    """Return the Markdown table of the symbols that the theorems use."""
    used = {name for theorem in theorems for name in theorem.symbol_names}
    lines = ["| Symbol | Name | Meaning | Range |", "|---|---|---|---|"]
    for name in (name for name in MEANING if name in used):
        meaning = MEANING[name].replace("||", "\u2016").replace("|", r"\|").replace("*", r"\*")
        facts = ", ".join(f"${latex(fact)}$" for fact in RANGE.get(name, ()))
        lines.append(f"| ${latex(symbol(name))}$ | `{name}` | {meaning} | {facts} |")
    return "\n".join(lines)


def page(progress: Callable[[str], None] | None = None) -> str:
    """Return the page as Markdown with LaTeX formulas. `progress` gets a line for each theorem."""
    family_of = {
        theorem: name for name, family in families().items() for theorem in family.THEOREMS
    }
    theorems = sorted(family_of, key=lambda theorem: theorem.name)

    parts = [
        INTRODUCTION,
        ", ".join(map(_link, theorems)),
        *("## Notation", NOTATION, _symbols(theorems)),
        *("## Standard assumptions", _standard_assumptions()),
        *("## The pq-lemma", PQ_LEMMA),
        "## Statements",
    ]

    first_by_algorithm: dict[str, Theorem] = {}
    for number, theorem in enumerate(theorems, 1):
        if progress:
            progress(f"[{number}/{len(theorems)}] {theorem.name}")
        first = first_by_algorithm.setdefault(theorem.statement, theorem)
        parts += _statement(theorem, family_of[theorem], first_on_algorithm=first)
    return "\n\n".join(parts)
