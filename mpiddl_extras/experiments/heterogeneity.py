"""With heterogeneous workers D-PSGD has an exactly known bias; D2 and tracking have none.

Theorem     without noise, D-PSGD (adapt then combine) converges to the fixed point
                x_i = sum_j W_ij (x_j - gam grad f_j(x_j)),
            n d linear equations for quadratics. D2 and gradient tracking converge to x_i = x*
Problem     heta: quadratics with a different curvature and minimum on each worker, plus a gradient
            shift of adjustable size zeta2
Measured    sqrt((1/n) sum |x_i - x*|^2) after the last round, for every zeta2: for D-PSGD it equals
            that of the fixed point, for the others it is below `CONVERGED_DISTANCE`
Broken if   D-PSGD is claimed to reach x*, or the others to stall
"""

from dataclasses import dataclass, replace
from itertools import product

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Decision, Verdict
from bench.output.series import Plot, line
from mpiddl.arrays import Array
from mpiddl.problems.heta import HeterogeneousQuadratics, rotated_quadratics
from mpiddl_extras.experiments import Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
lazy from theory.communication.mixing import mixing_matrix

WORKERS = 6
ROUNDS = 140
STEP_SIZE = 0.4
GRAPH = "ring"
SPECTRUM = tuple(float(a) for a in np.geomspace(0.25, 1.0, 6))
ZETA2 = (0.0, 1.0, 4.0)
PLOTTED = 1.0  # the zeta2 whose curves are plotted
CONVERGED_DISTANCE = 1e-10
TOLERANCE = 1e-8


@register("heterogeneity")
@dataclass(frozen=True)
class Heterogeneity(Claim):
    """The `biased` architecture ends at the D-PSGD fixed point, the `unbiased` ones at x*."""

    biased: str = f"gossip:{GRAPH}"
    unbiased: tuple[str, ...] = (f"d2:{GRAPH}", f"tracking:{GRAPH}")

    subject = Subject(
        "heterogeneity biases D-PSGD as predicted, but not D2 or gradient tracking",
        "X = W (X - gam grad F(X))",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per architecture and zeta2; without noise one seed is enough."""
        jobs = []
        for architecture, zeta2 in product((self.biased, *self.unbiased), ZETA2):
            text = f"bsp / {architecture} / identity / whole / sgd:{STEP_SIZE}"
            run = make_run(text, _problem(budget.seed, zeta2), ROUNDS, eval_every=4)
            jobs.append(Job(("heterogeneity", architecture, zeta2), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the final distances from the minimum."""
        names = (self.biased, *self.unbiased)
        errors = {}
        for name, zeta2 in product(names, ZETA2):
            curve = outcomes["heterogeneity", name, zeta2].curve
            # mean_i |x_i - x*|^2 = mean_i |x_i - xbar|^2 + |xbar - x*|^2
            errors[name, zeta2] = np.sqrt(curve["consensus2"] + curve["distance2"])

        stalled = [float(errors[self.biased, zeta2][-1]) for zeta2 in ZETA2]
        exact = [_fixed_point_error(_problem(budget.seed, zeta2)) for zeta2 in ZETA2]
        remaining = np.max([errors[name, zeta2][-1] for name in self.unbiased for zeta2 in ZETA2])
        reason = (
            f"error of {self.biased} / error of the fixed point, tolerance {TOLERANCE:g}, zeta2 = "
            f"{', '.join(f'{zeta2:g}' for zeta2 in ZETA2)}; error of {' and '.join(self.unbiased)} "
            f"{remaining:.0e}, limit {CONVERGED_DISTANCE:g}; n = {WORKERS}, simulated"
        )

        ratios = [measured / value for measured, value in zip(stalled, exact, strict=True)]
        verdict = check_equal(self.subject, 1.0, ratios, reason, TOLERANCE)
        if not remaining < CONVERGED_DISTANCE:  # also catches NaN
            verdict = replace(verdict, decision=Decision.FAILS)

        rounds = outcomes["heterogeneity", self.biased, PLOTTED].curve["clock"]
        lines = [line(name, rounds, np.maximum(errors[name, PLOTTED], 1e-16)) for name in names]
        lines.append(line("fixed point of D-PSGD", rounds, exact[ZETA2.index(PLOTTED)], "theory"))
        final_lines = line(self.biased, ZETA2, stalled), line("fixed point", ZETA2, exact, "theory")
        label = "|x_i - x*|"
        return verdict.with_plots(
            Plot(f"Heterogeneity, zeta2 = {PLOTTED:g}", "round", label, tuple(lines), log_y=True),
            Plot("Bias of D-PSGD", "zeta2", label, final_lines),
        )


def _problem(seed: int, zeta2: float) -> HeterogeneousQuadratics:
    """Return the problem; it has no noise, so the seed does not matter."""
    return rotated_quadratics(WORKERS, seed, zeta2=zeta2, spectrum=SPECTRUM, sigma2=0.0, radius=0.0)


def _fixed_point_error(problem: HeterogeneousQuadratics) -> float:
    """Return sqrt((1/n) sum |x_i - x*|^2) at the fixed point of D-PSGD."""
    n = WORKERS
    d = problem.layout.size
    w = mixing_matrix(GRAPH, n)

    # With grad f_j(x) = A_j x + grad f_j(0), a local step is x_j -> step_j x_j + offset_j.
    zero = np.zeros(d)
    offset = -STEP_SIZE * np.stack([problem.full_gradient(zero, i) for i in range(n)])
    step = np.eye(d) - STEP_SIZE * problem.matrices

    # Mixing makes that x -> M x + W offset, where block (i, j) of M is W_ij step_j.
    iteration_matrix = np.einsum("ij,jkl->ikjl", w, step).reshape(n * d, n * d)
    x: Array = np.linalg.solve(np.eye(n * d) - iteration_matrix, (w @ offset).ravel()).reshape(n, d)
    return float(np.sqrt(np.sum((x - problem.optimum) ** 2) / n))
