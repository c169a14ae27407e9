"""Compare the run of a rule on its worst problems with its proved bounds."""

from collections.abc import Mapping
from math import log, sqrt

import numpy as np

from bench.bounds.record import BoundRecord, BoundTerm
from bench.output.schema import Plot
from bench.output.series import line
from mpiddl.arrays import Array
from mpiddl_extras.rules.commands.bounds.proving import Prediction
from mpiddl_extras.rules.commands.bounds.runs import Errors, rounds_of
from mpiddl_extras.rules.commands.bounds.setting import (
    BLOCKS,
    CONTROLS,
    MPI_STEPS,
    MU,
    NONCONVEX,
    PERIODS,
    QUADRATIC_TERMS,
    STEP_SIZE,
    STEPS,
    WORKERS,
    L,
)
from mpiddl_extras.rules.worst_case.result import Quadratics

FALSE_ALARM = 1e-5  # the chance that sampling fails any correct rule of the table, at most
MAX_SHARE_OF_ISOLATED = 0.5  # a rule that keeps more of that error does not profit from its peers
ROUNDING = 1e-9  # of a rate, and of an error where the bound is tight or 0
VIOLATIONS = {
    "rate": "the error falls more slowly than is proved",
    "noise_floor": "the error from noise is above the proved bound",
    "bias": "the error from the workers' different data is above the proved bound",
    NONCONVEX: "the gradients of the nonconvex function are above the proved bound",
}


def allowed_excess(parameters: int) -> float:
    """Return by which share of its expectation a block's error from noise may exceed it.

    For a linear rule, the error is a quadratic form of independent signs. No eigenvalue is more
    than 1 / `parameters` of the trace, and the upper tail is bounded as for Gaussians. So the
    chance of the excess 2 sqrt(x) + 2 x is below exp(-x parameters), in each round of each rule.
    """
    x = log(len(PERIODS) * STEPS / FALSE_ALARM) / parameters
    return 2 * sqrt(x) + 2 * x


def measured_value(name: str, errors: Array) -> float:
    """Return the rate or the noise floor in a run's last quarter, or else the last value."""
    block = BLOCKS[name]
    rounds = len(errors) // 4
    if block.term == "rate":
        return float((errors[-1] / errors[-1 - rounds]) ** (1 / rounds))
    if block.term == "noise_floor":
        return float(errors[-rounds:].mean() / block.sigma2)
    if block.term == "bias":
        return float(errors[-1] / block.zeta2)
    return float(errors[-1])


def violates(name: str, errors: Array, prediction: Prediction) -> bool:
    """Return whether a block exceeds its bound in any round, or has too slow a rate."""
    block = BLOCKS[name]
    if block.term == NONCONVEX:
        return not (errors <= prediction.nonconvex_bound).all()
    excess = allowed_excess(block.parameters) if block.sigma2 else 0
    bound = prediction.bound([block], np.arange(len(errors)))
    if not (errors <= bound * (1 + excess) + ROUNDING).all():
        return True
    if block.term == "rate":
        return not measured_value(name, errors) <= prediction.proved["rate"] + ROUNDING
    return False


def isolated_error(blocks: Mapping[str, Quadratics]) -> float:
    """Return the expected final error of workers that take plain steps and never communicate."""
    error = 0.0
    for name, (curvatures, slopes, variances, _) in blocks.items():
        # A step is x' = factor x - lr (slope + noise). The error is mean² + variance.
        factor = 1 - STEP_SIZE * curvatures
        left = factor**STEPS
        mean = left * sqrt(BLOCKS[name].R2) - (1 - left) * slopes / curvatures
        variance = STEP_SIZE**2 * variances * (1 - left**2) / (1 - factor**2)
        error += np.mean(mean**2 + variance)
    return float(error)


def _begins_with(errors: Errors, first: Errors) -> bool:
    """Return whether all blocks agree, up to the order in which MPI adds."""
    return all(
        np.allclose(first[name], run[: len(first[name])], rtol=ROUNDING, atol=ROUNDING**2)
        for name, run in errors.items()
    )


@np.errstate(all="ignore")  # a faulty rule may diverge
def judge_bound(
    name: str, prediction: Prediction, errors: Errors, under_mpi: Errors | None = None
) -> BoundRecord:
    """Return the entry of a rule whose run had these errors; MPI must repeat the first ones."""
    terms = [block for block in errors if block not in CONTROLS]
    quadratics = [term for term in terms if term in QUADRATIC_TERMS]
    total = np.sum([errors[term] for term in quadratics], axis=0)
    isolated = isolated_error({term: prediction.blocks[term] for term in quadratics})
    rounds = np.arange(rounds_of(name) + 1)
    lines = [line("run", rounds * PERIODS[name], total)]

    proved = None
    violated = []
    controls = {}
    if prediction.bounds:
        bound = prediction.bound([BLOCKS[term] for term in quadratics], rounds)
        proved = float(bound[-1])
        lines.append(line("proved bound", rounds * PERIODS[name], bound, "bound"))
        violated = [block for block in errors if violates(block, errors[block], prediction)]
        controls = {block: block in violated for block in errors if block in CONTROLS}

    failures = [VIOLATIONS[term] for term in terms if term in violated]
    if "bias" in terms and not total[-1] <= MAX_SHARE_OF_ISOLATED * isolated:
        failures.append("the run does not halve the error of workers that never communicate")
    if under_mpi is not None and not _begins_with(errors, under_mpi):
        failures.append("the MPI run differs from the run in one process")
    if failures:
        verdict = "FAILS"
    elif prediction.bounds:
        verdict = "HOLDS"
    else:
        verdict = "UNDECIDED"

    return BoundRecord(
        rule=name,
        verdict=verdict,
        reason="; ".join(failures) or prediction.reason,
        measured=float(total[-1]),
        proved=proved,
        isolated=isolated,
        problem="worst cases",
        workers=WORKERS,
        steps=STEPS,
        step_size=STEP_SIZE,
        L=L,
        mu=MU,
        backend="simulator",
        mpi_steps=0 if under_mpi is None else MPI_STEPS,
        terms={
            term: BoundTerm(
                measured=measured_value(term, errors[term]),
                proved=prediction.proved.get(term),
                attained=prediction.attained.get(term),
            )
            for term in terms
        },
        controls=controls,
        series=[Plot("error", "gradients per worker", "mean |x_i - x*|^2", lines, log_y=True)],
    )
