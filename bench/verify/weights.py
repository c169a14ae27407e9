"""Hold the asynchronous theorems against runs of the library; a part of `make verify-theory`.

The simulator runs each variant with uneven compute times and no forced order. The theorems'
constants are then computed from the order in the event log.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from bench.harness.jobs import Job, Outcome
from bench.harness.runner import simulate_job
from bench.predictions.adapters import order_of
from bench.predictions.translate import algorithm_of
from bench.verify.stale_gossip import weighted_trajectory
from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory import testbed
from theory.catalogue.asynchronous import THEOREM, convex, nonconvex
from theory.common.choices import ISOTROPIC, NONCONVEX
from theory.common.evaluation import CompiledExpression
from theory.curves.weights import gradient_weights
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.trial import Trial
from theory.testbed.weights import GradientWeights, WeightedProblem
from theory.theorem import Theorem
from theory.verify.stages import evaluate
from theory.verify.vacuous import Vacuous, is_vacuous

VARIANTS = (
    "ssp:3 / ps:servers=1",
    "asp / ps:servers=1",
    "asp / allreduce:quorum=solo",
    "ssp:3 / gossip:ring",
    "asp / gossip:ring",
    "asp / pairwise:ring",
)
# The seconds that a worker needs for a step.
Timing = Callable[[int, int], float]
TIMINGS: dict[str, Timing] = {
    "random times": lambda worker, step: np.random.default_rng([worker, step]).lognormal(0, 0.5),
    "one slow worker": lambda worker, step: 1.0 if worker else 4.0,
}
NETWORK = Network(0.3, 0.0)  # a latency at which messages are often a round late, or cross
TOLERANCE = 1e-12
WORKERS = 4
ROUNDS = 128
STEP_SIZE = 0.05  # near the one with the least bound
# Without noise, one run gives the expectations. The theorem's trials have noise.
OPTIONS = {"d": 2, "sigma2": 0.0, "zeta2": 0.1}
# These do not assume bounded gradients, and so they run on a quadratic.
WITHOUT_BOUNDED_GRADIENTS = (nonconvex.THEOREM, *convex.THEOREMS)
# The axiom of each proof that bounds how far a gradient's model is from the virtual one.
DELAY_CHECKS = {
    "async-weighted": "gradient_combination",
    "async-nonconvex": "read_gain",
    "async-convex": "read_gain",
    "async-sc-gap": "weighted_read_gain",
}


def library_run(
    variant: str, timing: Timing, objective: str = NONCONVEX, step_size: float = STEP_SIZE
) -> tuple[Trajectory, GradientWeights]:
    """Return a simulated run, and the weights that follow from its arrival order."""
    losses = problem(objective, WORKERS, 0, device=None, **OPTIONS)
    trained = Variant.parse(f"{variant} / sgd:{step_size}")
    run = Run(trained, losses, ROUNDS, eval_every=ROUNDS, compute_seconds=timing)
    job = Job(variant, run, traced=True, network=NETWORK)
    simulated = simulate_job(job)

    algorithm = algorithm_of(run)
    order = order_of(algorithm, simulated.event_log, ROUNDS)
    assert order is not None
    weights = gradient_weights(algorithm, order, ROUNDS)
    outcomes = [Outcome.of(job, simulated, None, None)]
    return weighted_trajectory(weights, step_size / WORKERS, outcomes), weights


def _oracle(order: GradientWeights, objective: str) -> WeightedProblem:
    return WeightedProblem.of(testbed.problem(objective, WORKERS, **OPTIONS), order)


def failed_checks(
    run: Trajectory,
    order: GradientWeights,
    theorem: Theorem = THEOREM,
    objective: str = NONCONVEX,
    gam: float = STEP_SIZE / WORKERS,
) -> list[str]:
    """Return the assumptions and inequalities of the theorem that a run violates."""
    oracle = _oracle(order, objective)
    trial = Trial(
        theorem.name,
        objective,
        WORKERS,
        len(order.weights),
        gam,
        algorithm=algorithms.StaleGossip(),
    )
    results = evaluate(trial, trajectory=run, oracle=oracle)
    holds = {result.name: result.ok for result in results}

    models = oracle.x0 - gam * np.tril(order.coefficients, -1) @ run.gradients[:, :, 0]
    holds["reads"] = np.abs(models - run.query_points[:, :, 0]).max() <= TOLERANCE
    final = oracle.x0 - gam * order.weights @ run.gradients[:, :, 0]
    holds["final model"] = np.abs(final - run.virtual_iterates[:, -1]).max() <= TOLERANCE
    holds["weights"] = bool(order.weights.min() >= -TOLERANCE)
    return [name for name, ok in holds.items() if not ok]


def _verdict(
    run: Trajectory, order: GradientWeights, theorems: Sequence[Theorem], objective: str, gam: float
) -> list[str] | Vacuous:
    """Describe where a run violates the `theorems`. It is vacuous if all of their bounds are."""
    # The negative control claims that every model has all earlier gradients.
    fresh = replace(order, coefficients=order.coefficients + order.read_errors)
    failures = []
    for theorem in theorems:
        failed = failed_checks(run, order, theorem, objective, gam)
        failures += [f"{theorem.name}: {check} failed" for check in failed]
        if DELAY_CHECKS[theorem.name] not in failed_checks(run, fresh, theorem, objective, gam):
            failures.append(f"{theorem.name}: constants that ignore the delays were not detected")

    oracle = _oracle(order, objective)
    values = oracle.constants | {"gam": gam}
    if not failures and all(is_vacuous(theorem, oracle, values) for theorem in theorems):
        return Vacuous()
    return failures


def check_run(variant: str, timing: Timing) -> list[str] | Vacuous:
    """Describe where a run of one of VARIANTS violates async-weighted."""
    return _verdict(*library_run(variant, timing), [THEOREM], NONCONVEX, STEP_SIZE / WORKERS)


def largest_step(order: GradientWeights) -> float:
    """Return the largest gam that all theorems WITHOUT_BOUNDED_GRADIENTS admit on the quadratic."""
    values = _oracle(order, ISOTROPIC).constants
    limits = nonconvex.STEP_LIMIT, convex.STEP_LIMIT
    return min(float(CompiledExpression("the limit", limit)(values)) for limit in limits)


def check_quadratic_run(variant: str, timing: str) -> list[str] | Vacuous:
    """Describe where a run with a key of TIMINGS violates the theorems WITHOUT_BOUNDED_GRADIENTS.

    Their step size depends on the arrival order. A first run shows that, and a second repeats it.
    """
    _, order = library_run(variant, TIMINGS[timing])
    gam = largest_step(order.with_unit_mean())
    step_size = WORKERS * gam / order.constants["pi1"]
    run, order = library_run(variant, TIMINGS[timing], ISOTROPIC, step_size)

    order = order.with_unit_mean()
    run = replace(run, weights=order.weights)
    return _verdict(run, order, WITHOUT_BOUNDED_GRADIENTS, ISOTROPIC, gam)


def check_named_run(variant: str, timing: str) -> list[str] | Vacuous:
    """Like `check_run`, for a key of `TIMINGS`, whose functions cannot go to another process."""
    return check_run(variant, TIMINGS[timing])
