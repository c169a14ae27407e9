"""Hold async-weighted against runs of the library; a part of `make verify-theory`.

The simulator runs each variant with uneven compute times and no forced order. The theorem's
constants are then computed from the order in the event log.
"""

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from bench.commands.verify.stale_gossip import weighted_trajectory
from bench.harness.jobs import Job, Outcome
from bench.harness.runner import simulate_job
from bench.predictions.adapters import order_of
from bench.predictions.translate import algorithm_of
from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory import testbed
from theory.catalogue.weighted import THEOREM
from theory.common.choices import NONCONVEX
from theory.curves.weights import gradient_weights
from theory.testbed.measured import TOLERANCE, Trajectory
from theory.testbed.weights import GradientWeights, WeightedProblem
from theory.verify.error_rate import SEEDS_WITHOUT_RANDOMNESS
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
WORKERS = 4
ROUNDS = 128
STEP_SIZE = 0.05  # near the one with the least bound
# Without noise, one run gives the expectations. The theorem's trials have noise.
OPTIONS = {"d": 2, "sigma2": 0.0, "zeta2": 0.1}


def library_run(variant: str, timing: Timing) -> tuple[Trajectory, GradientWeights]:
    """Return a simulated run, and the weights that follow from its arrival order."""
    objective = problem(NONCONVEX, WORKERS, 0, device=None, **OPTIONS)
    trained = Variant.parse(f"{variant} / sgd:{STEP_SIZE}")
    run = Run(trained, objective, ROUNDS, eval_every=ROUNDS, compute_seconds=timing)
    job = Job(variant, run, traced=True, network=NETWORK)
    simulated = simulate_job(job)

    algorithm = algorithm_of(run)
    order = order_of(algorithm, simulated.event_log, ROUNDS)
    assert order is not None
    weights = gradient_weights(algorithm, order, ROUNDS)
    outcomes = [Outcome.of(job, simulated, None, None)] * SEEDS_WITHOUT_RANDOMNESS
    return weighted_trajectory(weights, STEP_SIZE / WORKERS, outcomes), weights


def _oracle(order: GradientWeights) -> WeightedProblem:
    return WeightedProblem.of(testbed.problem(NONCONVEX, WORKERS, **OPTIONS), order)


def failed_checks(run: Trajectory, order: GradientWeights) -> list[str]:
    """Return the assumptions and inequalities of the theorem that a run violates."""
    gam = STEP_SIZE / WORKERS
    oracle = _oracle(order)
    results = evaluate(THEOREM.name, run, oracle, oracle.constants | {"gam": gam})
    holds = {result.name: result.ok for result in results}

    models = oracle.x0 - gam * np.tril(order.coefficients, -1) @ run.gradients[:, :, 0]
    holds["reads"] = np.abs(models - run.query_points[:, :, 0]).max() <= TOLERANCE
    holds["weights"] = bool(order.weights.min() >= -TOLERANCE)
    return [name for name, ok in holds.items() if not ok]


def check_run(variant: str, timing: Timing) -> list[str] | Vacuous:
    """Describe where a run of one of VARIANTS violates the theorem."""
    run, order = library_run(variant, timing)
    failures = [f"{check} failed" for check in failed_checks(run, order)]

    # The negative control claims that every model has all earlier gradients.
    fresh = replace(order, coefficients=order.coefficients + order.read_errors)
    if "perturbation" not in failed_checks(run, fresh):
        failures.append("fault not detected: the constants ignore the delays")

    oracle = _oracle(order)
    if not failures and is_vacuous(
        THEOREM, oracle, oracle.constants | {"gam": STEP_SIZE / WORKERS}
    ):
        return Vacuous()
    return failures


def check_named_run(variant: str, timing: str) -> list[str] | Vacuous:
    """Like `check_run`, for a key of `TIMINGS`, whose functions cannot go to another process."""
    return check_run(variant, TIMINGS[timing])
