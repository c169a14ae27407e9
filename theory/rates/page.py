"""The documentation page that states every theorem: `python -m mpiddl theory page`."""

import re
import textwrap
from collections.abc import Callable, Container, Iterator
from inspect import getfile
from pathlib import Path

import sympy as sp

from theory import catalogue
from theory.common.latex import assumption, display, escape_markdown, latex
from theory.rates.repeats import name_repeated_parts
from theory.statement import INDEPENDENT_NOISE, Assumption, Measure, Source
from theory.symbols import MEANING, RANGE, symbol
from theory.theorem import Theorem
from theory.verify.basis import dependencies
from theory.verify.exposition import proof_idea

INTRODUCTION = """\
# Theorems

Every theorem in the catalogue, the idea of its proof, and which parts are sampled or proved.
`python -m mpiddl theory show NAME --steps` prints the proof. [Theory](theory.md)
explains how it is verified and how to evaluate its bound.
[The table of rates](rates.md) compares their orders.
This page is generated; to update it, run:

```bash
python -m mpiddl theory page > docs/theorems.md
```"""
NOTATION = r"""The objective is $f = \frac{1}{n} \sum_i f_i$, with minimum $f^\star$ at $x^\star$.
Worker $i$ has the model $x_i$ and the stochastic gradient $g_i$. The sequence $v_t$ is the mean
model unless a theorem defines it. $X$ stacks the models, $W$ is the mixing matrix, $J$ averages
exactly and $C$ is the compressor. The perturbation $P$ is the mean squared distance from $v_t$ to
the points at which gradients are taken; push-sum also calls its matrix $P$.
The noise is $g_i - \nabla f_i$. An expectation $\mathbb{E}$ is over all that is random in a run,
including its compressors. A bound without one holds on every run.
The names are those of the algorithms and proof ideas below, and of `--set`."""
WEIGHTED_GAP = r"\bar{F}_T"  # the page defines this long quantity once
PQ_LEMMA = r"""The proofs for local SGD and gossip bound the root mean square distance $u_k$ of the
workers' models from their mean. A step multiplies it by at most $r$, and adds a drift $a$ and noise
of size $b$. If these are nonnegative, $u_0 = 0$ and $u_{k+1}^2 \le (r u_k + a)^2 + b^2$, then

$$
u_k \le p_k + q_k, \qquad p_k = a \sum_{j=0}^{k-1} r^j, \qquad q_k^2 = b^2 \sum_{j=0}^{k-1} r^{2 j}
$$

So drift adds up linearly, and noise in quadrature. The proof is by induction:
$(p_{k+1} + q_{k+1})^2$ exceeds $(r (p_k + q_k) + a)^2 + b^2$ by
$2 p_{k+1} (q_{k+1} - r q_k) \ge 0$."""
STATEMENTS = """\
Besides the facts that it lists, every proof has side conditions, which are sampled, and algebra,
which is proved. The names $c_1$, $c_2$ and so on stand for long parts of one theorem's formulas.
A paper is cited in full once, and later citations link there."""
IN_EVERY_PROOF = {"side conditions", "algebra"}
# A definition with fewer words of LaTeX is repeated, since a link would be no shorter.
MIN_LINKED_DEFINITION = 12

# The page states these once, and a theorem names them. Where two overlap, it names the first.
STANDARD_ASSUMPTIONS = {
    "smoothness": {Assumption.SMOOTH},
    "smooth convex losses": {Assumption.EACH_CONVEX},
    "strong convexity": {Assumption.STRONGLY_CONVEX},
    "standard noise": set(INDEPENDENT_NOISE),
    "unbiased noise": {Assumption.UNBIASED},
    "bounded variance": {Assumption.VARIANCE},
    "identical objectives": {Assumption.IDENTICAL_OBJECTIVES},
    "similar data": {Assumption.HETEROGENEITY},
    "similar data at the minimum": {Assumption.HETEROGENEITY_AT_MINIMUM},
    "bounded gradients": {Assumption.SECOND_MOMENT},
    "bounded delay": {Assumption.BOUNDED_DELAY},
    "bounded concurrency": {Assumption.DELAYS},
    "bounded staleness": {Assumption.BOUNDED_STALENESS},
    "bounded lead": {Assumption.LEAD},
    "stale views": {Assumption.STALE_VIEWS},
    "independent weights": {Assumption.GRADIENT_WEIGHTS},
    "mixing matrix": {Assumption.MIXING},
    "contractive compressor": {Assumption.CONTRACTION},
    "unbiased compressor": {Assumption.UNBIASED_COMPRESSION},
    "independent compression": {Assumption.INDEPENDENT_COMPRESSION},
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
    names = []
    others = set(theorem.assumes)
    for name, parts in STANDARD_ASSUMPTIONS.items():
        if parts <= others:
            names.append(name)
            others -= parts

    link = [f"[{', '.join(names)}](#standard-assumptions)"] if names else []
    return link + _written_out(others)


def _link(theorem: Theorem) -> str:
    return f"[{theorem.name}](#{theorem.name.lower()})"


def _algorithm(theorem: Theorem, theorems: list[Theorem]) -> Iterator[str]:
    """Yield a theorem's algorithm. One that another theorem describes is linked, not repeated."""
    # The shortest description that this one starts with. Its own theorem gives it in full.
    starts = [
        other for other in theorems if f"{theorem.statement} ".startswith(f"{other.statement} ")
    ]
    first = min(starts, key=lambda other: len(other.statement))

    description = theorem.statement
    if first is not theorem:
        description = description.removeprefix(first.statement).strip()
        addition = " In addition:" if description else ""
        yield f"The algorithm is that of {_link(first)}.{addition}"
    if description:
        yield f"```text\n{textwrap.fill(description, 96, break_on_hyphens=False)}\n```"


def _definitions(theorem: Theorem, theorems: list[Theorem]) -> Iterator[str]:
    """Yield the definitions of a theorem's abbreviations. A long one is written out once."""
    for name, meaning in theorem.where.items():
        definition = f"{latex(name)} = {latex(meaning)}"
        first = next(other for other in theorems if other.where.get(name) == meaning)
        is_short = len(definition.split()) < MIN_LINKED_DEFINITION
        # Another abbreviation within it might mean something else in the first theorem.
        if first is theorem or is_short or meaning.has(*theorem.where):
            yield display(definition)
        else:
            yield f"${latex(name)}$ is defined as in {_link(first)}."


def _formulas(theorem: Theorem) -> list[sp.Expr]:
    """Return a theorem's bound and, if it is tuned, the step size and the bound at that step."""
    formulas = [sp.sympify(theorem.bound)]
    if tuned := theorem.tuned:
        formulas += [_abbreviated(tuned.step, theorem), _abbreviated(tuned.value, theorem)]
    return formulas


def _concludes_alike(one: Theorem, other: Theorem) -> bool:
    """Return whether two tuned theorems conclude the same, but for what their names stand for."""
    if one.tuned is None or other.tuned is None or one.bound != other.bound:
        return False
    return (
        one.measure_latex == other.measure_latex
        and one.where.keys() == other.where.keys()
        and one.tuned.assuming == other.tuned.assuming
        and _formulas(one) == _formulas(other)
    )


def _conclusion(theorem: Theorem, theorems: list[Theorem]) -> Iterator[str]:
    """Yield a theorem's bounds and its tuned step size, or a link to a theorem with the same."""
    first = next((other for other in theorems if _concludes_alike(other, theorem)), theorem)
    if first is theorem:
        yield from _conclusion_in_full(theorem, theorems)
        return

    sentence = f"Then the bounds and the step size are those of {_link(first)}"
    if theorem.where == first.where:
        yield f"{sentence}."
    else:
        yield f"{sentence}, but here"
        yield from _definitions(theorem, theorems)


def bounded_quantity(theorem: Theorem) -> str:
    """Return the left side of a theorem's bound, as the page writes it."""
    return WEIGHTED_GAP if theorem.measure is Measure.WEIGHTED_GAP else theorem.measure_latex


def _weighted_gap(theorems: list[Theorem]) -> str:
    """Return the definition of WEIGHTED_GAP."""
    (meaning,) = {one.measure_latex for one in theorems if one.measure is Measure.WEIGHTED_GAP}
    return f"The *weighted gap* is\n\n{display(f'{WEIGHTED_GAP} = {meaning}')}"


def _conclusion_in_full(theorem: Theorem, theorems: list[Theorem]) -> Iterator[str]:
    (bound, *tuning), meanings = name_repeated_parts(_formulas(theorem))
    parts = {name: display(f"{latex(name)} = {latex(part)}") for name, part in meanings.items()}

    # A part is defined after the bound if the bound needs it, and otherwise after the tuning.
    needed = bound.free_symbols
    for _ in meanings:
        needed = needed.union(*(meanings[name].free_symbols for name in needed & set(meanings)))
    of_bound = [text for name, text in parts.items() if name in needed]
    of_tuning = [text for name, text in parts.items() if name not in needed]

    yield "Then"
    yield display(rf"{bounded_quantity(theorem)} \le {latex(bound)}")
    yield from _where([*of_bound, *_definitions(theorem, theorems)])

    if tuned := theorem.tuned:
        step, value = tuning
        conditions = " and ".join(f"${latex(condition)}$" for condition in tuned.assuming)
        yield f"If {conditions}, the step size" if conditions else "The step size"
        yield display(rf"\gamma = {latex(step)}")
        yield "makes this at most"
        yield display(latex(value))
        yield from _where(of_tuning)


def _where(definitions: list[str]) -> list[str]:
    return ["where", *definitions] if definitions else []


def _basis(theorem: Theorem) -> str:
    """Return the facts that a theorem's proof uses, besides those IN_EVERY_PROOF."""
    basis = dependencies(theorem)
    sentences = []
    for status, facts in (("Sampled", basis.sampled), ("Proved", basis.proved)):
        if names := [f"`{name}`" for name, _ in facts if name not in IN_EVERY_PROOF]:
            sentences.append(f"{status}: {', '.join(names)}.")
    return " ".join(sentences)


def _paper(source: Source) -> str:
    return f"{source.authors}, {source.year}, {source.title}"


def _citation(theorem: Theorem, theorems: list[Theorem]) -> str:
    """Return a theorem's source: in full, or as a link to the first theorem from the same paper."""
    source = theorem.source
    first = next(other for other in theorems if _paper(other.source) == _paper(source))
    paper = _paper(source)
    remarks = source.reference

    if first is not theorem:
        authors = source.authors.split(", ")
        names = source.authors if len(authors) <= 2 else f"{authors[0]} et al."
        paper = f"[{names}, {source.year}](#{first.name.lower()})"
        if number := re.match(r"arXiv:[\d.]+; ", first.source.reference):
            remarks = remarks.removeprefix(number[0])

    citation = f"{paper} ({remarks})" if remarks else paper
    return citation.replace("*", r"\*").replace("are ours", "[are ours](#the-pq-lemma)")


def _statement(theorem: Theorem, file: str, theorems: list[Theorem]) -> Iterator[str]:
    """Yield a theorem's paragraphs. For a repeated text, they link to another of `theorems`."""
    yield f"### {theorem.name}"
    yield from _algorithm(theorem, theorems)
    yield theorem._markdown_premises(_hypotheses(theorem))
    yield from _conclusion(theorem, theorems)

    yield f"**Proof idea.** {escape_markdown(proof_idea(theorem))}"
    if basis := _basis(theorem):
        yield basis
    yield f"Source: {_citation(theorem, theorems)}. [Proof](../theory/catalogue/{file})."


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
    folder = Path(catalogue.__file__).parent
    file_of = {
        theorem: Path(getfile(family)).relative_to(folder).as_posix()
        for family in catalogue.families().values()
        for theorem in family.THEOREMS
    }
    theorems = sorted(file_of, key=lambda theorem: theorem.name)

    parts = [
        INTRODUCTION,
        ", ".join(map(_link, theorems)),
        *("## Notation", NOTATION, _weighted_gap(theorems), _symbols(theorems)),
        *("## Standard assumptions", _standard_assumptions()),
        *("## The pq-lemma", PQ_LEMMA),
        *("## Statements", STATEMENTS),
    ]

    for number, theorem in enumerate(theorems, 1):
        if progress:
            progress(f"[{number}/{len(theorems)}] {theorem.name}")
        parts += _statement(theorem, file_of[theorem], theorems)
    return "\n\n".join(parts)
