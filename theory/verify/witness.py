"""Simulated runs of a theorem's algorithm (recursion), to test the side conditions of its proof.

Side conditions are identities, such as "this vector is the step that the recursion takes". They
are tested at every step of a run, to rounding error, with no statistics. The runs are generic, so
that nothing holds by accident: the objectives are not quadratic and differ between workers, and
the runs share no parameter value. The values are drawn from a hash of the side conditions, so a
proof cannot be fitted to them: changing it changes them. The runs use `simulate`, as trials do.
"""

import hashlib
import math
import random
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

import numpy as np
import sympy as sp

from theory.common import choices
from theory.proof.facts import Facts, SquareRoot
from theory.proof.forms import Form, Vector
from theory.proof.runs import SimulatedRun, deviation, sq_norm
from theory.proof.setting import ProofSetting, Value
from theory.symbols import MEANING, workers, zeta2_star
from theory.testbed import Floats, Problem, Synthetic
from theory.testbed.algorithms import Pairwise
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.testbed.weights import WeightedProblem

_RUNS = 3
_GRADIENT_NORM = 0.6  # a run's gradients fall through this; the first is stretched to a larger clip
_INTEGER_RANGES = {  # the evaluator limits how often a coefficient has each of these symbols
    "n": range(5, 18),
    "H": range(2, 9),
    choices.WARMUP_STEPS: range(2, 12),
    "tau": range(2, 8),
    "m": range(2, 6),  # the period of a time-varying graph
    "s": range(1, 5),
    "rounds": range(8, 13),
}
# The parameters that a run can take from a single point of the domain.
_COUNTS = {workers.name, *_INTEGER_RANGES}
_REALS = {"mom", "a", choices.CONSENSUS_STEP}

# The vectors that give the workers' initial errors. Their norms are means over the workers.
_INITIAL_ERRORS: dict[str, Value] = {
    choices.INITIAL_GRAD_ERROR: lambda r: r.decompressed - r.g_exact,
    choices.INITIAL_SPREAD: lambda r: r.query - r.virtual,
    choices.INITIAL_MODEL_ERROR: lambda r: r.lr * r.compressor_inputs,
}

Fixed = tuple[tuple[str, float], ...]  # values of parameters, by name


@dataclass(frozen=True)
class GenericProblem(Synthetic):
    """f_i = sum_j a_ij (sqrt(1 + x_j^2) - 1) + <b_i, x>, where the b_i sum to 0.

    With a `scale`, the first term is stretched: its curvature stays, and its gradients grow.
    """

    a: Floats
    b: Floats
    scale: float = 1.0

    @property
    def x0(self) -> Floats:
        """The common initial point, (d,)."""
        return np.linspace(-0.7, 1.3, self.d) * self.radius

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        return np.asarray(self.scale**2 * (np.hypot(1, v / self.scale) - 1) @ self.a.mean(axis=0))

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return np.asarray(self.a.mean(axis=0) * v / np.hypot(1, v / self.scale))

    def gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y_i): (..., n, d) -> (..., n, d)."""
        return np.asarray(self.a * y / np.hypot(1, y / self.scale) + self.b)


class _GenericTrial(Trial):
    """A trial on `GenericProblem`; `options` holds the symbols' values."""

    def oracle(self) -> Problem:
        n = self.objectives
        d = 6 if self.compressor == "qsgd" else max(6, 2 * self.k)  # a sparsifier drops entries
        values = self.options
        rng = np.random.default_rng(values["seed"])
        a, b = rng.uniform(0.3, 1, (2, 1 if values["identical"] else n, d))
        a = np.broadcast_to(a, (n, d))

        problem = GenericProblem(
            n=n,
            d=d,
            L=1.0,
            sigma2=values["sigma2"],
            zeta2=0.0,
            radius=(values["R2"] + 1) * values["scale"],
            a=a,
            b=deviation(b),
            scale=values["scale"],
        )
        if isinstance(weighted := self.with_weights(problem), WeightedProblem):
            return weighted.with_shares(rng.dirichlet(np.ones(n)))
        return problem

    def step_sizes(self) -> Floats:
        if self.step_offset is None:
            return super().step_sizes()
        return np.asarray(1 / (self.options["mu"] * (np.arange(self.T) + self.step_offset)))


def fingerprint(facts: Facts) -> str:
    """Return a hash of all that runs test in a derivation; it is the same in every process."""

    def text(term: object) -> str:
        match term:
            case SquareRoot():
                return f"sqrt({text(term.form)})"
            case Vector() | Form():
                return str(sorted(f"{text(sp.sympify(c))} {x!r}" for x, c in term.terms.items()))
            case sp.Expr():
                return str(facts.expanded(term))
        return repr(term)

    conditions = [
        (obligation.name, *map(text, obligation.arguments)) for obligation in facts.obligations
    ]
    return hashlib.sha256(repr(conditions).encode()).hexdigest()


def fixed_parameters(point: Mapping[sp.Symbol, sp.Expr]) -> Fixed:
    """Return the algorithm's parameters to which `point` gives a number."""
    counts = [(x.name, int(y)) for x, y in point.items() if x.name in _COUNTS and y.is_Integer]
    reals = [(x.name, float(y)) for x, y in point.items() if x.name in _REALS and y.is_Rational]
    return (*counts, *reals)


@lru_cache(maxsize=16)
def generic_runs(
    setting: ProofSetting, identical: bool, seed: str = "", fixed: Fixed = ()
) -> tuple[SimulatedRun, ...]:
    """Run the recursion with parameters drawn from `seed`; with `identical`, all f_i = f."""
    rng = random.Random(seed)
    counts = {name: rng.sample(allowed, _RUNS) for name, allowed in _INTEGER_RANGES.items()}
    given = {"n" if name == workers.name else name: value for name, value in fixed}
    chosen = ({name: drawn[i] for name, drawn in counts.items()} | given for i in range(_RUNS))
    return tuple(_run(setting, identical, x, rng, i > 0) for i, x in enumerate(chosen))


def _run(
    setting: ProofSetting,
    identical: bool,
    chosen: dict[str, Any],
    rng: random.Random,
    asymmetric: bool,
) -> SimulatedRun:
    """Run the recursion once with the `chosen` values, and random ones for other symbols."""
    # A symbol that does not affect the run gets an arbitrary value, never a neutral one like H = 1.
    values: dict[str, Any] = {name: rng.uniform(0.3, 0.8) for name in (*MEANING, "growth")}
    chosen = {"a": rng.uniform(9, 14), "gam": rng.uniform(0.06, 0.12)} | chosen
    parameters = setting.parameters
    values |= {name: chosen[name] for name in ("n", "gam", *parameters) if name in chosen}
    if "m" in parameters:
        values["n"] = 2 ** values["m"]

    fields = dict(setting.trial_fields)
    if asymmetric:  # nothing may rely on a symmetric W or an orthogonal residual
        if fields.get("topology") == "ring" and not isinstance(setting.algorithm, Pairwise):
            fields["topology"] = "exponential"
        if fields.get("compressor") == "topk":
            fields["compressor"] = "damped"

    # The run goes on beyond T, so that the last steps have their successors.
    n = values["n"]
    period = fields.get("H", 1) if fields.get("H", 1) > 1 else chosen["H"]
    has_warmup = choices.WARMUP_STEPS in parameters
    warmup = values[choices.WARMUP_STEPS] if has_warmup else fields.get("warmup", 0)
    values["T"] = warmup + chosen["rounds"] * period
    steps = values["T"] + (3 + chosen["tau"] // period) * period

    if workers.name in parameters:  # a server that applies one gradient per step
        s = chosen["s"]
        values |= {workers.name: n, "n": 1, "s": s, "tau": (2 * s + 1) * (n - 1)}
        steps = n * math.ceil(steps / n)
    fields = setting.fields_at(values, fields)

    if "problem" in fields:
        trial = Trial("", n=n, T=steps, lr=values["gam"], seeds=1, **fields)
    else:
        sigma2 = values["sigma2"] if "sigma2" in parameters else 0.0
        options = values | {"identical": identical, "sigma2": sigma2, "seed": rng.getrandbits(32)}
        options["scale"] = 1.0 if asymmetric else max(1.0, fields.get("clip", 0) / _GRADIENT_NORM)
        trial = _GenericTrial("", "generic", n, steps, values["gam"], options, seeds=1, **fields)
    run = SimulatedRun(trial, trial.oracle(), simulate(trial), values, 0, setting.has_rounds)

    # The symbols that describe the start get their values from the run.
    initial = {
        "Delta": run.gap(run.virtual),
        "R2": sq_norm(run.virtual - run.x_star),
        zeta2_star.name: sq_norm(run.worker_grads(run.x_star)),
    }
    values |= {name: by_step[0].item() for name, by_step in initial.items()}
    return replace(run, values=values | initial_errors([run], _INITIAL_ERRORS))


def initial_errors(runs: Sequence[SimulatedRun], names: Collection[str]) -> dict[str, float]:
    """Return those of G0, C0 and B0 that are among `names`, in expectation over the runs."""
    found = {}
    for name in _INITIAL_ERRORS.keys() & names:
        square = float(np.mean([sq_norm(_INITIAL_ERRORS[name](run)[0]) for run in runs]))
        found[name] = square if name == choices.INITIAL_GRAD_ERROR else math.sqrt(square)
    return found
