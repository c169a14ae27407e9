"""The error of the cost model of `advise` on published measurements."""

from collections.abc import Iterable, Mapping
from textwrap import fill

lazy from mpiddl_extras.planning.advise.published import published_figures
lazy from mpiddl_extras.planning.survey.fit import fit
lazy from mpiddl_extras.planning.survey.results import PublishedResult, published_results
lazy from mpiddl_extras.planning.survey.table import calibration_table

# The result of `prediction_errors`, stored to save its time. test_advise.py keeps the two equal.
PREDICTION_ERRORS = {
    "the survey's all-reduce": (-0.0746, 0.6094),
    "the survey's servers": (-0.3806, 0.9581),
    "Horovod": (-0.0691, 0.0652),
    "BytePS": (-0.5794, 0.1899),
}
# Likewise that of `published_errors`, which advice.json has as `model_error`.
MODEL_ERRORS = {
    "Horovod": (-0.13758587889347174, 0.06651475362154846),
    "BytePS": (-0.4642163833977051, -0.008627811174709121),
}


def error_ranges(published: Iterable[PublishedResult]) -> dict[str, tuple[float, float]]:
    """Return the lowest and highest value of predicted / published - 1, by system."""
    errors: dict[str, list[float]] = {}
    for figure in published:
        system = figure.label.partition(",")[0]
        errors.setdefault(system, []).append(figure.predicted / figure.published - 1)
    return {system: (min(values), max(values)) for system, values in errors.items()}


def published_errors() -> dict[str, tuple[float, float]]:
    """Fit the model of `survey` to its table, and return its errors on published figures."""
    return error_ranges(published_results(fit(calibration_table())))


def prediction_errors() -> dict[str, tuple[float, float]]:
    """Predict the published figures, and return the range of errors by system."""
    return error_ranges(published_figures())


def describe(errors: Mapping[str, tuple[float, float]]) -> str:
    """Return the statement of accuracy that ends the advice."""
    ranges = (f"{low:+.0%} to {high:+.0%} for {system}" for system, (low, high) in errors.items())
    return fill(
        f"This model's error on published figures: {', '.join(ranges)}. Its V100, PCIe and TCP "
        "speeds come from the survey, so only the others test it. Measure close alternatives.",
        width=100,
    )
