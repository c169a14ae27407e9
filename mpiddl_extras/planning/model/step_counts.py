"""Select a method's convergence theorem and compute the number of steps to reach epsilon.

Epsilon bounds the mean of |grad f|^2 over the iterates, and `noise` is the variance of a worker's
gradient. Both are in units of L (f(x0) - f*), so L = f(x0) - f* = 1 and second moments are at
most 2 + noise. Workers sample the same distribution. Compression error is that of a Gaussian
vector, not the worst case. Step counts are upper bounds; methods without a theorem get none.

The theorems' symbols are:

Delta       f(x0) - f*
sigma2, G2  the variance and the second moment of a worker's gradient
zeta2       the variance between the workers' full gradients
omega       the relative squared error of an unbiased compressor; that of a biased one is 1 - delta
H, tau, s   the local steps per round, the delay, and the staleness bound
lam         the second eigenvalue of the gossip matrix
"""

from functools import cache
from math import cos, inf, pi

from mpiddl_extras.planning.model.methods import Method
from mpiddl_extras.planning.model.wall_clock import steps_to_reach
from theory.common.choices import NUM_WORKERS

StepCount = tuple[str, float]  # theorem name and step count; ("", inf) if no theorem applies
NO_THEOREM = ("", inf)
# Names from `theory.symbols`, repeated because that module is slow to import.
MOMENTUM = "mom"
MAX_DELAY = "taumax"
CONCURRENCY = "tauC"

_steps = cache(steps_to_reach)  # many methods share a theorem and its parameters


def guaranteed_steps(
    method: Method, workers: int, nodes: int, epsilon: float, noise: float
) -> StepCount:
    """Return the theorem that covers `method`, and the steps per worker to reach `epsilon`."""
    if method.group > 1 and method.period > 1:
        return NO_THEOREM  # the members' models differ, so a group is not one worker

    # A group is one worker whose gradient is the mean of its members'.
    workers //= method.group
    noise /= method.group
    theorem = _theorem_and_symbols(method, workers, nodes)
    if theorem is None:
        return NO_THEOREM
    name, symbols = theorem
    units = {"L": 1.0, "Delta": 1.0, "sigma2": noise, "zeta2": 0.0, "G2": 2.0 + noise}
    steps = _steps(name, epsilon, **units, **symbols)

    # With a stale server, a step of the theorem is one worker's push.
    counts_pushes = method.architecture_name == "ps" and method.sync.startswith(("ssp", "asp"))
    return name, max(1.0, steps / workers) if counts_pushes else steps


def _theorem_and_symbols(method: Method, n: int, nodes: int) -> tuple[str, dict[str, float]] | None:
    """Return the name of the theorem for `method` and the values of its symbols, if it has one."""
    if method.uses_scatter:
        return None  # the theorems compress once
    sync, _, number = method.sync.partition(":")  # as in local:H and ssp:s
    symbols = {"n": float(n)}
    compressor = method.compressor
    error = method.compressor.error

    if method.architecture_name in ("gossip", "pairwise"):
        lam = _second_eigenvalue(method.architecture, nodes)
        if compressor.text != "identity" or sync not in ("bsp", "local") or lam == 1:
            return None  # lam == 1: the spectral gap of a very long ring rounds to zero
        if sync == "bsp":
            return "dpsgd-nonconvex-atc", symbols | {"lam": lam}
        return "composition-G", symbols | _composed(H=float(number), lam=lam)

    if method.architecture_name == "ps" and sync in ("ssp", "asp"):
        return _server_theorem(method, n, int(number or 0))
    if sync == "asp":
        return None  # participation depends on timing

    if sync == "bsp" and compressor.text == "identity":
        return "bsp-nonconvex", symbols
    if sync == "bsp" and compressor.unbiased:
        return "qsgd-nonconvex", symbols | {"omega": error}
    if sync == "bsp":
        return "ef-sgd-nonconvex", symbols | {"delta": 1 - error}

    # Local steps or a pipeline, possibly with compression.
    if compressor.text == "identity" and sync == "local":
        return "local-sgd-nonconvex", symbols | {"H": float(number)}
    if compressor.unbiased and compressor.text != "identity":
        return None
    if sync == "local":
        return "composition-G", symbols | _composed(H=float(number), delta=1 - error)
    return "composition-G", symbols | _composed(H=1.0, delta=1 - error, tau=float(number))


def _composed(H: float, delta: float = 1.0, tau: float = 0.0, lam: float = 0.0) -> dict[str, float]:
    """Return the symbols of composition-G: local steps, compression, delay and gossip together."""
    return {"H": H, "delta": delta, "tau": tau, "lam": lam, MOMENTUM: 0.0}


def _server_theorem(method: Method, n: int, s: int) -> tuple[str, dict[str, float]]:
    """Select the theorem for a server that applies stale gradients one at a time."""
    # Without a bound s, a push is taken to miss n - 1 others; with one, (2 s + 1) (n - 1).
    others = float(n - 1)
    error = method.compressor.error
    if method.compressor.text != "identity" and not method.compressor.unbiased:
        delay = others * (2 * s + 1) if s else others
        return "asgd-feedback", {NUM_WORKERS: float(n), "delta": 1 - error, "tau": delay}
    if s and method.compressor.text == "identity":
        return "ssp-nonconvex", {NUM_WORKERS: float(n), "s": float(s)}
    symbols = {MAX_DELAY: others * (2 * s + 1), CONCURRENCY: others, "omega": error}
    return "asgd-quant" if error else "asgd-nonconvex", symbols


def _second_eigenvalue(architecture: str, nodes: int) -> float:
    """Return lam, the second eigenvalue of the ring's or the exponential graph's mixing matrix."""
    if "exponential" in architecture:
        neighbours = (nodes - 1).bit_length()
        return (neighbours - 1) / (neighbours + 1)
    return (1 + 2 * cos(2 * pi / nodes)) / 3 if nodes > 3 else 0.0
