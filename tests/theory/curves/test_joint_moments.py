"""The blocked, lazily mirrored covariance against a plain matrix."""

import numpy as np
import pytest

from theory.curves.gaussian import Affine
from theory.curves.moments import JointMoments

D, SINGLES, GROUP = 3, 4, 3


def linear_part(factor, targets, sources):
    if isinstance(factor, Affine):
        weights = np.eye(targets) if sources > 1 else np.ones((targets, 1))
        return np.einsum("kj,kab->kajb", weights, factor.jacobian).reshape(targets * D, -1)
    weights = factor if isinstance(factor, np.ndarray) else factor * np.eye(targets)
    return np.kron(weights, np.eye(D))


def assigned(covariance, target, terms, span):
    """Return the plain covariance matrix after an assignment."""
    entries = np.arange(len(covariance)).reshape(-1, D)
    count = target.stop - target.start
    new_rows = np.zeros((count * D, len(covariance)))
    noise = np.zeros_like(covariance)
    for factor, source in terms:
        new_rows[:, entries[source].ravel()] += linear_part(factor, count, len(entries[source]))
        if isinstance(factor, Affine):
            for vector, block in zip(entries[target], factor.noise, strict=True):
                noise[np.ix_(vector, vector)] += block
    matrix = np.eye(len(covariance))
    matrix[entries[target, span].ravel()] = new_rows[entries[:count, span].ravel()]
    return matrix @ covariance @ matrix.T + noise


def affine(rng, count):
    root = rng.normal(size=(count, D, D))
    return Affine(np.zeros((count, D)), rng.normal(size=(count, D, D)) / 3, root @ root.mT)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_assignments_give_the_plain_covariance(seed):
    rng = np.random.default_rng(seed)
    moments = JointMoments(D)
    singles = [moments.new() for _ in range(SINGLES)]
    group = moments.new(count=GROUP)
    covariance = np.zeros(((SINGLES + GROUP) * D,) * 2)
    for _ in range(200):
        x, y, z = (singles[index] for index in rng.permutation(SINGLES)[:3])
        if rng.random() < 0.1:
            moments.release(x)
            assert moments.new() == x
            covariance = assigned(covariance, x, [(0, x)], slice(None))
        assignments = [
            (x, [(affine(rng, 1), y), (0.5, x)], slice(None)),
            (x, [(1, y)], slice(None)),
            (x, [(1, x), (-0.3, y), (0.2, z)], slice(1, None)),
            (x, [(1, y)], slice(1)),
            (x, [(rng.normal(size=(1, GROUP)) / 2, group)], slice(None)),
            (group, [(affine(rng, GROUP), x), (0.7, group)], slice(None)),
            (group, [(affine(rng, GROUP), group)], slice(None)),
            (group, [(rng.normal(size=(GROUP, GROUP)) / 2, group)], slice(None)),
        ]
        target, terms, span = assignments[rng.integers(len(assignments))]
        moments.assign(target, *terms, span=span)
        covariance = assigned(covariance, target, terms, span)
        blocks = covariance.reshape(-1, D, SINGLES + GROUP, D)
        expected = [blocks[index, :, index] for index in range(SINGLES + GROUP)]
        actual = moments.marginal(slice(0, SINGLES + GROUP))[1]
        np.testing.assert_allclose(actual, expected, atol=1e-9 * np.abs(covariance).max())


def test_rounding_errors_do_not_grow_when_terms_cancel():
    """As in AD-PSGD, a message is added to a model and a difference of models is the next one."""
    rng = np.random.default_rng(0)
    moments = JointMoments(D)
    x, y, message = moments.new(), moments.new(), moments.new()
    covariance = np.zeros((3 * D, 3 * D))
    for _ in range(100):
        for target, terms in [
            (x, [(affine(rng, 1)._replace(jacobian=0.99 * np.eye(D)[None]), x)]),
            (x, [(1, x), (affine(rng, 1).scaled(0.01), y)]),
            (message, [(0.5, x), (-0.5, y)]),
            (x, [(1, x), (-1, message)]),
            (y, [(1, y), (1, message)]),
        ]:
            moments.assign(target, *terms)
            covariance = assigned(covariance, target, terms, slice(None))
    np.testing.assert_allclose(moments.marginal(x)[1][0], covariance[:D, :D], atol=1e-10)
