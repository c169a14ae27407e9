"""Random instances of the axioms on norms, mixing matrices and pairwise gossip.

The matrices are W, the push-sum matrix P with Perron vector phi, and S = (I - W)^(1/2). A mode is
an eigenvector. For pairwise gossip, the outcomes enumerate all active workers or all edges.
"""

from collections.abc import Callable

import numpy as np

from theory.dynamics.decentralized import d2_spectral_radius
from theory.dynamics.graph_constants import contraction, perron
from theory.mixing import cycle, edges, measured_nu
from theory.proof.bounds import whole_stack
from theory.proof.forms import Scalar, Vector
from theory.samplers.instances import ENTRIES, WORKERS, Floats, Instance, Sampler, points

MEAN, DEVIATION, AFTER = Vector.mean("x"), Vector.deviation("x"), Vector.deviation("y")


def _parts(rng: np.random.Generator) -> Instance:
    """A random stack, sometimes reduced to its mean or its deviation from the mean."""
    stack, part = points(rng), (MEAN, DEVIATION)[rng.integers(2)]
    mean = stack.mean(axis=1, keepdims=True)
    if rng.random() < 0.5:
        stack = np.broadcast_to(mean, stack.shape) if part is MEAN else stack - mean
    return Instance((whole_stack("x"), part), {"x": stack})


def _one_peer_rounds(mixings: int, rng: np.random.Generator) -> tuple[Floats, Floats]:
    """Return a stack before and after `mixings` one-peer rounds, starting at a random phase."""
    matrices = cycle("one_peer_exponential", WORKERS)
    before, first = points(rng), int(rng.integers(len(matrices)))
    after = before
    for index in range(first, first + mixings):
        after = matrices[index % len(matrices)] @ after
    return before, after


def _one_round(rng: np.random.Generator) -> Instance:
    """One mixing round, or sometimes an unchanged stack, which attains equality."""
    before, after = _one_peer_rounds(1, rng)
    if rng.random() < 0.5:
        before = after = points(rng) * np.array([1.0, -1.0, 1.0, -1.0])[:WORKERS, None]
    return Instance((DEVIATION, AFTER), {"x": before, "y": after})


def _one_period(rng: np.random.Generator) -> Instance:
    _, after = _one_peer_rounds(len(cycle("one_peer_exponential", WORKERS)), rng)
    assert after.shape == (1, WORKERS, ENTRIES)
    return Instance((AFTER,), {"y": after})


NORM_SAMPLERS: dict[str, Sampler] = {
    "projection": _parts,
    "nonexpansive_deviation": _one_round,
    "finite_time_consensus": _one_period,
}


GROWTH = Scalar("growth")  # the largest modulus of D2's characteristic roots
# Two vectors, each with its product with S.
U, SU, V, SV = (Vector.deviation(name) for name in "usvt")


def _ring(rng: np.random.Generator, high: float, low: float = 0.05) -> Floats:
    """Return a ring matrix (WORKERS, WORKERS) with a random edge weight in [low, high]."""
    eye, weight = np.eye(WORKERS), rng.uniform(low, high)
    return (1 - 2 * weight) * eye + weight * (np.roll(eye, 1, 0) + np.roll(eye, -1, 0))


def _gossip(rng: np.random.Generator) -> Instance:
    """A ring with a random self-weight, sometimes applied to its slowest mode."""
    matrix = _ring(rng, 0.45, low=0.1)
    left, values, _ = np.linalg.svd(matrix - 1 / WORKERS)
    before = points(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(left[:, :1], (1, WORKERS, ENTRIES))
    stacks = {"x": before, "y": matrix @ before}
    return Instance((DEVIATION, AFTER), stacks, {}, {"lam": float(values[0])})


def _root(rng: np.random.Generator) -> tuple[Floats, Floats, float]:
    """Return S = (I - W)^(1/2), the slowest or fastest mode of W (WORKERS, 1), and lam."""
    values, vectors = np.linalg.eigh(_ring(rng, 0.25))
    root = (vectors * np.sqrt(np.maximum(1 - values, 0))) @ vectors.T
    which = 0 if rng.random() < 0.5 else WORKERS - 2
    return root, vectors[:, which : which + 1], float(values[-2])


def _stack(rng: np.random.Generator, mode: Floats) -> Floats:
    """Return a random stack, or one along `mode`."""
    if rng.random() < 0.5:
        return points(rng)
    return np.broadcast_to(mode, (1, WORKERS, ENTRIES))


def _symmetric(rng: np.random.Generator) -> Instance:
    root, _, _ = _root(rng)
    u, v = points(rng), points(rng)
    stacks = {"u": u, "s": root @ u, "v": v, "t": root @ v}
    return Instance((U, SU, V, SV), stacks)


def _times_root(rng: np.random.Generator) -> Instance:
    root, mode, lam = _root(rng)
    u = _stack(rng, mode)
    return Instance((U, SU), {"u": u, "s": root @ u}, {}, {"lam": lam})


def _gossip_update(rng: np.random.Generator) -> Instance:
    """A random stack, or the ring's fastest mode, which maximizes |(W - I) u|."""
    w = _ring(rng, 0.45)
    u = _stack(rng, np.array([1.0, -1, 1, -1])[:, None])
    laplacian_norm = float(np.linalg.norm(w - np.eye(WORKERS), 2))
    stacks = {"u": u, "s": w @ u - u}
    return Instance((U, whole_stack("s")), stacks, {}, {"bW": laplacian_norm})


def _attained(rng: np.random.Generator) -> Instance:
    """As `_times_root`; the fastest mode of a ring with weights 1/4 has eigenvalue 0."""
    instance = _times_root(rng)
    if rng.random() < 0.5:
        u = np.broadcast_to(np.array([1.0, -1, 1, -1])[:, None], (1, WORKERS, ENTRIES))
        instance.stacks = {"u": u, "s": u}
    return instance


def _doubly_stochastic(rng: np.random.Generator) -> Instance:
    """A random stack, sometimes identical across workers."""
    before = points(rng)
    if rng.random() < 0.5:
        before = np.broadcast_to(before[:, :1], before.shape)
    after = _ring(rng, 0.5) @ before
    return Instance((whole_stack("u"), whole_stack("s")), {"u": before, "s": after})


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
    scaled = np.sqrt(phi)[:, None]
    before = points(rng) / scaled
    before = before - before.sum(axis=1, keepdims=True) * phi[:, None]
    if rng.random() < 0.5:
        centred = (p - phi[:, None]) / scaled * scaled.T
        mode = np.linalg.svd(centred)[2][0][:, None] * scaled
        before = np.broadcast_to(mode, (1, WORKERS, ENTRIES))
    stacks = {"u": before / scaled, "s": p @ before / scaled}
    arguments = (whole_stack("u"), whole_stack("s"))
    return Instance(arguments, stacks, {}, {"lam": contraction(p)})


def _weights(rng: np.random.Generator) -> Instance:
    """Ratios w_i^2 / phi_i in [1, skew^2], sometimes all at one endpoint."""
    deviation, skew = points(rng), rng.uniform(1.5, 3)
    ratios = rng.uniform(1, skew**2, size=(WORKERS, 1))
    ratios = (ratios, np.ones((WORKERS, 1)), np.full((WORKERS, 1), skew**2))[rng.integers(3)]
    stacks = {"u": np.sqrt(ratios) * deviation, "s": deviation}
    return Instance((whole_stack("u"), whole_stack("s")), stacks, {}, {"skew": skew})


NEIGHBOUR_SAMPLERS: dict[str, Sampler] = {
    "mixing": _gossip,
    "nonexpansive_mixing": _doubly_stochastic,
    "gossip_update": _gossip_update,
    "symmetric": _symmetric,
    "root_upper_bound": _attained,
    "root_lower_bound": _times_root,
    "d2_stable_modes": _d2_growth,
    "push_sum_contraction": _push_sum,
    "min_weight": _weights,
    "max_weight": _weights,
}


def _single_worker_updates(gradients: Floats) -> Floats:
    """Return the update for each active worker, (n, n, d), from gradients (1, n, d)."""
    return WORKERS * np.eye(WORKERS)[:, :, None] * gradients


def _random_worker(rng: np.random.Generator) -> Instance:
    """The mean or deviation of the update of a uniformly sampled worker."""
    known, gradients = points(rng), points(rng)
    build = (Vector.mean, Vector.deviation)[rng.integers(2)]
    stacks = {"x": known, "u": _single_worker_updates(gradients), "g": gradients}
    every = {name: np.broadcast_to(stack, stacks["u"].shape) for name, stack in stacks.items()}
    return Instance((build("x"), build("u"), build("g")), every)


def _active_worker(part: Callable[[str], Vector]) -> Sampler:
    def draw(rng: np.random.Generator) -> Instance:
        gradients = points(rng)
        stacks = {"u": _single_worker_updates(gradients), "g": gradients}
        return Instance((part("u"), whole_stack("g")), stacks, {}, {"n": WORKERS})

    return draw


def _pairwise_average(rng: np.random.Generator) -> Instance:
    """Pairwise averaging on each edge of a ring, sometimes applied to the slowest mode."""
    pairs = edges("ring", WORKERS)
    before = points(rng)
    if rng.random() < 0.5:
        wave = np.cos(2 * np.pi * np.arange(WORKERS) / WORKERS)
        before = np.broadcast_to(wave[:, None], (1, WORKERS, ENTRIES))
    after = np.repeat(before, len(pairs), axis=0)
    for outcome, pair in zip(after, pairs, strict=True):
        outcome[pair] = outcome[pair].mean(axis=0)
    nu = measured_nu(pairs, WORKERS)
    return Instance((DEVIATION, AFTER), {"x": before, "y": after}, {}, {"nu": nu})


PAIRWISE_SAMPLERS: dict[str, Sampler] = {
    "active_unbiased": _random_worker,
    "active_mean": _active_worker(Vector.mean),
    "active_deviation": _active_worker(Vector.deviation),
    "random_mixing": _pairwise_average,
}
