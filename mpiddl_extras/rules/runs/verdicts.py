"""The verdict of a comparison: who wins, and what a reader must know before believing it.

These are its warnings:

    unless more steps take ...  That rule has spent less in its whole run than the winner, so it
                                has not lost yet.
    No consensus                At the end, the workers' own models are over twice as far off as
                                both their mean and the target. See `final_gap_of_workers`.
    stay APART                  Nothing brings the workers' models together.
    Rare runs decide the mean   A few unlucky runs make up most of it. Runs that were not drawn
                                could raise it by any amount, so the interval ends in "more".
    To finish a round           A long period made this rule run over 10 % longer than the others,
                                or any longer in a ranking by the final result.
    The target is met early     On a network, a rule met it within an eighth of the steps, which
                                says little about the end.
    The shards' sizes differ    One is at least twice as large as another, so weighting matters.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations, compress
from math import inf

import numpy as np

from bench.output.numbers import format_short
from mpiddl.system.inputs.errors import escaped
from mpiddl_extras.rules.runs.candidates import Candidate, is_shipped, options_of
from mpiddl_extras.rules.runs.choices import COMPRESSOR
from mpiddl_extras.rules.runs.comparison import TIE, Cost, final_ties, leaders
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting

MAX_NAMED = 6  # rules in one list
OWN_GAP_FACTOR = 2  # by which the workers' own models may be worse than their mean without a word
UNEQUAL_SHARDS = 2  # the ratio of the largest shard to the smallest, from which weighting matters
EARLY_SHARE = 1 / 8  # of the steps; a target that is met by then says little about the rest
FEWER = {"steps": "fewer", "rounds": "fewer", "upload": "less", "bytes": "fewer"}
FEWEST = {"steps": "Fewest", "rounds": "Fewest", "upload": "Least", "bytes": "Fewest"}


@dataclass(frozen=True)
class Result:
    """A row's tuned curves, and what the target costs in each unit."""

    candidate: Candidate
    curves: Curves
    costs: dict[str, Cost]
    rare_runs_decide: bool

    @property
    def name(self) -> str:
        """The row's name, safe to print."""
        return escaped(self.candidate.name)

    @property
    def reaches_target(self) -> bool:
        """Whether the mean of its runs meets the target."""
        return self.costs["steps"].value < inf

    @property
    def final_gap(self) -> float:
        """The mean gap at the end."""
        return float(self.curves.gaps[:, -1].mean())


def shown_units(cost: str) -> tuple[str, str]:
    """Return the chosen cost, and a second one for the other side of the trade."""
    return cost, "bytes" if cost == "steps" else "steps"


def best_of_each_rule(results: Sequence[Result], setting: Setting) -> list[Result]:
    """Return each rule's best row at each number of workers, in the order of the rules."""
    families: dict[tuple[str, int | None], list[Result]] = {}
    for result in results:
        families.setdefault((result.candidate.family, result.candidate.workers), []).append(result)
    if setting.rank_by == "final":
        return [min(family, key=lambda result: result.final_gap) for family in families.values()]
    return [
        min(family, key=lambda result: (result.costs[setting.cost].value, result.final_gap))
        for family in families.values()
    ]


def verdict(results: Sequence[Result], experiment: Experiment, target: float) -> Iterator[str]:
    """Yield the lines of the verdict. Rules compete at equal numbers of workers."""
    setting = experiment.setting
    cost = setting.cost
    if apart := [result for result in results if result.curves.stays_apart]:
        yield f"The workers' models stay APART in {_names(apart)}, whose row is about their mean."

    for workers in dict.fromkeys(result.candidate.workers for result in results):
        group = [result for result in results if result.candidate.workers == workers]
        if setting.rank_by == "final":
            yield from _final_ranking(group, setting, workers)
            continue

        reached = [result for result in group if result.reaches_target]
        if not reached or (len(reached) == 1 and not _undecided(group, cost)):
            continue
        if workers:
            yield f"{FEWEST[cost]} {cost} at n = {workers}: {_leaders(group, cost)}."
        else:
            for unit in shown_units(cost):
                yield f"{FEWEST[unit]} {unit}: {_leaders(group, unit)}."
            yield from _pairs(best_of_each_rule(reached, setting), cost)
        yield from _disagreement(reached)

    if setting.rank_by == "target":
        yield from _doubts_about_target(results, setting)
    yield from _options_of_other_compressors(results, experiment)
    yield from _caveats(results, experiment, target)


def _options_of_other_compressors(
    results: Sequence[Result], experiment: Experiment
) -> Iterator[str]:
    """Name the options of the rules that fail with a compressor that the user has chosen."""
    setting = experiment.setting
    failed: dict[str, list[Result]] = {}
    for result in results:
        candidate = result.candidate
        options = options_of(candidate.function)
        if "compressor" in options:
            is_chosen = "compressor" in getattr(candidate.function, "keywords", ())
        else:
            compressor = candidate.compressor or experiment.compressor
            is_chosen = bool(result.curves.compressors) and compressor != COMPRESSOR

        trains = result.final_gap < setting.initial_gap
        succeeds = trains if setting.rank_by == "final" else result.reaches_target
        kept = [x for x in options if isinstance(options[x], float) and x not in candidate.swept]
        if is_chosen and kept and not succeeds:
            failed.setdefault(escaped(" or ".join(kept)), []).append(result)

    for kept_names, group in failed.items():
        yield f"The compressor of {_names(group)} may need another {kept_names}: sweep that too."


def _doubts_about_target(results: Sequence[Result], setting: Setting) -> Iterator[str]:
    if missing := [result for result in results if not result.reaches_target]:
        easier = "lower" if setting.metric == "accuracy" else "raise"
        yield f"Not at the target: {_names(missing)}. Allow more steps, or {easier} the target."

    is_early = min(result.costs["steps"].value for result in results) <= EARLY_SHARE * setting.steps
    if setting.traced_task is None and (missing or is_early):
        cause = "The target is met early, and the curves may part later. " if is_early else ""
        yield (
            f"{cause}To tune and rank by the result after {setting.steps:,} steps, use --rank-by "
            'final, or rank_by="final" in Python.'
        )


def _final_ranking(
    results: Sequence[Result], setting: Setting, workers: int | None
) -> Iterator[str]:
    """Name the best result at the end, and set the rules against each other."""
    metric = setting.measure
    trained = [result for result in results if result.final_gap < setting.initial_gap]
    if trained:
        ranked = sorted(trained, key=lambda result: result.final_gap)
        best = [*compress(ranked, final_ties([result.curves for result in ranked])[0])]
        winners = f"a tie of {_names(best)}" if len(best) > 1 else ranked[0].name
        place = f" at n = {workers}" if workers else ""
        yield f"Best {metric.label} after {setting.steps:,} steps{place}: {winners}."

    for first, second in _rivals(best_of_each_rule(trained, setting)):
        outcome = "better" if first.final_gap < second.final_gap else "worse"
        if final_ties([first.curves, second.curves])[0, 1]:
            outcome = "a tie"
        own, other = metric.value(np.array([first.final_gap, second.final_gap]))
        yield f"{first.name} against {second.name}: {outcome}, {own:.4g} against {other:.4g}."

    if failed := [result for result in results if result.final_gap >= setting.initial_gap]:
        yield f"No better than the initial model: {_names(failed)}."


def _names(results: Sequence[Result]) -> str:
    names = ", ".join(result.name for result in results[:MAX_NAMED])
    return f"{names} and {len(results) - MAX_NAMED} more" if len(results) > MAX_NAMED else names


def _best(results: Sequence[Result], unit: str) -> list[Result]:
    return [results[index] for index in leaders([result.costs[unit] for result in results])]


def _undecided(results: Sequence[Result], unit: str) -> list[Result]:
    """Return the rules that have spent too little in their whole run to have lost."""
    least = min(result.costs[unit].value for result in results)
    undecided = []
    for result in results:
        has_trained = result.final_gap < result.curves.gaps[0, 0]
        if has_trained and not result.reaches_target and result.costs[unit].total < least:
            undecided.append(result)
    return undecided


def _leaders(results: Sequence[Result], unit: str) -> str:
    best = _best(results, unit)
    undecided = _undecided(results, unit)
    winners = f"a tie of {_names(best)}" if len(best) > 1 else best[0].name
    doubt = f", unless more steps take {_names(undecided)} to the target" if undecided else ""
    return winners + doubt


def _difference(first: Result, second: Result, unit: str) -> str:
    own = first.costs[unit]
    other = second.costs[unit]
    if own.ties(other) or own.value == other.value:
        return f"a tie in {unit}"
    low, high = sorted((own.value, other.value))
    factor = f"{format_short(high / low)} times " if low else ""
    return f"{factor}{FEWER[unit] if own.value < other.value else 'more'} {unit}"


def _is_baseline(candidate: Candidate) -> bool:
    return candidate.named is not None or is_shipped(candidate.function)


def _rivals(results: Sequence[Result]) -> Iterator[tuple[Result, Result]]:
    """Set the first rule against all, and the user's against the shipped ones."""
    for first, second in combinations(results, 2):
        is_mixed = _is_baseline(first.candidate) != _is_baseline(second.candidate)
        if first is results[0] or is_mixed:
            yield first, second


def _pairs(results: Sequence[Result], cost: str) -> Iterator[str]:
    for first, second in _rivals(results):
        differences = (_difference(first, second, unit) for unit in shown_units(cost))
        yield f"{first.name} against {second.name}: {', '.join(differences)}."


def _disagreement(results: Sequence[Result]) -> Iterator[str]:
    """Say if a winner by one count of bytes loses by the other."""
    by_upload = _best(results, "upload")[0]
    by_bytes = _best(results, "bytes")[0]
    loses_upload = by_upload.costs["upload"].beats(by_bytes.costs["upload"])
    if loses_upload or by_bytes.costs["bytes"].beats(by_upload.costs["bytes"]):
        yield (
            f"The counts disagree: {by_upload.name} uploads least, but {by_bytes.name} sends the "
            "fewest bytes. The upload counts a message once, and the bytes count it for each "
            "worker that needs it. Only dense vectors are summed on the way."
        )


def _caveats(results: Sequence[Result], experiment: Experiment, target: float) -> Iterator[str]:
    setting = experiment.setting
    scattered = []
    for result in results:
        tolerated = OWN_GAP_FACTOR * max(result.final_gap, target)
        if tolerated < result.curves.own_gaps.mean() < inf and not result.curves.stays_apart:
            scattered.append(result)
    if scattered:
        worst = setting.measure.value(max(result.curves.own_gaps.mean() for result in scattered))
        yield (
            f"No consensus in {_names(scattered)}: the workers' own models end as far off as "
            f"{setting.measure.label} = {worst:.3g}. Their mean, which is scored, hides that drift."
        )

    rare = [result for result in results if result.rare_runs_decide]
    if rare and setting.rank_by == "target":
        yield (
            f"Rare runs decide the mean of {_names(rare)}, so the interval has no upper end. The "
            f"ranking holds for {experiment.runs} typical runs, and may not for the expected value."
        )

    allowed = setting.steps if setting.rank_by == "final" else TIE * setting.steps
    if longer := [result for result in results if result.curves.steps[:, -1].mean() > allowed]:
        most = max(result.curves.steps[:, -1].mean() for result in longer)
        yield (
            f"To finish a round, {_names(longer)} ran up to {most:,.0f} steps, not "
            f"{setting.steps:,}."
        )

    weights = max((own.shard_weights for own in experiment.settings), key=np.ptp)
    if setting.weighting == "loss" and weights.max() >= UNEQUAL_SHARDS * weights.min():
        yield (
            f"The shards' sizes differ, and scale the workers' gradients by {weights.min():.3g} to "
            f"{weights.max():.3g}. To weigh the average instead, as FedAvg does, use --weighting "
            'average, or weighting="average" in Python.'
        )
