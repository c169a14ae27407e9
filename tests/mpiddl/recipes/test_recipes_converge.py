"""Every recipe minimizes a large quadratic with its default options."""

import numpy as np
import pytest

from mpiddl import Diverged, Run, simulate
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.recipes import recipes

pytestmark = pytest.mark.slow

STEPS = 128
MAX_ERROR = 0.25  # of the first
# Error feedback delays updates, so the largest stable step depends on the problem.
SMALLER_RATES = {
    "accordion": 0.03,
    "dgc": 0.003,
    "power_sgd": 0.003,
    "qsparse_local_sgd": 0.05,
    "sketched_sgd": 0.03,
}
# So does ATOMO's, whose variance grows with a matrix's shorter side: here omega is 64.
SMALLER_RATES["atomo"] = 0.01
# Adam moves an entry by about its rate, so these get only a part of the way.
SMALL_ADAM_STEPS = ["diloco", "fedadam", *(name for name in recipes if "_loco_" in name)]


class Quadratic:
    """A matrix and a bias with curvatures of 0.5 to 1, and a first error of 1 in each entry."""

    name = "quadratic"
    seed = 0
    dtype = np.float32
    options = {}
    optimum = None
    layout = Layout(("matrix", "bias"), ((300, 260), (260,)))
    _rng = np.random.default_rng(0)
    curvature = _rng.uniform(0.5, 1, layout.size).astype(dtype)
    first, shift = _rng.standard_normal((2, layout.size), dtype)

    def __init__(self, workers):
        self.workers = workers

    def start(self):
        return self.first.copy()

    def batch(self, worker, step):
        return None

    def gradient(self, x, batch, out):
        yield from ((PARAMS_NEEDED, layer) for layer in (0, 1))
        out[...] = self.curvature * (x - self.first - self.shift)
        yield from ((GRAD_READY, layer) for layer in (1, 0))

    def loss(self, x):
        return float(np.mean((x - self.first - self.shift) ** 2))


def final_error(variant, steps=STEPS):
    """Train on as few workers as the variant needs, since more would average the noise away."""
    architecture = variant.architecture
    needs_others = hasattr(architecture, "graph") or getattr(architecture, "backup", 0)
    problem = Quadratic(3 if needs_others else 1)
    rounds = next(clock for clock in range(1, steps + 1) if variant.sync.start(clock) >= steps)
    try:
        results = simulate(Run(variant, problem, rounds, curve=False))
    except Diverged:
        return np.inf
    return max(problem.loss(result.x) for result in results)


@pytest.mark.filterwarnings("error::mpiddl.system.validation.ConvergenceWarning")
@pytest.mark.parametrize("name", [*recipes, "dore:block=256"])
def test_a_recipe_converges(name):
    text = f"{name}:{SMALLER_RATES[name]}" if name in SMALLER_RATES else name
    assert final_error(recipes.parse(text)) < (0.95 if name in SMALL_ADAM_STEPS else MAX_ERROR)


@pytest.mark.parametrize(
    "text",
    [
        *(f"{name}:bucket=0" for name in ("qsgd", "diana", "ecq_sgd", "fedpaq", "dore")),
        "dore:block=256,down=diff:scaled=no+terngrad:bucket=256",
    ],
)
def test_one_norm_for_the_model_or_an_unscaled_reply_diverges(text):
    assert final_error(recipes.parse(text)) > 1
