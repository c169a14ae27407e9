"""Random instances of the axioms on weighted gradients, uneven turns and weighted averages.

Each sampler sometimes draws a case that comes close to equality. B_i, m_i and V are as in
`theory.proof.axioms.turns`.
"""

from dataclasses import dataclass
from functools import partial

import numpy as np
import sympy as sp

from theory.common import choices
from theory.common.weighted_mean import weighted_mean
from theory.proof.forms import Scalar, Vector
from theory.testbed.recursions.events import Delays, Ints
from theory.testbed.weights import GradientWeights
from theory.verify.samplers.delays import random_combination
from theory.verify.samplers.instances import DIM, SMOOTHNESS, WORKERS, Floats, Instance, Sampler

STEPS = 48
u, p, s, c = map(Vector.mean, ("u", "p", "s", "c"))
BEFORE, AFTER, VALUE, GAP = map(Scalar, ("before", "after", "value", "gap"))


def _shared(**vectors: Floats) -> dict[str, Floats]:
    """Return vectors (DIM,) with the axes of one outcome and one worker."""
    return {name: vector[None, None] for name, vector in vectors.items()}


def _bounded_combination(bound: str, rng: np.random.Generator) -> Instance:
    total, size = random_combination(rng)
    return Instance((u, size), {"u": 3 * total}, {}, {bound: 9})


# --- Uneven turns ---


@dataclass(frozen=True)
class _ConvexWorkers:
    """Huber functions B_i with their minimum at 0, and another curvature on each side of it."""

    shares: Floats  # (WORKERS,)
    curvatures: Floats  # left and right, (2, WORKERS, DIM)
    width: float  # beyond which they are linear

    @classmethod
    def draw(cls, rng: np.random.Generator) -> _ConvexWorkers:
        shares = rng.dirichlet(np.ones(WORKERS))
        if rng.random() < 0.5:
            return cls(shares, np.full((2, WORKERS, DIM), SMOOTHNESS), np.inf)
        curvatures = SMOOTHNESS * rng.choice([0.0, 0.3, 1.0], size=(2, WORKERS, DIM))
        return cls(shares, curvatures, rng.choice([0.5, np.inf]))

    def gradients(self, x: Floats) -> Floats:
        return np.asarray(np.where(x < 0, *self.curvatures) * np.clip(x, -self.width, self.width))

    def values(self, x: Floats) -> Floats:
        inside = np.clip(x, -self.width, self.width)
        return np.asarray(self.gradients(x) @ (x - inside / 2))

    def leads(self, rng: np.random.Generator) -> Floats:
        """Return random m_i. Those in proportion to the shares attain Cauchy-Schwarz."""
        if rng.random() < 0.5:
            return self.shares * float(rng.choice([-3.0, 3.0]))
        return rng.normal(size=WORKERS)

    def size(self, leads: Floats) -> float:
        return float(np.sqrt(np.sum(leads**2 / self.shares)))

    def potential(self, leads: Floats, x: Floats, gam: float) -> float:
        return max(0.0, float(x @ x + 2 * gam * leads @ self.values(x)))


def _symbols(gam: float, unevenness: float) -> dict[str, float]:
    return {"gam": gam, "L": SMOOTHNESS, choices.NUM_WORKERS: WORKERS, "Mw": unevenness / WORKERS}


def _own_three_point(rng: np.random.Generator) -> Instance:
    workers = _ConvexWorkers.draw(rng)
    z, y = rng.normal(size=(2, DIM))
    vectors = _shared(p=workers.gradients(y)[0], u=z, s=y - z)
    return Instance((VALUE, p, u, s), vectors, {VALUE: workers.values(z)[0]}, {"L": SMOOTHNESS})


def _potential_step(rng: np.random.Generator) -> Instance:
    """Worker 0 takes a turn, and z moves by any vector."""
    workers = _ConvexWorkers.draw(rng)
    weight = rng.uniform(0, 3)
    after = workers.leads(rng)
    before = after + workers.shares - weight * np.eye(WORKERS)[0]

    # The leads before the step matter only for the limit on the step size.
    limit = 1 / (SMOOTHNESS * max(workers.size(before), workers.size(after)))
    gam = limit * rng.choice([1.0, 0.3])
    z, step = rng.normal(size=(2, DIM))
    scalars = {
        BEFORE: workers.potential(before, z, gam),
        AFTER: workers.potential(after, z + step, gam),
        VALUE: workers.values(z)[0],
        GAP: workers.shares @ workers.values(z),
    }
    vectors = _shared(u=z, s=step, c=after @ workers.gradients(z))
    symbols = _symbols(gam, workers.size(after)) | {"pi_t": weight}
    return Instance((BEFORE, AFTER, u, s, VALUE, GAP, c), vectors, scalars, symbols)


def _potential_size(rng: np.random.Generator) -> Instance:
    workers = _ConvexWorkers.draw(rng)
    leads = workers.leads(rng)
    gam = rng.uniform(0.01, 1)
    z = rng.normal(size=DIM)
    scalars = {BEFORE: workers.potential(leads, z, gam)}
    return Instance((BEFORE, u), _shared(u=z), scalars, _symbols(gam, workers.size(leads)))


def _slope_combination(rng: np.random.Generator) -> Instance:
    workers = _ConvexWorkers.draw(rng)
    leads = workers.leads(rng)
    z = rng.normal(size=DIM)
    return Instance(
        (c, GAP, sp.Float(workers.size(leads))),
        _shared(c=leads @ workers.gradients(z)),
        {GAP: float(workers.shares @ workers.values(z))},
        {"L": SMOOTHNESS},
    )


# --- Averages over a run ---


def _order(rng: np.random.Generator) -> GradientWeights:
    """Return weights whose reads err at random, or only in the gradient of one step earlier."""
    if rng.random() < 0.5:
        weights = np.ones(STEPS)
        errors = rng.choice([1.0, 40.0]) * np.eye(STEPS, k=-1)
    else:
        weights = rng.uniform(0.1, 3, STEPS)
        is_recent = ~np.tri(STEPS, k=-int(rng.integers(2, STEPS)), dtype=bool)
        errors = is_recent * rng.choice([0.0, 1.0, -0.5], size=(STEPS, STEPS))
    turns = np.arange(STEPS) % WORKERS
    shares = np.full(WORKERS, 1 / WORKERS)
    return GradientWeights(turns, np.tril(weights - errors, -1), weights, shares)


def _read_gain(rng: np.random.Generator, *, weighted: bool) -> Instance:
    """The gradients for which the ratio of the two sides is largest, a singular vector."""
    order = _order(rng)
    gam = 1 / max(1.0, WORKERS * order.constants["Cw"])  # the largest, for mu = 1
    decay = 1 - gam / 2 if weighted else 1.0
    roots = np.sqrt(order.weights * decay ** np.arange(STEPS)[::-1])
    gain = np.linalg.norm(gam * roots[:, None] * order.read_errors / roots, 2)

    symbols = {name: order.constants[name] for name in (choices.NUM_WORKERS, "Rw", "Cw")}
    scalars = {BEFORE: float(gain**2), AFTER: 1.0}
    return Instance((BEFORE, AFTER), {}, scalars, symbols | {"gam": gam})


def _long_delays(rng: np.random.Generator) -> Ints:
    """Return random delays, a constant one, or long ones that follow each other."""
    longest = int(rng.integers(1, 9))
    delays = [
        rng.integers(longest + 1, size=STEPS),
        np.full(STEPS, longest),
        longest * (np.arange(STEPS)[::-1] % longest == 0),
    ]
    chosen: Ints = delays[rng.integers(len(delays))]
    return np.minimum(chosen, np.arange(STEPS))


def _largest_step(delays: Ints) -> dict[str, float]:
    return {"gam": 1 / max(1, int(delays.max())), "mu": 1.0}


def _window_limits(delays: Ints) -> tuple[sp.Expr, sp.Expr]:
    return sp.Integer(Delays.of(delays).concurrency), sp.Integer(delays.max())


def _weighted_window_sums(rng: np.random.Generator) -> Instance:
    """A vector at the one step whose windows weigh most, compared with the step itself."""
    delays = _long_delays(rng)
    steps = np.arange(STEPS)
    in_window = (steps[:, None] >= steps - delays) & (steps[:, None] < steps)  # (s, t)
    values = _largest_step(delays)
    ratios = weighted_mean(in_window.astype(float), values) / weighted_mean(np.eye(STEPS), values)
    arguments = (VALUE, u, *_window_limits(delays))
    return Instance(arguments, _shared(u=np.eye(DIM)[0]), {VALUE: float(ratios.max())})


def _weighted_delay(rng: np.random.Generator) -> Instance:
    delays = _long_delays(rng)
    mean = float(weighted_mean(delays.astype(float), _largest_step(delays)))
    return Instance((VALUE, *_window_limits(delays)), {}, {VALUE: mean})


WEIGHT_SAMPLERS: dict[str, Sampler] = {
    "difference_combination": partial(_bounded_combination, "zmax2"),
    "minimum_combination": partial(_bounded_combination, "zsmax2"),
    "own_three_point": _own_three_point,
    "potential_step": _potential_step,
    "potential_size": _potential_size,
    "slope_combination": _slope_combination,
    "read_gain": partial(_read_gain, weighted=False),
    "weighted_read_gain": partial(_read_gain, weighted=True),
    "weighted_window_sums": _weighted_window_sums,
    "weighted_delay": _weighted_delay,
}
