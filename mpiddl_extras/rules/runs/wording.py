"""The verdict on a rule, as one line of findings. Capitals mark what a user should look into.

    no bias            The formulas say so or, without formulas, the gap f - f* falls below 1e-20. A
                       gap that only gets below 1e-10 is reported as that bound, and is 0 in the
                       table. For raw least squares, both scale with the squared labels.
    BIASED             With exact gradients, the gap and the model both settle away from the
                       optimum. In small letters, the bias is below 0.5 % of the noise floor.
    falls as 1 / n     The formula says so or, without one, the measured power is from 0.8 to 1.6.
    most of the floor  The noise is less than half of the floor, so more workers help little. The
                       rest is bias or an offset, which the noise itself may cause.
    CONTRADICT         The runs on these data decide one of these differently from the formulas.
    UNSTABLE           The step size exceeds the largest step. With a schedule, or if the rule is
                       not linear or does not settle: the runs end above the initial loss.
    APART              Nothing brings the workers' models together in 4,096 gradients, so the rest
                       of the verdict is about their mean.
    NEVER WRITTEN      A name of the state is only read, so it is probably misspelt.
    ONLY from x = 0    From another start, the model moves even at a tiny step size.

`?` marks a prediction that is off by more than 5 %, or 15 % with top-k, plus three standard errors.
Usually the runs are then far from Gaussian, and a smaller step size helps. `judging` has the other
thresholds.
"""

from collections.abc import Iterator
from math import inf, isnan, nan

from bench.output.numbers import size
from mpiddl.system.inputs.errors import escaped
from mpiddl_extras.rules.analysis.settling import NEGLIGIBLE_GAP, Outcome
from mpiddl_extras.rules.runs.analysis import OUT_OF_TIME, PROPERTY_LABELS, Evidence
from mpiddl_extras.rules.runs.checks import APART_GRADIENTS
from mpiddl_extras.rules.runs.judging import Judgement, Scaling
from mpiddl_extras.rules.runs.training import Training
from mpiddl_extras.rules.runtime.recording import VARYING_DELAY

NEGLIGIBLE_BIAS = 0.005  # of the noise floor; below it, stochastic runs cannot show the bias
SCALINGS = {
    Scaling.SLOWER: "does NOT fall as 1 / n",
    Scaling.LINEAR: "falls as 1 / n",
    Scaling.FASTER: "falls faster than 1 / n",
}


def verdict(evidence: Evidence, judgement: Judgement, baseline: Training | None) -> str:
    """Return the verdict; a network's has the run of BSP as its `baseline`."""
    findings = [  # first, since such a slip explains the rest
        f"state.{name} is read but NEVER WRITTEN, so it stays zero"
        for name in evidence.never_written
    ]
    if evidence.stays_apart:
        findings.append(
            f"the workers' models stay APART: nothing brings them together in {APART_GRADIENTS:,} "
            "gradients, and what follows is about their mean"
        )

    findings += _behaviour(evidence, judgement, baseline)
    findings += _faults(evidence, judgement)

    # What the analysis does not cover
    if evidence.not_predicted not in ("", OUT_OF_TIME) and baseline is None:
        findings.append(f"measured only: {evidence.not_predicted}")
    if evidence.not_predicted.endswith(VARYING_DELAY):
        findings.append("other delays than those of these runs may be far worse")
    if missed := evidence.budget.missed:
        findings.append(
            f"not finished within the budget of {evidence.budget.seconds:g} CPU seconds: "
            f"{', '.join(dict.fromkeys(missed))} (allow more with --budget, or budget= in Python)"
        )
    return escaped("; ".join([*findings, *evidence.errors]))


def _behaviour(
    evidence: Evidence, judgement: Judgement, baseline: Training | None
) -> Iterator[str]:
    """Yield how the rule trains: beside BSP on a network, and otherwise by its properties."""
    if judgement.never_moves:
        yield "the model NEVER MOVES: its gradients cancel, or do not reach state.x"
        return
    if judgement.is_unstable:
        yield f"UNSTABLE at step size {evidence.setting.step_size:g}"

    if baseline is not None:
        yield _result(evidence.training)
        yield f"BSP has {_result(baseline)}"
        return

    yield from _limit(evidence, judgement)
    if not judgement.is_unstable:
        yield from _convergence(evidence, judgement)
        yield from _doubts(evidence, judgement)


def _result(training: Training) -> str:
    last = {name: column[-1] for name, column in training.curve.items()}
    accuracy = "" if isnan(last["accuracy"]) else f" and accuracy {100 * last['accuracy']:.1f} %"
    return f"loss {last['loss']:.3g}{accuracy} after {size(last['bytes'])}"


def _limit(evidence: Evidence, judgement: Judgement) -> Iterator[str]:
    limit = judgement.properties["max_step_size"].value
    lowest, highest = evidence.search_range
    if evidence.ignores_step_size:
        yield "the rule does not use lr"
    elif limit == inf:
        yield f"stable near the optimum at every step size that was tried, the last {highest:.2g}"
    elif limit == 0:
        yield f"small step sizes are unstable, down to {lowest:.1g}"
    elif limit > 0:
        only = "only " if evidence.exceeds_limit and not judgement.is_unstable else ""
        scope = " and without noise" if judgement.is_unstable and not evidence.exceeds_limit else ""
        yield f"stable near the optimum{scope} {only}up to step size {limit:.3g}"
    elif evidence.measured_limit == 0:
        yield "no largest step size: it does not come to rest at the optimum"


def _convergence(evidence: Evidence, judgement: Judgement) -> Iterator[str]:
    n = evidence.setting.problem.workers
    if n == 1:
        yield "one worker shows neither bias nor speed-up: use more ranks, or --workers 4"
        return
    missed = evidence.budget.missed
    if "bias" not in missed or evidence.formulas.is_biased is not None:
        yield _bias(evidence, judgement)
    if evidence.setting.has_full_batches:  # which have no noise to speak of
        return

    floor = evidence.floor.measured
    if judgement.scaling in (Scaling.LINEAR, Scaling.FASTER) and judgement.offset_dominates:
        offset = _offset(judgement)
        yield f"the noise {SCALINGS[judgement.scaling]}, but most of the floor is {offset}"
    elif judgement.scaling is not None:
        yield f"the noise floor {SCALINGS[judgement.scaling]}"
    elif floor.outcome is Outcome.SETTLED and "speed-up" not in missed:
        yield "the runs do not show how the noise floor depends on n"

    if judgement.scaling_contradicted:
        ratio = 2**-judgement.measured_exponent
        yield (
            f"runs CONTRADICT that formula: {2 * n} workers have {ratio:.2f} of the noise of {n}, "
            "so try a smaller --step-size"
        )
    if floor.outcome is Outcome.UNSETTLED and not isnan(gap := floor.samples.mean()):
        yield f"the runs do not settle in {evidence.horizon:,} gradients, and end near {gap:.2g}"


def _bias_share(judgement: Judgement) -> float:
    """Return the bias as a share of the noise floor; NaN if either is not known."""
    floor = judgement.properties["noise_floor"]
    total = floor.predicted if isnan(floor.measured) else floor.measured
    return judgement.bias.value / total if 0 < total < inf else nan


def _offset(judgement: Judgement) -> str:
    """Name the mean model's offset by the part of it that remains with exact gradients."""
    share = _bias_share(judgement)
    if share > 1 / 2:
        return "bias"
    return "an offset that the noise causes" if share < NEGLIGIBLE_BIAS else "an offset"


def _bias(evidence: Evidence, judgement: Judgement) -> str:
    outcome = judgement.bias.outcome
    by_formulas = evidence.formulas.is_biased
    task = evidence.setting.task

    # The runs show a bias, or worse.
    if judgement.oscillates:
        return f"with exact gradients it oscillates {judgement.bias.value:.2g} above the optimum"
    if outcome is Outcome.SETTLED:
        contradiction = ", so runs CONTRADICT the formulas" if by_formulas is False else ""
        amount = f"{judgement.bias.value:.2g}"
        if (share := _bias_share(judgement)) < NEGLIGIBLE_BIAS:
            return f"biased by {amount}, only {100 * share:.1g} % of the floor{contradiction}"
        return f"BIASED by {amount}{contradiction}"
    if outcome is Outcome.DIVERGED:
        return "runs with exact gradients DIVERGE"

    # Only the formulas show one.
    if by_formulas and task and task.model.replicated:
        return "no bias on these data, but the formulas give one where workers' curvatures differ"
    if by_formulas and outcome is Outcome.EXACT:
        return "BIASED according to the formulas, but runs on these data CONTRADICT that"
    if by_formulas:
        return "BIASED according to the formulas, by an amount that is not resolved"

    # Neither does.
    if by_formulas is False or outcome is Outcome.EXACT:
        return "no bias"
    if task and outcome is Outcome.NEGLIGIBLE:
        return f"any bias is below {NEGLIGIBLE_GAP * task.model.loss_unit:g}"
    return "the bias is not known, since runs with exact gradients do not settle"


def _doubts(evidence: Evidence, judgement: Judgement) -> Iterator[str]:
    for label, found in zip(PROPERTY_LABELS, judgement.properties.values(), strict=True):
        if found.doubtful and label not in evidence.budget.missed:
            yield f"runs do not confirm the predicted {label}"
    if evidence.predicted_gaps is not None and not judgement.curve_confirmed:
        yield "the curve cannot be trusted: the runs are too spread out or not Gaussian"


def _faults(evidence: Evidence, judgement: Judgement) -> Iterator[str]:
    if judgement.differs_from_replay:
        yield "the MPI run DIFFERS from its replay"
    if evidence.needs_zero_start:
        names = " or ".join(f"state.{name}" for name in sorted(evidence.training.read_as_zero))
        yield f"right ONLY from x = 0: {names} starts at zero, so initialize it in the first round"
