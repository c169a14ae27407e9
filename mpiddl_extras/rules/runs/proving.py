"""What is proved about a rule for the constants of the data that it runs on."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np

from bench.output.series import Plot, line
from mpiddl.arrays import Array
from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.checker.facts import Assumptions
from mpiddl_extras.rules.prover import NoProofError
from mpiddl_extras.rules.prover.data import bound_on_data, constants_of_data
from mpiddl_extras.rules.prover.search import largest_steps
from mpiddl_extras.rules.prover.theorem import Certificate, LinearConvergence, Question
from mpiddl_extras.rules.prover.wording import (
    dimension_setting,
    no_step_size_text,
    refusal_text,
    step_sizes_text,
    with_setting,
    workers_text,
)
from mpiddl_extras.rules.runs.proof_replay import require_same_as_run
from mpiddl_extras.rules.runs.proof_setting import setting_of
from mpiddl_extras.rules.runtime.tracing import Rule


@dataclass(frozen=True)
class ProofOnData:
    """`text` says what is proved, or why nothing is.

    `gap_bound` bounds the expected f - f* at the `steps` of the curve where that is below the
    initial gap. Elsewhere the bound is vacuous.
    """

    text: str
    min_step_size: float | None = None
    max_step_size: float | None = None
    steps: tuple[float, ...] = ()
    gap_bound: tuple[float, ...] = ()


def prove_on_data(
    rule: Rule, task: Task, step_size: float, curve: Mapping[str, Array]
) -> ProofOnData:
    """Return the proved step sizes, and the bound along a `curve` with round, step and gap."""
    try:
        assumptions, _ = constants_of_data(task)
        question = Question(rule, task.model.n, assumptions)
        step_sizes = LinearConvergence(question, Certificate(largest_steps(question))).step_sizes
        if step_sizes is None:
            return ProofOnData(f"for {_losses_text(assumptions)}, {no_step_size_text(question)}")
        _, largest = step_sizes
        require_same_as_run(question, min(step_size, largest))
    except NoProofError as error:
        return ProofOnData(refusal_text(str(error)))
    setting = setting_of(rule, question.n, largest) + dimension_setting(question, largest)
    workers = with_setting(workers_text(question.n), setting)
    text = f"for all {_losses_text(assumptions)}, {workers}: {step_sizes_text(*step_sizes)}"
    proof = ProofOnData(text, *step_sizes)

    # At the mean model, f - f* is at most this factor times the workers' mean squared distance.
    factor = float(assumptions.mean_smoothness or assumptions.L) / 2
    initial_gap = float(curve["gap"][0])
    try:
        bound = bound_on_data(rule, task, step_size, int(curve["round"][-1]), initial_gap / factor)
    except NoProofError:
        return proof
    gaps = np.array([factor * bound.at(int(rounds)) for rounds in curve["round"]])
    is_useful = gaps < initial_gap
    steps = curve["step"][is_useful]
    return replace(proof, steps=tuple(steps.tolist()), gap_bound=tuple(gaps[is_useful].tolist()))


def _losses_text(assumptions: Assumptions) -> str:
    """Return all that a proof of convergence assumes about the losses and their gradients."""
    text = f"{float(assumptions.L):g}-smooth, {float(assumptions.mu):g}-strongly convex losses"
    if assumptions.mean_smoothness not in (None, assumptions.L):
        text += f" whose mean is {float(assumptions.mean_smoothness or 0):g}-smooth"
    text += ", with unbiased, independent noise"
    if slope := min(assumptions.slopes):  # the bounds with larger slopes follow from this one
        growth = f"{float(slope):g} times the loss's Bregman divergence from the optimum"
        return f"{text} whose variance is at most a constant plus {growth}"
    return f"{text} of bounded variance"


def with_bound(plot: Plot, proof: ProofOnData | None) -> Plot:
    """Return a plot of the gap against steps, with the bound where it is not vacuous."""
    if proof is None or not proof.steps:
        return plot
    bound = line("proved bound", proof.steps, proof.gap_bound, "bound")
    return replace(plot, lines=[*plot.lines, bound])
