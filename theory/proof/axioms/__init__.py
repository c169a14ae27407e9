"""The facts that proofs use without deriving them (axioms), one subject per module.

`Status.ASSUMED` marks an assumption, such as bounded variance. `Status.SAMPLED` marks a textbook
result that `theory.verify.samplers` tests on random instances. `Status.PROVED` marks an identity
proved in `theory.verify.identities`. Symbols are defined in `theory.symbols`.

Each axiom returns labelled terms and asserts that their sum is >= 0, or = 0 with `equality`. With
`averaged` it holds on average over t < T, with `weighted` on the average that has the weights
(1 - gam mu/2)^-t, and otherwise for every t. ubar is the mean of u over workers, and u~ its
deviation from that mean. `settings` has the kinds of recursion in which it holds
(`theory.proof.kinds`); the checker refuses it in any other.

An axiom is followed by its side condition, which says what its arguments must be in the algorithm
(`theory.proof.evaluator`). `base` defines both.

geometry, norms              inner products and norms
functions, sampling          smooth and convex functions, and finite sums of them
workers, compressors, signs  noise, heterogeneity, compression and signSGD
neighbours, pairwise         gossip and push-sum, and random pairs
delays, regret, stability    stale gradients, SSP's views, and roots of linear recursions
weights, turns               gradients with unequal weights, and workers with uneven turns
"""

from theory.proof.axioms import (  # noqa: F401 - each registers its axioms
    compressors,
    delays,
    functions,
    geometry,
    neighbours,
    norms,
    pairwise,
    regret,
    sampling,
    signs,
    stability,
    turns,
    weights,
    workers,
)
from theory.proof.axioms.base import AXIOMS, SIDE_CONDITIONS

__all__ = ["AXIOMS", "SIDE_CONDITIONS"]
