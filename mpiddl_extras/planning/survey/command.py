"""The `survey` command: fit, predict, score and report, all on rank 0."""

from bench.harness.header import print_header
from bench.harness.root import communicator, from_root, require_folder
from bench.output.ownership import PANELS, Signature
from mpiddl_extras.planning.survey.fit import MODELS
from mpiddl_extras.planning.survey.options import SurveyOptions
from mpiddl_extras.planning.survey.results import SurveyResults, read_measurements
lazy from mpiddl_extras.planning.survey import files, show

RESULT_FILES = {
    "predictions.csv": Signature(("model,network,method,gpus,predicted",)),
    **{f"survey-{model.lower()}.svg": PANELS for model in MODELS},
}


def survey(options: SurveyOptions) -> None:
    """Predict the survey's table."""
    with communicator() as comm:
        require_folder(comm, options.out, RESULT_FILES)
        table = from_root(comm, lambda: read_measurements(options.table))
        console, _ = print_header(comm)
    if console is None:
        return
    console.print("fitting the model of a step to the published results\n")
    results = SurveyResults(table)
    show.show(console, results)
    if options.out is not None:
        console.print(f"written to {options.out}: {', '.join(files.save(options.out, results))}")
