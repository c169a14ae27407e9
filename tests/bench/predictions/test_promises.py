"""The library keeps what `theory ask` promises, at the step size that it recommends.

The problem is a quadratic with exact constants. Errors are those of the workers' mean model, also
where a theorem bounds a virtual iterate. A loose bound could hide a factor of n in the step size,
so the distance that the model moves is compared with the theorem's recursion too.
"""

from functools import cache

import numpy as np
import pytest

import mpiddl
from mpiddl.problems.quadratic import Quadratic
from mpiddl.synchronization import rounds_in
from mpiddl_extras.rules.runs.lookup.matching import matching_theorem, on_same_algorithm
from theory.catalogue import THEOREMS
from theory.common.units import ALL_WORKERS
from theory.questions.ask import ask
from theory.statement import Assumption

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

N = 4
STEPS = 200
SIGMA2 = 0.05
ZETA2 = 0.01
CLIP = 0.5
SPECTRUM = np.linspace(0.5, 1, 8)
# The movement is measured in a short, slow run. Its gradients are then nearly equal, so that the
# errors of random compression average out.
SLOW_STEPS = 40
SLOWDOWN = 1000
MOVEMENT_FACTOR = 1.3  # allows for residuals and for EASGD's centre; a wrong unit is a factor of N

# Equally fast workers take turns.
DELAYS = {"tau": N - 1, "taumax": N - 1, "tauC": N - 1, "tauavg": N - 1}
WEIGHTS = {"pi1": 1, "pi2": 1, "pimax": 1, "Rw": 1, "Cw": 6, "Dw": 1, "Mw": 1}
SGD = "whole / sgd:{}"
MOMENTUM = "whole / momentum:{},beta=0.5"
SIGNS = "whole / signs:{}"
# Each variant with the constants of its compressor and order. The table finds its theorems.
VARIANTS = {
    f"bsp / allreduce / identity / {SGD}": {},
    f"local:4 / ps / identity / {SGD}": {},
    f"post_local:4,after=8 / allreduce / identity / {SGD}": {},
    f"bsp / gossip:ring / identity / {SGD}": {},
    f"bsp / gossip:ring,order=cta / identity / {SGD}": {},
    f"local:2 / gossip:ring,gamma=0.5 / identity / {SGD}": {},
    f"bsp / gossip:one_peer_exponential / identity / {SGD}": {},
    f"bsp / gossip:ring,gamma=0.02 / diff+topk:0.5 / {SGD}": {"delta": 0.5},
    f"bsp / dcd:ring / qsgd:64 / {SGD}": {"omega": 2 / 64**2},
    f"bsp / d2:ring / identity / {SGD}": {},
    f"bsp / tracking:ring / identity / {SGD}": {},
    f"local:2 / easgd / identity / {SGD}": {},
    f"bsp / allreduce / randk:0.5 / {SGD}": {"omega": 1},
    f"bsp / allreduce / randk:0.5,mask=shared / {SGD}": {"omega": 1},
    f"local:2 / allreduce / randk:0.5 / {SGD}": {"omega": 1},
    f"bsp / allreduce / diana+randk:0.5 / {SGD}": {"omega": 1},
    f"bsp / allreduce / diff+topk:0.5 / {SGD}": {"delta": 0.5},
    f"bsp / allreduce / ef+topk:0.5 / {SGD}": {"delta": 0.5},
    f"local:2 / allreduce / ef+topk:0.5 / {SGD}": {"delta": 0.5},
    f"bsp / ps:servers=1,down=diff+topk:0.5 / ef+topk:0.5 / {SGD}": {"delta": 0.5, "deltaS": 0.5},
    f"ssp:2 / allreduce / identity / {SGD}": {},
    f"bsp / allreduce / identity / {MOMENTUM}": {},
    f"local:2 / allreduce / identity / {MOMENTUM}": {},
    f"bsp / allreduce / identity / {SIGNS}": {},
    f"bsp / allreduce / signs / {SIGNS}": {},
    f"ssp:1 / ps / identity / {SGD}": {},
    f"asp / ps:servers=1 / identity / {SGD}": DELAYS,
    f"asp / ps:servers=1 / randk:0.5 / {SGD}": DELAYS | {"omega": 1},
    f"asp / ps:servers=1 / ef+topk:0.5 / {SGD}": DELAYS | {"delta": 0.5},
    f"ssp:1 / ps:servers=1 / identity / {SGD}": DELAYS,
}
# The theorems to which the table does not lead, with their variant and constants.
FURTHER = {
    **dict.fromkeys(
        ("async-nonconvex", "async-weighted", "async-convex", "async-sc-gap"),
        (f"ssp:1 / ps:servers=1 / identity / {SGD}", WEIGHTS),
    ),
    **dict.fromkeys(
        ("local-gd-bias", "composition-sc", "composition-sc-gap"),
        (f"local:4 / ps / identity / {SGD}", {"H": 4}),
    ),
    "gd-convex": (f"bsp / allreduce / identity / {SGD}", {}),
    "gossip-gd-bias": (f"bsp / gossip:ring / identity / {SGD}", {"lam": 1 / 3}),
    "cooperative-sgd": (f"local:2 / gossip:ring / identity / {SGD}", {"H": 2, "lam": 1 / 3}),
    "clipped-gd": (f"bsp / allreduce / identity / whole / clipped:{{}},norm={CLIP}", {}),
    "adpsgd-sync": (f"asp / pairwise:complete / identity / {SGD}", {"nu": 1 - 1 / (N - 1)}),
}
NEEDS_A_FINITE_SUM = {"bsp-sc-sampling"}
# Hypotheses of the theorems in which a step applies one gradient to a shared model.
ONE_GRADIENT = {
    Assumption.DELAYS,
    Assumption.ONE_IN_FLIGHT,
    Assumption.BOUNDED_STALENESS,
    Assumption.BOUNDED_DELAY,
    Assumption.GRADIENT_WEIGHTS,
}


class Recorded(Quadratic):
    """It keeps the models (STEPS, N, d) at which gradients are taken, and the sum of these."""

    def __init__(self, **noise):
        super().__init__("spec", N, 0, SPECTRUM, **noise)
        self.models = np.zeros((STEPS, N, len(SPECTRUM)))
        self.total = np.zeros(len(SPECTRUM))

    def batch(self, worker, step):
        return (step, worker), super().batch(worker, step)

    def gradient(self, x, batch, out):
        place, samples = batch
        yield from super().gradient(x, samples, out)
        self.models[place] = x
        self.total += out


@cache
def cases():
    """Return, for each theorem, a variant that it is about and the constants of that."""
    found = dict(FURTHER)
    for text, constants in VARIANTS.items():
        first, values = matching_theorem(mpiddl.Variant.parse(text.format(0.1)), N)
        for name in (first.name, *on_same_algorithm(first)):
            found.setdefault(name, (text, values | constants))
    return found


def recommends_a_step(theorem):
    return "gam" in theorem.symbol_names and theorem.measure.quantity != "GROWTH"


def error_of(theorem, problem, final, decay_per_step):
    v = problem.models.mean(axis=1)
    gradients = np.linalg.norm(SPECTRUM * v, axis=1)
    gaps = (SPECTRUM * v * v).sum(axis=1) / 2
    weights = decay_per_step ** np.arange(STEPS)[::-1]
    models = final if theorem.measure.name == "DIST_X" else final.mean(axis=0, keepdims=True)
    return {
        "GRADSQ": np.mean(gradients**2) * (2 if theorem.measure.name == "GRADSQ_XY" else 1),
        "GRAD1": np.abs(SPECTRUM * v).sum(axis=1).mean(),
        "CLIPPED_GRAD": np.mean(np.minimum(gradients, CLIP) * gradients),
        "GAP": gaps.mean(),
        "WEIGHTED_GAP": np.average(gaps, weights=weights),
        "LAST_GAP": problem.loss(final.mean(axis=0)),
        "DIST": (models**2).sum(axis=1).mean(),
    }[theorem.measure.quantity]


def trained(name):
    """Return the error over the promised one, and the model's movement over the theorem's."""
    theorem = THEOREMS[name]
    text, values = cases()[name]
    shares_model = bool(theorem.assumes & ONE_GRADIENT) and "n" not in theorem.symbol_names
    updates_per_step = N if shares_model or Assumption.UNIFORM_WORKER in theorem.assumes else 1

    # Ask, with the constants of the problem.
    sigma2 = SIGMA2 if theorem.symbol_names & {"sigma2", "s1"} else 0.0
    zeta2 = 0.0 if Assumption.IDENTICAL_OBJECTIVES in theorem.assumes else ZETA2
    known = {"L": 1, "Ltil": 1, "L1": SPECTRUM.sum(), "mu": SPECTRUM[0], "R2": 1}
    known |= {"Delta": SPECTRUM.mean() / 2, "G0": 1 + zeta2, "G2": 1 + sigma2 + zeta2, "Gmax2": 2}
    known |= {"sigma2": sigma2, "s1": (len(SPECTRUM) * sigma2) ** 0.5}
    known |= {"zeta2": zeta2, "zs": zeta2, "zmax2": N * zeta2, "zsmax2": N * zeta2}
    known |= {"H": 1, "lam": 0, "tau": 0, "mom": 0, "delta": 1, "Pw": N, **values}
    used = {x: value for x, value in known.items() if x in theorem.symbol_names}
    answer = ask(name, **used | {"n": N, "T": STEPS * updates_per_step})

    def train(lr, steps):
        problem = Recorded(sigma2=sigma2, zeta2=zeta2)
        variant = mpiddl.Variant.parse(text.format(lr))
        rounds = rounds_in(variant.sync, steps)
        run = mpiddl.Run(variant, problem, rounds, compute_seconds=1.0, curve=False)
        return problem, np.array([result.x for result in mpiddl.simulate(run)[:N]])

    decay = (1 - answer.step * SPECTRUM[0] / 2) ** updates_per_step
    error = error_of(theorem, *train(answer.lr, STEPS), decay)

    problem, final = train(answer.lr / SLOWDOWN, SLOW_STEPS)
    change = SLOWDOWN * (problem.start() - final.mean(axis=0))
    moved = change @ problem.total / (problem.total @ problem.total)
    per_gradient = answer.step / (1 if shares_model else N) / (1 - known["mom"])
    return answer.steps, error / max(answer.bound, 1e-28), moved / per_gradient


@pytest.mark.parametrize(
    "name", [x for x in THEOREMS if recommends_a_step(THEOREMS[x]) and x not in NEEDS_A_FINITE_SUM]
)
def test_the_library_keeps_the_promise(name):
    assert name in cases(), "add a variant for this theorem to VARIANTS or FURTHER"
    steps, error, movement = trained(name)

    assert steps == STEPS
    assert error <= 1
    if not any(x in cases()[name][0] for x in ("signs:", "clipped:")):  # these rescale gradients
        assert 1 / MOVEMENT_FACTOR < movement < MOVEMENT_FACTOR


def test_reading_lr_as_gam_breaks_a_promise_and_the_movement(monkeypatch):
    monkeypatch.setattr(type(ALL_WORKERS), "lr", lambda self, gam, workers: gam)
    _, error, movement = trained("asgd-nonconvex")

    assert error > 1
    assert movement == pytest.approx(1 / N, rel=0.01)
