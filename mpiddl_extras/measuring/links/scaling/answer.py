"""The answer in words. A difference counts only if the ranges of the timed steps do not overlap."""

from collections.abc import Sequence

from bench.perfmodel.models import workload
from bench.schedules.methods import MODELS
from mpiddl_extras.measuring.links.scaling.cells import Cell


def answer(cells: Sequence[Cell]) -> list[str]:
    """Return which method is fastest on all workers, and how the models compare."""
    wrong = [cell for cell in cells if not cell.is_correct]
    if wrong:
        return [
            f"FAILS: {cell.method} on {cell.model} with {cell.workers} worker(s) did not end at "
            "the model of synchronous SGD."
            for cell in wrong
        ]

    workers = max(cell.workers for cell in cells)
    if workers == 1:
        return ["One rank has nothing to compare: start more with mpirun."]

    lines = []
    best = {}
    for model, name in MODELS.items():
        row = [cell for cell in cells if (cell.model, cell.workers) == (name, workers)]
        row.sort(key=lambda cell: -cell.efficiency)
        lines.append(f"{name} on {workers} workers: {_fastest(row)}")
        best[model] = row[0]
    return [*lines, *_compare_models(best)]


def _is_ahead(first: Cell, second: Cell) -> bool:
    return first.efficiency_range()[0] > second.efficiency_range()[1]


def _fastest(ranked: Sequence[Cell]) -> str:
    best, *others = ranked
    share = f"{best.efficiency:.0%} of linear speed-up"
    tied = [cell.method for cell in others if not _is_ahead(best, cell)]
    if tied:
        return f"{best.method} reaches {share}. Within the spread of its steps: {', '.join(tied)}."
    return f"{best.method} is fastest, beyond the spread of the steps, with {share}."


def _compare_models(best: dict[str, Cell]) -> list[str]:
    """Compare the `best` cell of each model with the models' intensities."""
    intensities = {model: workload(model).intensity for model in best}
    low, high = sorted(best, key=intensities.__getitem__)
    if _is_ahead(best[high], best[low]):
        outcome = "It also scales worse here, as in the survey"
    elif _is_ahead(best[low], best[high]):
        outcome = "Yet it scales better here, unlike in the survey"
    else:
        outcome = "Here both scale alike, within the spread of their steps"
    return [
        f"{MODELS[low]} has the lower intensity: {intensities[low]:,.0f} operations per byte of "
        f"the gradient, against {intensities[high]:,.0f}.",
        f"{outcome}: at best {best[low].efficiency:.0%}, against {best[high].efficiency:.0%}.",
    ]
