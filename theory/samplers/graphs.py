"""Random instances of the axioms on norms, mixing matrices and pairwise gossip.

The matrices are W, the push-sum matrix P with Perron vector phi, and S = (I - W)^(1/2). A mode is
an eigenvector. For pairwise gossip, the outcomes enumerate all active workers or all edges.
"""

from collections.abc import Callable

import numpy as np

from theory.dynamics.decentralized import d2_spectral_radius
from theory.dynamics.graph_constants import contraction, perron
from theory.mixing import cycle, edges, measured_nu
from theory.proof.bounds import stacked_vector
from theory.proof.forms import Scalar, Vector
from theory.samplers.instances import DIM, WORKERS, Floats, Instance, Sampler, points

MEAN, DEVIATION, MIXED_DEVIATION = Vector.mean("x"), Vector.deviation("x"), Vector.deviation("y")


def _projection(rng: np.random.Generator) -> Instance:
    """A random stack, sometimes reduced to its mean or its deviation from the mean."""
    stack, part = points(rng), (MEAN, DEVIATION)[rng.integers(2)]
    mean = stack.mean(axis=1, keepdims=True)
    if rng.random() < 0.5:
        stack = np.broadcast_to(mean, stack.shape) if part is MEAN else stack - mean
    return Instance((stacked_vector("x"), part), {"x": stack})


def _one_peer_rounds(rounds: int, rng: np.random.Generator) -> tuple[Floats, Floats]:
    """Return a stack before and after `rounds` one-peer rounds, starting at a random phase."""
    matrices = cycle("one_peer_exponential", WORKERS)
    before, phase = points(rng), int(rng.integers(len(matrices)))
    after = before
    for index in range(phase, phase + rounds):
        after = matrices[index % len(matrices)] @ after
    return before, after


def _one_round(rng: np.random.Generator) -> Instance:
    """One mixing round, or sometimes an unchanged stack, which attains equality."""
    before, after = _one_peer_rounds(1, rng)
    if rng.random() < 0.5:
        before = after = points(rng) * np.array([1.0, -1.0, 1.0, -1.0])[:WORKERS, None]
    return Instance((DEVIATION, MIXED_DEVIATION), {"x": before, "y": after})


def _one_period(rng: np.random.Generator) -> Instance:
    _, after = _one_peer_rounds(len(cycle("one_peer_exponential", WORKERS)), rng)
    assert after.shape == (1, WORKERS, DIM)
    return Instance((MIXED_DEVIATION,), {"y": after})


NORM_SAMPLERS: dict[str, Sampler] = {
    "projection": _projection,
    "nonexpansive_deviation": _one_round,
    "finite_time_consensus": _one_period,
}


GROWTH = Scalar("growth")  # the largest modulus of D2's characteristic roots
# Two vectors, each with its product with S.
U, SU, V, SV = (Vector.deviation(name) for name in "usvt")


def _ring_matrix(rng: np.random.Generator, high: float, low: float = 0.05) -> Floats:
    """Return a ring matrix (WORKERS, WORKERS) with a random edge weight in [low, high]."""
    eye, weight = np.eye(WORKERS), rng.uniform(low, high)
    return (1 - 2 * weight) * eye + weight * (np.roll(eye, 1, 0) + np.roll(eye, -1, 0))


def _gossip(rng: np.random.Generator) -> Instance:
    """A ring with a random self-weight, sometimes applied to its slowest mode."""
    matrix = _ring_matrix(rng, 0.45, low=0.1)
    left, values, _ = np.linalg.svd(matrix - 1 / WORKERS)
    before = points(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(left[:, :1], (1, WORKERS, DIM))
    stacks = {"x": before, "y": matrix @ before}
    return Instance((DEVIATION, MIXED_DEVIATION), stacks, {}, {"lam": float(values[0])})


def _sqrt_laplacian(rng: np.random.Generator) -> tuple[Floats, Floats, float]:
    """Return S = (I - W)^(1/2), the slowest or fastest mode of W (WORKERS, 1), and lam."""
    values, vectors = np.linalg.eigh(_ring_matrix(rng, 0.25))
    root = (vectors * np.sqrt(np.maximum(1 - values, 0))) @ vectors.T
    index = 0 if rng.random() < 0.5 else WORKERS - 2
    return root, vectors[:, index : index + 1], float(values[-2])


def _random_stack_or_mode(rng: np.random.Generator, mode: Floats) -> Floats:
    if rng.random() < 0.5:
        return points(rng)
    return np.broadcast_to(mode, (1, WORKERS, DIM))


def _symmetric(rng: np.random.Generator) -> Instance:
    root, _, _ = _sqrt_laplacian(rng)
    u, v = points(rng), points(rng)
    stacks = {"u": u, "s": root @ u, "v": v, "t": root @ v}
    return Instance((U, SU, V, SV), stacks)


def _root_lower_bound(rng: np.random.Generator) -> Instance:
    root, mode, lam = _sqrt_laplacian(rng)
    u = _random_stack_or_mode(rng, mode)
    return Instance((U, SU), {"u": u, "s": root @ u}, {}, {"lam": lam})


def _gossip_update(rng: np.random.Generator) -> Instance:
    """A random stack, or the ring's fastest mode, which maximizes |(W - I) u|."""
    w = _ring_matrix(rng, 0.45)
    u = _random_stack_or_mode(rng, np.array([1.0, -1, 1, -1])[:, None])
    laplacian_norm = float(np.linalg.norm(w - np.eye(WORKERS), 2))
    stacks = {"u": u, "s": w @ u - u}
    return Instance((U, stacked_vector("s")), stacks, {}, {"bW": laplacian_norm})


def _root_upper_bound(rng: np.random.Generator) -> Instance:
    """As `_root_lower_bound`; the fastest mode of a ring with weights 1/4 has eigenvalue 0."""
    instance = _root_lower_bound(rng)
    if rng.random() < 0.5:
        u = np.broadcast_to(np.array([1.0, -1, 1, -1])[:, None], (1, WORKERS, DIM))
        instance.stacks = {"u": u, "s": u}
    return instance


def _doubly_stochastic(rng: np.random.Generator) -> Instance:
    """A random stack, sometimes identical across workers."""
    before = points(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(before[:, :1], before.shape)
    after = _ring_matrix(rng, 0.5) @ before
    return Instance((stacked_vector("u"), stacked_vector("s")), {"u": before, "s": after})


def _d2_growth(rng: np.random.Generator) -> Instance:
    """A random eigenvalue >= -1/3 and curvature, each sometimes at its lower limit."""
    eigenvalue = rng.uniform(-1 / 3, 1) if rng.random() < 0.5 else -1 / 3
    curvature = rng.uniform(0.01, 1.99) if rng.random() < 0.5 else 1e-9
    return Instance((GROWTH,), {}, {GROWTH: d2_spectral_radius(eigenvalue, curvature)})


def _push_sum(rng: np.random.Generator) -> Instance:
    """A random column-stochastic matrix, sometimes applied to its least contracted vector."""
    p = rng.uniform(0.1, 1, size=(WORKERS, WORKERS)) + np.eye(WORKERS)
    p /= p.sum(axis=0)
    phi = perron(p)
    sqrt_phi = np.sqrt(phi)[:, None]
    before = points(rng) / sqrt_phi
    before = before - before.sum(axis=1, keepdims=True) * phi[:, None]
    if rng.random() < 0.5:
        centred = (p - phi[:, None]) / sqrt_phi * sqrt_phi.T
        mode = np.linalg.svd(centred)[2][0][:, None] * sqrt_phi
        before = np.broadcast_to(mode, (1, WORKERS, DIM))
    stacks = {"u": before / sqrt_phi, "s": p @ before / sqrt_phi}
    arguments = (stacked_vector("u"), stacked_vector("s"))
    return Instance(arguments, stacks, {}, {"lam": contraction(p)})


def _push_sum_weights(rng: np.random.Generator) -> Instance:
    """Ratios w_i^2 / phi_i in [1, skew^2], sometimes all at one endpoint."""
    deviation, skew = points(rng), rng.uniform(1.5, 3)
    ratios = rng.uniform(1, skew**2, size=(WORKERS, 1))
    ratios = (ratios, np.ones((WORKERS, 1)), np.full((WORKERS, 1), skew**2))[rng.integers(3)]
    stacks = {"u": np.sqrt(ratios) * deviation, "s": deviation}
    return Instance((stacked_vector("u"), stacked_vector("s")), stacks, {}, {"skew": skew})


NEIGHBOUR_SAMPLERS: dict[str, Sampler] = {
    "mixing": _gossip,
    "nonexpansive_mixing": _doubly_stochastic,
    "gossip_update": _gossip_update,
    "symmetric": _symmetric,
    "root_upper_bound": _root_upper_bound,
    "root_lower_bound": _root_lower_bound,
    "d2_stable_modes": _d2_growth,
    "push_sum_contraction": _push_sum,
    "min_weight": _push_sum_weights,
    "max_weight": _push_sum_weights,
}


def _single_worker_updates(gradients: Floats) -> Floats:
    """Return the update for each active worker, (n, n, d), from gradients (1, n, d)."""
    return WORKERS * np.eye(WORKERS)[:, :, None] * gradients


def _random_worker(rng: np.random.Generator) -> Instance:
    """The mean or deviation of the update of a uniformly sampled worker."""
    fixed, gradients = points(rng), points(rng)
    part = (Vector.mean, Vector.deviation)[rng.integers(2)]
    stacks = {"x": fixed, "u": _single_worker_updates(gradients), "g": gradients}
    broadcast = {name: np.broadcast_to(stack, stacks["u"].shape) for name, stack in stacks.items()}
    return Instance((part("x"), part("u"), part("g")), broadcast)


def _active_worker(part: Callable[[str], Vector]) -> Sampler:
    def draw(rng: np.random.Generator) -> Instance:
        gradients = points(rng)
        stacks = {"u": _single_worker_updates(gradients), "g": gradients}
        return Instance((part("u"), stacked_vector("g")), stacks, {}, {"n": WORKERS})

    return draw


def _pairwise_average(rng: np.random.Generator) -> Instance:
    """Pairwise averaging on each edge of a ring, sometimes applied to the slowest mode."""
    pairs = edges("ring", WORKERS)
    before = points(rng)
    if rng.random() < 0.5:
        wave = np.cos(2 * np.pi * np.arange(WORKERS) / WORKERS)
        before = np.broadcast_to(wave[:, None], (1, WORKERS, DIM))
    after = np.repeat(before, len(pairs), axis=0)
    for outcome, pair in zip(after, pairs, strict=True):
        outcome[pair] = outcome[pair].mean(axis=0)
    nu = measured_nu(pairs, WORKERS)
    return Instance((DEVIATION, MIXED_DEVIATION), {"x": before, "y": after}, {}, {"nu": nu})


PAIRWISE_SAMPLERS: dict[str, Sampler] = {
    "active_unbiased": _random_worker,
    "active_mean": _active_worker(Vector.mean),
    "active_deviation": _active_worker(Vector.deviation),
    "random_mixing": _pairwise_average,
}
