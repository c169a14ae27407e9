"""The report's sections on the scaling laws: one for each problem."""

from collections.abc import Iterator, Sequence
from functools import partial

from bench.laws.record import LawRecord
from bench.output.numbers import format_plain, interval, typeset
from bench.report.evidence import verdict_figure
from bench.report.markup import Markup, Section, element, intro, join
from bench.report.results import ResultFolder

LAWS_INTRO = (
    "MPI runs that start at the optimum, against formulas without fitted constants. The drift P is "
    "the mean squared distance of the workers' models from one that gets all gradients at once. "
    "γ is the step size, and the exponent is the slope of a line. Beyond sampling error, the "
    "exponent may be 0.15 off, and each value 20 %."
)
LAW_DESCRIPTIONS = {
    "linear speed-up": "with n workers, gradient noise leaves n times less error",
    "period": "how far workers drift apart in H local steps",
    "spectral gap": "how far gossiping workers stay apart on a ring whose spectral gap is 1 - lam",
    "delay": "how far the model lags if gradients arrive tau steps late",
    "top-k density": "how far error feedback lags if top-k sends the fraction delta of the entries",
}


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield a section for each problem that has laws."""
    laws = results.records.get("laws", ())
    names = dict.fromkeys([*results.problems, *(law.problem for law in laws)])
    for number, name in enumerate(names, 1):
        if of_problem := [law for law in laws if law.problem == name]:
            parts = intro(LAWS_INTRO), scaling_laws(of_problem, with_plots)
            yield f"laws-{number}", f"{name}: laws", join(parts)


def scaling_laws(records: Sequence[LawRecord], with_plots: bool) -> Markup:
    """Return one figure per law, with its exponents, formula and theorem."""
    figures = []
    for law in records:
        limits = interval(law.low, law.high, partial(format_plain, digits=3))
        theory = f"theory {'≤ ' * (law.relation == '<=')}{format_plain(law.predicted, 3)}"
        exponents = f"exponent {format_plain(law.measured, 3)} {limits}; {theory}"

        formula = element(
            "details",
            element("summary", f"formula, and the term of {law.theorem}"),
            *(element("p", element("code", text)) for text in (law.formula, law.term)),
            class_="row",
        )
        description = element("p", typeset(LAW_DESCRIPTIONS.get(law.law, "")))
        reason = element("p", law.reason, class_="wrong") if law.reason else None

        figures += [
            verdict_figure(
                plot, law.verdict, exponents, description, reason, formula, with_plot=with_plots
            )
            for plot in law.series
        ]
    return element("div", *figures, class_="pictures")
