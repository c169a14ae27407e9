"""The expected loss curve of a linear model, computed from the data by a moment closure.

All vectors of an algorithm (models, residuals, messages in flight) are treated as jointly Gaussian.
Averaging, delays and mixing are linear, and gradients and compression are linearized statistically,
so mean and covariance follow a closed recursion. This is exact for uncompressed least squares.
`sampled_loss` shows how large the error is elsewhere.
"""

from collections.abc import Iterable, Sequence

import numpy as np

from theory.common import choices
from theory.curves.algorithm import Algorithm, Array
from theory.curves.channels import COMPRESSORS
from theory.curves.gaussian import QUADRATURE_NODES, Linearization
from theory.curves.moments import MAX_ENTRIES, JointMoments
from theory.curves.objective import LinearModel
from theory.curves.orders import ArrivalOrder
from theory.curves.particles import Particles, SampledOperations
from theory.curves.propagation import Propagation

MAX_OPERATIONS = 3e9  # floating-point operations per step
PARTICLE_ENTRIES = 1 << 18  # in the workers' models of samples that are computed together
MIN_FLOAT32_ENTRIES = 512  # in the workers' models, from which float32 covariances save time
TOO_LARGE = "the covariance is too large to compute"


def stable_step_size(algorithm: Algorithm, model: LinearModel) -> float:
    """Return a step size at which the algorithm is stable under the largest possible curvature.

    It is 1 / ((1 + delay) (L + (1 + omega / n) L_row / batch)): the inverse smoothness of a
    compressed stochastic gradient, shortened by a fixed delay.
    """
    independent = 1 if algorithm.uplink.options.get("mask") == "shared" else algorithm.senders
    variance = 1 + algorithm.omega_delta().get("omega", 0.0) / independent
    if algorithm.sharded_buckets:  # the mean is compressed again
        variance *= 1 + algorithm.omega_delta().get("omega", 0.0)
    delay = algorithm.staleness if algorithm.is_averaging else 0
    return 1 / ((1 + delay) * (model.smoothness + variance * model.row_smoothness / model.batch))


def default_step_size(
    model: LinearModel, optimum: Array | None, algorithms: Iterable[Algorithm] = ()
) -> float:
    """Return the step size 1 / L of f, lowered where a single batch would overshoot.

    That happens above batch / L_row, with the rows' curvatures at the optimum. Least squares alone
    has unbounded gradients and can diverge, so there each `stable_step_size` applies too.
    """
    row = model.row_smoothness if optimum is None else model.row_curvature(optimum)
    limits = [stable_step_size(one, model) for one in algorithms if model.kind == "least_squares"]
    return min([1 / max(model.global_smoothness, row / model.batch), *limits])


def unsupported_reason(
    algorithm: Algorithm, model: LinearModel, order: ArrivalOrder | None = None
) -> str:
    """Return why there is no prediction, or an empty string."""
    up = algorithm.uplink
    name = algorithm.architecture
    if algorithm.asynchronous and order is None:
        return "the curve depends on the arrival order"
    if not algorithm.plain_sgd:
        return "moments are derived only for SGD with a constant step size"

    # The update rules that `propagation` has.
    if not algorithm.asynchronous:
        covered = algorithm.is_averaging or algorithm.is_gossip or name == "easgd"
    elif algorithm.has_servers:
        covered = name == "ps" and not algorithm.options.get("backup")
    else:
        covered = len(algorithm.blocks) == 1 and not algorithm.mixes_first
    if not covered or (name not in ("allreduce", "shared", "ps") and algorithm.inner is None):
        return "moments are not derived for this architecture"

    # The compressors that it can linearize.
    modelled = up.is_opaque or (
        up.compressor in COMPRESSORS and up.compressor != choices.UNSCALED_SIGN
    )
    if up.per_layer is not None:  # only the noise of an unbiased one is fitted, as without layers
        modelled = "omega" in algorithm.omega_delta()
    memories = ("",) if up.options.get("mask") == "shared" else ("", *choices.FULL_FEEDBACK)
    modelled = modelled and algorithm.is_averaging and up.memory in memories
    modelled = modelled and not algorithm.sharded_buckets
    if not (up.lossless or modelled) or not algorithm.downlink.lossless:
        return "moments are not derived for this form of compression"

    # The cost of a step, where the joint covariance is a matrix (state, state).
    n = model.n
    d = model.d
    rows = model.rows.size * model.outputs
    common_model = algorithm.is_averaging and (up.lossless or not up.memory)
    state = d * (2 + algorithm.staleness if common_model else n * (1 + algorithm.asynchronous))
    joint_operations = 4 * state**2 * (d if common_model else d + n) / algorithm.period
    if state**2 > MAX_ENTRIES or is_too_large(n, d, rows, joint_operations):
        return TOO_LARGE
    return ""


def is_too_large(n: int, d: int, rows: int, other_operations: float = 0) -> bool:
    """Return whether linearizing n gradients of d entries, over `rows` outputs, costs too much."""
    operations = 6 * rows * d**2 + 16 * n * d**3 + other_operations
    return operations > MAX_OPERATIONS or rows * max(d, QUADRATURE_NODES) > MAX_ENTRIES


def expected_loss(
    algorithm: Algorithm,
    model: LinearModel,
    points: Sequence[int],
    order: ArrivalOrder | None = None,
) -> Array:
    """Return E f after each number of rounds in `points`, which start with 0.

    f is taken at the servers' or the mean model. An asynchronous algorithm needs its `order`.
    Raises MemoryError if that keeps so many messages in flight that the covariance is too large.
    """
    # Least squares is exact, and fitting a compressor inverts a covariance: both need all digits.
    is_approximate = model.kind != "least_squares" and algorithm.uplink.lossless
    is_large = model.n * model.d >= MIN_FLOAT32_ENTRIES
    moments = JointMoments(model.d, np.float32 if is_approximate and is_large else np.float64)
    return Propagation(Linearization(algorithm, model), moments, points, order).losses()


def sampled_loss(
    algorithm: Algorithm,
    model: LinearModel,
    points: Sequence[int],
    order: ArrivalOrder | None,
    runs: int,
) -> Array:
    """Return f (runs, points) of the random process that `expected_loss` approximates."""
    size = max(1, PARTICLE_ENTRIES // (model.n * model.d))
    groups = []
    for first in range(0, runs, size):
        sampling = SampledOperations(algorithm, model, seed=first)
        particles = Particles(model.d, min(size, runs - first))
        groups.append(Propagation(sampling, particles, points, order).losses())
    return np.hstack(groups).T
