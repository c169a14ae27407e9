"""The tables of scaling laws in the terminal."""

from collections.abc import Mapping, Sequence
from math import isfinite

from bench.laws.record import LawRecord
from bench.output.printer import Column, ratio_text
from bench.question import QuestionOutput

LAW_COLUMNS = (
    Column("", "error vs setting", 30),
    Column("exponent", "predicted", 9),
    Column("exponent", "measured", 11),
    Column("measured /", "formula", 14),
)
LAW_LEGEND = {
    "drift": "mean squared distance of workers' models from one that gets all gradients at once",
    "exponent": "the error grows as the setting to this power; <= if theory gives only a bound",
}
LAW_AXES = {
    "linear speed-up": "final gap vs workers",
    "period": "drift vs local steps - 1",
    "spectral gap": "drift vs 1 / spectral gap",
    "delay": "drift vs steps of delay",
    "top-k density": "drift vs unsent / sent entries",
}


class Output(QuestionOutput[LawRecord]):
    """Prints all laws if they are asked for, and else those that are left out or do not hold."""

    def add(self, problem: str, left_out: Mapping[str, str], laws: Sequence[LawRecord]) -> None:
        """Save and print a problem's judged laws; `left_out` has the reason for each other one."""
        self.keep(laws)
        if self.printer.verbose:
            self._print_table(problem, left_out, laws)
            return

        if left_out:
            names = (f"{name} ({reason})" for name, reason in left_out.items())
            self.printer.paragraph(f"{problem}, laws left out: {', '.join(names)}")
        if doubtful := [law for law in laws if law.verdict != "HOLDS"]:
            self._print_table(problem, {}, doubtful)

    def _print_table(
        self, problem: str, left_out: Mapping[str, str], laws: Sequence[LawRecord]
    ) -> None:
        printer = self.printer
        printer.text("", f"{problem}: laws of how an error scales, in MPI runs from the optimum")
        for reason in dict.fromkeys(left_out.values()):
            names = ", ".join(name for name, why in left_out.items() if why == reason)
            printer.text(f"left out: {names} ({reason})")
        if laws:
            printer.explain(LAW_LEGEND)
            printer.titles("law", *LAW_COLUMNS)
        for law in laws:
            self._print_law(law)

    def _print_law(self, law: LawRecord) -> None:
        """Print a law and, unless it holds, the reason."""
        exponent = law.measured or 0.0
        high = law.high or 0.0
        ratios = [ratio or 0.0 for ratio in law.ratios]
        cells = [
            LAW_AXES[law.law],
            f"{'<= ' if law.relation == '<=' else ''}{law.predicted:.2f}",
            f"{exponent:.2f}±{max(0.01, high - exponent):.2f}" if isfinite(exponent) else "-",
            f"{ratio_text(min(ratios))} to {ratio_text(max(ratios))}",
        ]

        evidence = ": bound" if law.relation == "<=" and not law.reason else ""
        self.printer.line(law.law, cells, law.verdict + evidence)
        if law.reason:
            self.printer.text(f"  {law.reason}")
