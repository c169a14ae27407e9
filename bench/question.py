"""What each question of the bench provides. `bench.run.questions` lists them.

A question is a folder with these three modules:

| module     | ranks | content                                                          |
|------------|-------|------------------------------------------------------------------|
| `command`  | all   | `prepare`, which checks a `Request` and returns an `Experiment`  |
| `output`   | 0     | `Output`, a `QuestionOutput`, which prints and saves its records |
| `question` | 0     | `QUESTION`, a `Question`: its files, answer and report sections  |
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bench.output.files import write_records

if TYPE_CHECKING:
    from matplotlib.figure import Figure

    from bench.harness.runner import JobRunner
    from bench.options.questions import QuestionOptions
    from bench.output.console import Progress
    from bench.output.ownership import Results
    from bench.output.printer import Printer
    from bench.perfmodel.cluster import NamedNetwork
    from bench.predictions.tables import ProblemTable
    from bench.report.folder import ResultWriter
    from bench.report.markup import Markup, Section
    from bench.report.results import ResultFolder
    from mpiddl.comm.mpi import MPICommunicator


def _nothing(*_: object) -> tuple[()]:
    return ()


@dataclass
class Request:
    """What a run asks for. `tables` has the problems that an earlier question has set up."""

    comm: MPICommunicator
    options: QuestionOptions
    network: NamedNetwork
    tables: list[ProblemTable] = field(default_factory=list)


@dataclass(frozen=True)
class Experiment:
    """A question's work on all ranks, whose input has been checked."""

    measure: Callable[[JobRunner, Any], None]  # collective; only rank 0 gets the `Output`
    introduction: Sequence[str] = ()  # the first lines of the run
    notices: Callable[[Path | None], Sequence[str]] = _nothing  # given the result folder
    trains_on_device: bool = False  # so that the header describes the machine
    stage: str = ""  # the key of its duration in machine.json, if that is not its name


@dataclass(frozen=True)
class Question[Record]:
    """What a question makes of its records, whether they were just measured or stored."""

    text: str
    noun: str  # what one verdict is about
    files: Results  # a result folder has the first if the question ran
    read: Callable[[Path], list[Record]]
    answer: Callable[[Sequence[Record]], str]
    verdicts: Callable[[Sequence[Record]], list[tuple[str, str]]]  # each with its badge's label
    link: tuple[str, str]  # how the id of the answer's section starts, and what that shows

    # The parts of the report, in its order. The flag says whether plots can be drawn.
    sections: Callable[[ResultFolder, bool], Iterable[Section]]
    details: Callable[[ResultFolder, bool], Iterable[Section]] = _nothing
    background: Callable[[ResultFolder, bool], Iterable[Section]] = _nothing
    introduction: Callable[[ResultFolder], Iterable[Markup]] = _nothing  # above all sections
    slides: Callable[[ResultFolder], Iterable[tuple[str, Figure]]] = _nothing  # by file name


@dataclass
class Destination:
    """The terminal and the result folder of a run."""

    options: QuestionOptions
    network: NamedNetwork
    printer: Printer
    progress: Progress
    folder: ResultWriter | None

    def save(self, write_files: Callable[[ResultWriter], object]) -> None:
        """Write to the folder, if there is one. After a failure the run goes on without it."""
        try:
            if self.folder is not None:
                self.folder.start()
                write_files(self.folder)
        except OSError as error:
            self.progress.clear()
            self.printer.text(f"notice: no further results are saved: {error}")
            self.folder = None


class QuestionOutput[Record]:
    """Saves and prints a question's records as they arrive.

    Unless the printer is `verbose`, it prints only what does not hold.
    """

    always_prints_table = False

    def __init__(self, question: Question[Record], destination: Destination) -> None:
        self.question = question
        self.destination = destination
        self.printer = destination.printer
        self.records: list[Record] = []

    def keep(self, records: Sequence[Record]) -> None:
        """Save further records, and clear the terminal for their lines."""
        self.records += records
        self.destination.save(self.write)
        self.destination.progress.clear()

    def write(self, folder: ResultWriter) -> None:
        """Write all records so far."""
        (name,) = self.question.files
        write_records(folder.path / name, self.entries())

    def entries(self) -> list[Mapping[str, Any]]:
        """Return the records as JSON objects."""
        return [asdict(record) for record in self.records]  # type: ignore[call-overload]

    def legend(self) -> None:
        """Print the notes that follow the last table of the run."""

    def summary(self) -> None:
        """Print what comes just before the run's count of verdicts."""
