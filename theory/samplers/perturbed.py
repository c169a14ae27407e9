"""Random instances of the axioms in `theory.axioms.perturbed`."""

import numpy as np

from theory.proof.forms import Scalar, Vector
from theory.samplers.instances import ENTRIES, SMOOTHNESS, WORKERS, Instance, Sampler, points


def _three_points(rng: np.random.Generator) -> Instance:
    """f_i = <a_i, phi(x)> + <b_i, x> with phi = x^2 / 2 or log cosh x; the b_i sum to 0."""
    a = SMOOTHNESS * rng.choice([0, 0.3, 1], size=(WORKERS, ENTRIES)) ** rng.integers(2)
    v, y, b = points(rng)[:, :1], points(rng), points(rng)
    phi, slope = (v**2 / 2, y) if rng.random() < 0.5 else (np.log(np.cosh(v)), np.tanh(y))
    gap, stacks = Scalar("gap"), {"g": a * slope + b - b.mean(axis=1), "z": v + 0 * y, "r": y - v}
    arguments = (gap, Vector.mean("g"), Vector.mean("z"), Vector.stack("r"))
    return Instance(arguments, stacks, {gap: float((a * phi).sum()) / WORKERS}, {"L": SMOOTHNESS})


def _masked(rng: np.random.Generator) -> Instance:
    """Random masks; sometimes full ones on equal vectors."""
    u, masks = points(rng), rng.integers(-1, 2, size=(WORKERS, WORKERS, ENTRIES))
    if rng.random() < 0.5:
        u[:], masks[:] = u[:, :1], 1
    stacks = {"u": u, "m": (masks * u).mean(axis=1)[None]}
    return Instance((Vector.stack("u"), Vector.stack("m")), stacks)


PERTURBED_SAMPLERS: dict[str, Sampler] = {"three_point": _three_points, "masked_mean": _masked}
