"""Random instances of the axioms on norms, mixing matrices and pairwise gossip.

The matrices are W, the push-sum matrix P with Perron vector phi, and S = (I - W)^(1/2). A mode is
an eigenvector. For pairwise gossip, the outcomes enumerate all active workers or all edges.
"""

from collections.abc import Callable

import numpy as np

from theory.catalogue.shared.bounds import stacked_vector
from theory.common.choices import LAPLACIAN_NORM, WEIGHT_IMBALANCE
from theory.communication.mixing import edges, measured_nu, period_matrices
from theory.proof.forms import Scalar, Vector
from theory.testbed.exact.stability import d2_spectral_radius
from theory.testbed.graph_constants import perron_vector, push_sum_rate
from theory.verify.samplers.instances import DIM, WORKERS, Floats, Instance, Sampler, random_vectors

MEAN = Vector.mean("x")
DEVIATION = Vector.deviation("x")
MIXED_DEVIATION = Vector.deviation("y")


def _projection(rng: np.random.Generator) -> Instance:
    stack = random_vectors(rng)
    part = (MEAN, DEVIATION)[rng.integers(2)]
    mean = stack.mean(axis=1, keepdims=True)
    if rng.random() < 0.5:
        stack = np.broadcast_to(mean, stack.shape) if part is MEAN else stack - mean
    return Instance((stacked_vector("x"), part), {"x": stack})


def _one_peer_rounds(rounds: int, rng: np.random.Generator) -> tuple[Floats, Floats]:
    """Return vectors before and after `rounds` one-peer rounds, starting at a random phase."""
    matrices = period_matrices("one_peer_exponential", WORKERS)
    before = random_vectors(rng)
    phase = int(rng.integers(len(matrices)))
    after = before
    for index in range(phase, phase + rounds):
        after = matrices[index % len(matrices)] @ after
    return before, after


def _one_round(rng: np.random.Generator) -> Instance:
    """One mixing round, or sometimes unchanged vectors, which attain equality."""
    before, after = _one_peer_rounds(1, rng)
    if rng.random() < 0.5:
        before = after = random_vectors(rng) * np.array([1.0, -1.0, 1.0, -1.0])[:WORKERS, None]
    return Instance((DEVIATION, MIXED_DEVIATION), {"x": before, "y": after})


def _one_period(rng: np.random.Generator) -> Instance:
    _, after = _one_peer_rounds(len(period_matrices("one_peer_exponential", WORKERS)), rng)
    assert after.shape == (1, WORKERS, DIM)
    return Instance((MIXED_DEVIATION,), {"y": after})


NORM_SAMPLERS: dict[str, Sampler] = {
    "projection": _projection,
    "nonexpansive_deviation": _one_round,
    "finite_time_consensus": _one_period,
}


GROWTH = Scalar("growth")  # the largest modulus of D2's characteristic roots
U, SU, V, SV = map(Vector.deviation, ("u", "Su", "v", "Sv"))


def _ring_matrix(rng: np.random.Generator, high: float, low: float = 0.05) -> Floats:
    """Return a ring matrix (WORKERS, WORKERS) with a random edge weight in [low, high]."""
    eye = np.eye(WORKERS)
    weight = rng.uniform(low, high)
    return (1 - 2 * weight) * eye + weight * (np.roll(eye, 1, 0) + np.roll(eye, -1, 0))


def _gossip(rng: np.random.Generator) -> Instance:
    """A ring with a random self-weight, sometimes applied to its slowest mode."""
    matrix = _ring_matrix(rng, 0.45, low=0.1)
    left, values, _ = np.linalg.svd(matrix - 1 / WORKERS)
    before = random_vectors(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(left[:, :1], (1, WORKERS, DIM))
    vectors = {"x": before, "y": matrix @ before}
    return Instance((DEVIATION, MIXED_DEVIATION), vectors, {}, {"lam": float(values[0])})


def _sqrt_laplacian(rng: np.random.Generator) -> tuple[Floats, Floats, float]:
    """Return S = (I - W)^(1/2), the slowest or fastest mode of W (WORKERS, 1), and lam."""
    values, vectors = np.linalg.eigh(_ring_matrix(rng, 0.25))
    gaps = np.maximum(1 - values, 0)
    root = (vectors * np.sqrt(gaps)) @ vectors.T
    index = 0 if rng.random() < 0.5 else WORKERS - 2
    return root, vectors[:, index : index + 1], float(values[-2])


def _random_or_mode(rng: np.random.Generator, mode: Floats) -> Floats:
    if rng.random() < 0.5:
        return random_vectors(rng)
    return np.broadcast_to(mode, (1, WORKERS, DIM))


def _symmetric(rng: np.random.Generator) -> Instance:
    root, _, _ = _sqrt_laplacian(rng)
    u = random_vectors(rng)
    v = random_vectors(rng)
    vectors = {"u": u, "Su": root @ u, "v": v, "Sv": root @ v}
    return Instance((U, SU, V, SV), vectors)


def _root_lower_bound(rng: np.random.Generator) -> Instance:
    root, mode, lam = _sqrt_laplacian(rng)
    u = _random_or_mode(rng, mode)
    return Instance((U, SU), {"u": u, "Su": root @ u}, {}, {"lam": lam})


def _gossip_update(rng: np.random.Generator) -> Instance:
    """Random vectors, or the ring's fastest mode, which maximizes |(W - I) u|."""
    w = _ring_matrix(rng, 0.45)
    u = _random_or_mode(rng, np.array([1.0, -1, 1, -1])[:, None])
    laplacian_norm = float(np.linalg.norm(w - np.eye(WORKERS), 2))
    vectors = {"u": u, "update": w @ u - u}
    return Instance((U, stacked_vector("update")), vectors, {}, {LAPLACIAN_NORM: laplacian_norm})


def _root_upper_bound(rng: np.random.Generator) -> Instance:
    """As `_root_lower_bound`; the fastest mode of a ring with weights 1/4 has eigenvalue 0."""
    instance = _root_lower_bound(rng)
    if rng.random() < 0.5:
        u = np.broadcast_to(np.array([1.0, -1, 1, -1])[:, None], (1, WORKERS, DIM))
        instance.vectors = {"u": u, "Su": u}
    return instance


def _doubly_stochastic(rng: np.random.Generator) -> Instance:
    before = random_vectors(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(before[:, :1], before.shape)
    after = _ring_matrix(rng, 0.5) @ before
    return Instance((stacked_vector("u"), stacked_vector("Wu")), {"u": before, "Wu": after})


def _d2_growth(rng: np.random.Generator) -> Instance:
    """A random eigenvalue >= -1/3 and curvature, each sometimes at its lower limit."""
    eigenvalue = rng.uniform(-1 / 3, 1) if rng.random() < 0.5 else -1 / 3
    curvature = rng.uniform(0.01, 1.99) if rng.random() < 0.5 else 1e-9
    return Instance((GROWTH,), {}, {GROWTH: d2_spectral_radius(eigenvalue, curvature)})


def _push_sum(rng: np.random.Generator) -> Instance:
    """A random column-stochastic matrix, sometimes applied to its least contracted vector."""
    p = rng.uniform(0.1, 1, size=(WORKERS, WORKERS)) + np.eye(WORKERS)
    p /= p.sum(axis=0)
    phi = perron_vector(p)
    sqrt_phi = np.sqrt(phi)[:, None]
    before = random_vectors(rng) / sqrt_phi
    before = before - before.sum(axis=1, keepdims=True) * phi[:, None]
    if rng.random() < 0.5:
        centred = (p - phi[:, None]) / sqrt_phi * sqrt_phi.T
        mode = np.linalg.svd(centred)[2][0][:, None] * sqrt_phi
        before = np.broadcast_to(mode, (1, WORKERS, DIM))
    vectors = {"u": before / sqrt_phi, "Wu": p @ before / sqrt_phi}
    arguments = (stacked_vector("u"), stacked_vector("Wu"))
    return Instance(arguments, vectors, {}, {"lam": push_sum_rate(p)})


def _push_sum_weights(rng: np.random.Generator) -> Instance:
    """Ratios w_i^2 / phi_i in [1, imbalance^2], sometimes all at one endpoint."""
    deviation = random_vectors(rng)
    imbalance = rng.uniform(1.5, 3)
    ratios = rng.uniform(1, imbalance**2, size=(WORKERS, 1))
    ratios = (ratios, np.ones((WORKERS, 1)), np.full((WORKERS, 1), imbalance**2))[rng.integers(3)]
    vectors = {"u": np.sqrt(ratios) * deviation, "z": deviation}
    arguments = (stacked_vector("u"), stacked_vector("z"))
    return Instance(arguments, vectors, {}, {WEIGHT_IMBALANCE: imbalance})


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
    fixed = random_vectors(rng)
    gradients = random_vectors(rng)
    part = (Vector.mean, Vector.deviation)[rng.integers(2)]
    vectors = {"x": fixed, "u": _single_worker_updates(gradients), "g": gradients}
    broadcast = {name: np.broadcast_to(x, vectors["u"].shape) for name, x in vectors.items()}
    return Instance((part("x"), part("u"), part("g")), broadcast)


def _active_worker(part: Callable[[str], Vector]) -> Sampler:
    def draw(rng: np.random.Generator) -> Instance:
        gradients = random_vectors(rng)
        vectors = {"u": _single_worker_updates(gradients), "g": gradients}
        return Instance((part("u"), stacked_vector("g")), vectors, {}, {"n": WORKERS})

    return draw


def _pairwise_average(rng: np.random.Generator) -> Instance:
    """Pairwise averaging on each edge of a ring, sometimes applied to the slowest mode."""
    pairs = edges("ring", WORKERS)
    before = random_vectors(rng)
    if rng.random() < 0.5:
        wave = np.cos(2 * np.pi * np.arange(WORKERS) / WORKERS)
        before = np.broadcast_to(wave[:, None], (1, WORKERS, DIM))
    after = np.repeat(before, len(pairs), axis=0)
    for outcome, pair in zip(after, pairs, strict=True):
        outcome[pair] = outcome[pair].mean(axis=0)
    symbols = {"nu": measured_nu(pairs, WORKERS)}  # the expected contraction per step
    return Instance((DEVIATION, MIXED_DEVIATION), {"x": before, "y": after}, {}, symbols)


PAIRWISE_SAMPLERS: dict[str, Sampler] = {
    "active_unbiased": _random_worker,
    "active_mean": _active_worker(Vector.mean),
    "active_deviation": _active_worker(Vector.deviation),
    "random_mixing": _pairwise_average,
}
