"""The report's tables and badges, and its table of claims. Colour is always accompanied by text."""

from collections.abc import Iterable, Sequence

from bench.output.numbers import (
    DASH,
    format_plain,
    interval,
    typeset,
)
from bench.output.schema import EVIDENCE_LABELS, VerdictRecord
from bench.report.markup import Markup, element

OUTCOME_MARKS = {"HOLDS": "✓", "FAILS": "✗", "UNDECIDED": "?"}


def scrollable(table: Markup, label: str) -> Markup:
    """Wrap `table` in a container that scrolls on narrow screens."""
    return element("div", table, class_="scroll", tabindex=0, role="region", aria_label=label)


def data_table(
    caption: str, headers: Iterable[Markup], rows: Iterable[Markup], style: str
) -> Markup:
    """Return a table of the CSS class `style`; only screen readers get its caption."""
    hidden = element("caption", caption, class_="visually-hidden")
    head = element("thead", element("tr", *headers))
    return element("table", hidden, head, element("tbody", *rows), class_=style)


def badge(outcome: str, evidence: str = "") -> Markup:
    """Return an outcome as a coloured badge, which names the evidence if there is any."""
    label = EVIDENCE_LABELS.get(evidence, evidence)
    text = ": ".join(filter(None, (f"{OUTCOME_MARKS.get(outcome, '')} {outcome}", label)))
    return element("span", text, class_=f"badge {outcome.lower()} {evidence}".strip())


def small(text: str) -> Markup | None:
    """Return a note in small type, unless it is empty."""
    return element("small", text) if text else None


def verdicts(records: Sequence[VerdictRecord]) -> Markup:
    """Return the table of all claims."""
    names = ("verdict", "claim", "predicted", "measured", "method")
    headers = (element("th", name, scope="col") for name in names)

    body = (
        element(
            "tr",
            element("td", badge(claim.outcome)),
            element("th", typeset(claim.claim), element("small", claim.theorem), scope="row"),
            element("td", _predicted(claim), class_="number"),
            element("td", format_plain(claim.measured), small(_interval(claim)), class_="number"),
            element("td", typeset(claim.reason)),
        )
        for claim in records
    )

    table = data_table("Claims and their verdicts", headers, body, "verdicts")
    return scrollable(table, "table of verdicts")


def _predicted(verdict: VerdictRecord) -> str:
    relation = {"=": "", "<=": "≤ "}.get(verdict.relation, f"{verdict.relation} ")
    return DASH if verdict.predicted is None else relation + format_plain(verdict.predicted)


def _interval(verdict: VerdictRecord) -> str:
    exact = verdict.low is not None and verdict.low == verdict.high
    return "exact" if exact else interval(verdict.low, verdict.high, format_plain)
