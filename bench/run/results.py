"""Rank 0's side of the default run: the questions, their answers, and the end."""

import os
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any

from rich.console import Console
from rich.text import Text

from bench.compare.cells.files import save as save_cells
from bench.compare.cells.results import CellResults
from bench.compare.cells.table import show as show_cells
from bench.harness.judge import Verdict
from bench.harness.timelines.bars import Timeline
from bench.options.questions import QuestionOptions
from bench.output.console import Progress
from bench.output.printer import Printer, verdict_counts
from bench.perfmodel.cluster import NamedNetwork
from bench.question import Destination, QuestionOutput
from bench.report import NAME
from bench.report.folder import ResultWriter
from bench.report.pictures import Renderer
from bench.run.questions import COUNTED_IN_TERMINAL, all_questions, open_output
from bench.run.replacing import kept_questions
from bench.run.report import refresh_report, write_report
from bench.run.verdict_table import verdicts_table


class RunOutput:
    """Puts each question's output between the question and its answer, and sums up the run.

    The short output keeps all answers for the end.
    """

    def __init__(
        self,
        options: QuestionOptions,
        console: Console,
        machine: Mapping[str, Any],
        network: NamedNetwork,
    ) -> None:
        self.printer = Printer(console, bool(options.verbose or options.only))
        self.progress = Progress(console)
        run = {
            "seed": options.seed,
            "seeds": options.seeds,
            "grid": options.grid,
            "only": options.only,
            "has_given_variants": bool(options.variant_specs),
            "full": options.full,
        }
        folder = None
        if options.out:
            kept = kept_questions(options.out, options.run_parts)
            others = [one for name, one in all_questions().items() if name not in kept]
            replaced = [name for question in others for name in question.files]
            folder = ResultWriter(options.out, machine, network, replaced, **run)
        self.destination = Destination(options, network, self.printer, self.progress, folder)
        self._outputs: dict[str, QuestionOutput[Any]] = {}  # of the questions so far

    def ask(self, name: str) -> QuestionOutput[Any]:
        """Begin a question, and return what prints and saves its records."""
        output = self._outputs[name] = open_output(name, self.destination)
        if self.printer.verbose or output.always_prints_table:
            self.printer.text("")
            self.printer.paragraph(output.question.text, self._number(name), style="bold")
        return output

    def answer(self, name: str) -> None:
        """End a question."""
        if self.printer.verbose:
            output = self._outputs[name]
            self.printer.text("")
            self.printer.paragraph(output.question.answer(output.records), "Answer: ", style="bold")

    def _number(self, name: str) -> str:
        is_alone = len(self.destination.options.run_parts) == 1
        return "" if is_alone else f"{[*self._outputs].index(name) + 1}. "

    def add_cells(self, cells: CellResults) -> None:
        """Save and print the twelve cells."""
        self.destination.save(lambda folder: save_cells(folder.path, cells.contents()))
        self.destination.save(lambda folder: refresh_report(folder.path))
        self.progress.clear()
        show_cells(self.printer.console, cells)

    def finish(
        self,
        claims: Sequence[Verdict],
        timelines: Sequence[Timeline],
        renderer: Renderer | None = None,
        **machine: Any,
    ) -> int:
        """Write the report, print the summary, and return the exit code."""

        def complete(folder: ResultWriter) -> None:
            folder.finish([claim.as_dict() for claim in claims], timelines, **machine)
            write_report(folder.path, renderer=renderer, with_slides=True)

        self.destination.save(complete)
        self.progress.clear()

        self._print_legends()
        if claims:
            self.printer.console.print("", verdicts_table(claims), "")
        for output in self._outputs.values():
            output.summary()

        verdicts = {
            name: [verdict for verdict, _ in output.question.verdicts(output.records)]
            for name, output in self._outputs.items()
        }
        claim_verdicts = [claim.decision.value for claim in claims]
        all_verdicts = [*chain(*verdicts.values(), claim_verdicts)]
        if self.printer.verbose:
            self._print_counts(verdicts, claim_verdicts)
        else:
            self._print_answers()
            self.printer.text("", verdict_counts("check", all_verdicts))

        folder = self.destination.folder
        where = "no report was written; --out DIR chooses a folder"
        if folder is not None:
            where = f"report: {folder.path / NAME}"
        self.printer.console.print(Text(where), soft_wrap=True)

        if "FAILS" in all_verdicts:
            return 1
        has_failed_to_save = folder is None and self.destination.options.out is not None
        return os.EX_IOERR if has_failed_to_save else 0

    def _print_legends(self) -> None:
        """Print the notes, which belong to the last table only in the short output."""
        if self.printer.verbose:
            self.printer.text("")
        for output in self._outputs.values():
            output.legend()
        if not self.printer.verbose:
            self.printer.text("")

    def _print_counts(self, verdicts: Mapping[str, Sequence[str]], claims: Sequence[str]) -> None:
        counts = [
            verdict_counts(self._outputs[name].question.noun, verdicts[name])
            for name in COUNTED_IN_TERMINAL
            if verdicts.get(name)
        ]
        self.printer.clauses(*counts, verdict_counts("claim", claims) if claims else "")

    def _print_answers(self) -> None:
        self.printer.paragraph("Answers", style="bold")
        for name, output in self._outputs.items():
            number = self._number(name)
            question = output.question
            self.printer.paragraph(f"{question.text} (details: --only {name})", number, "bold")
            self.printer.paragraph(question.answer(output.records), label=" " * len(number))
