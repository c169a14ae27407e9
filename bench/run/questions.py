"""The list of the questions. Each is a folder of `bench`, as `bench.question` describes."""

from importlib import import_module
from typing import Any, cast

from bench.question import Destination, Experiment, Question, QuestionOutput, Request

DEFAULT = ("curves", "rates", "laws", "fastest", "schedules")  # the easiest table comes first
NAMES = (*DEFAULT, "bounds")
ABOUT_PROBLEMS = ("curves", "laws")  # the default with --problem
ORDER_WITH_ONLY = ("rates", "curves", *NAMES[2:])

# The order of the counts of verdicts in the terminal's last lines, and at the top of the report.
COUNTED_IN_TERMINAL = ("laws", "bounds", "fastest", "rates", "schedules")
COUNTED_IN_REPORT = ("laws", "bounds", "rates")
BADGES = ("curves", "claims", *COUNTED_IN_REPORT, "schedules", "fastest")


def prepare(name: str, request: Request) -> Experiment:
    """Return a question's experiment, or raise ConfigurationError on all ranks; collective."""
    return cast(Experiment, import_module(f"bench.{name}.command").prepare(request))


def question(name: str) -> Question[Any]:
    """Return one question; rank 0."""
    return cast(Question[Any], import_module(f"bench.{name}.question").QUESTION)


def all_questions() -> dict[str, Question[Any]]:
    """Return the questions by name; rank 0."""
    return {name: question(name) for name in NAMES}


def open_output(name: str, destination: Destination) -> QuestionOutput[Any]:
    """Return what prints and saves a question's records; rank 0."""
    output_class: type[QuestionOutput[Any]] = import_module(f"bench.{name}.output").Output
    return output_class(question(name), destination)
