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
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Any

import numpy as np
import sympy as sp

from theory.common import choices
from theory.proof.facts import Facts, ProofError, Scope, SquareRoot, depends_on_step
from theory.proof.forms import ONE, Atom, Base, Form, Inner, Norm, RootMeanSquare, Scalar, Vector
from theory.proof.runs import Array, SimulatedRun, deviation, dot, mean, next_step, sq_norm
from theory.proof.setting import ProofSetting
from theory.symbols import LOCALS, MEANING, workers, zeta2_star
from theory.testbed import Floats, Problem, Synthetic
from theory.testbed.recursions.simulate import gradient_draws, simulate
from theory.testbed.trial import Trial

TOLERANCE = 1e-11  # absolute; the quantities of a run are of order 1
_MAX_MAGNITUDE = 1e5  # beyond this or its inverse, a coefficient could hide an error
_OPERATIONS: dict[type, Callable[..., Any]] = {
    sp.Add: lambda *terms: sum(terms),
    sp.Mul: lambda *factors: math.prod(factors),
    sp.Pow: np.float_power,
    sp.Abs: np.abs,
    sp.exp: np.exp,
    sp.log: np.log,
}
_RUNS = 3
_GRADIENT_NORM = 0.6  # a run's gradients fall through this; the first is stretched to a larger clip
_INTEGER_RANGES = {
    "n": range(5, 18),
    "H": range(2, 9),
    choices.WARMUP_STEPS: range(2, 12),
    "tau": range(2, 8),
    "m": range(2, 6),  # the period of a time-varying graph
    "s": range(1, 5),
    "rounds": range(8, 13),
}
# A longer formula in these symbols could be right for all of their values above, and for no other.
_MAX_OCCURRENCES = 2
_INTEGERS = [workers, *(LOCALS[x] for x in (*_INTEGER_RANGES, "T", "t", "k") if x in LOCALS)]
# The parameters that a run can take from a single point of the domain.
_COUNTS = {workers.name, *_INTEGER_RANGES}
_REALS = {"mom", "a", choices.CONSENSUS_STEP}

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
        if self.gossip == choices.STALE_GOSSIP:
            return self.weighted(problem).with_shares(rng.dirichlet(np.ones(n)))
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
        if fields.get("topology") == "ring" and fields.get("gossip") != choices.PAIRWISE:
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
    oracle = trial.oracle()
    draws = gradient_draws(replace(trial, n=oracle.n), oracle)[0]
    run = SimulatedRun(trial, oracle, simulate(trial), draws, values)

    # The symbols that describe the start get their values from the run.
    initial = {
        "Delta": run.gap(run.virtual),
        "R2": sq_norm(run.virtual - run.x_star),
        zeta2_star.name: sq_norm(run.worker_grads(run.x_star)),
        choices.INITIAL_GRAD_ERROR: sq_norm(run.decompressed - run.g_exact),
        choices.INITIAL_SPREAD: np.sqrt(sq_norm(run.query - run.virtual)),  # per worker
        choices.INITIAL_MODEL_ERROR: np.sqrt(sq_norm(run.lr * run.compressor_inputs)),
    }
    return replace(run, values=values | {x: u[0].item() for x, u in initial.items()})


class Evaluator:
    """The values of a derivation's names on one run; an undefined name raises `ProofError`."""

    def __init__(self, setting: ProofSetting, facts: Facts, run: SimulatedRun) -> None:
        self.setting = setting
        self.facts = facts
        self.run = run
        self.line = 0  # the step under test, which may rely only on those before it
        self.steps = int(run.values["T"])
        self._values: dict[Base | Scalar, Array | None] = {ONE: run.scalar(1)}

    def __call__(self, term: Vector | Form | SquareRoot | Base | Atom | sp.Expr | Array) -> Array:
        """Return the value of `term` at every step."""
        match term:
            case np.ndarray():
                return term
            case int() | float():
                return self.run.scalar(term)
            case Vector() | Form():
                terms = (self(sp.sympify(c)) * self(x) for x, c in term.terms.items() if c != 0)
                return sum(terms, self.run.scalar(0))
            case SquareRoot():
                return np.asarray(np.sqrt(self(term.form)))
            case Inner():
                return dot(self(term.left), self(term.right))
            case Norm():
                return np.asarray(np.sqrt(sq_norm(self(term.base))))
            case RootMeanSquare():
                raise ProofError(f"{term} has no value at a single step")
            case Base() | Scalar():
                if term not in self._values:
                    # None marks a name that is being looked up, so that a cycle shows.
                    self._values[term] = None
                    try:
                        self._values[term] = self._look_up(term)
                    except ProofError:
                        del self._values[term]
                        raise
                if (found := self._values[term]) is None:
                    raise ProofError(f"the definition of {term} is circular")
                return found
        return self.run.scalar(self._evaluate(self.facts.expanded(term)))

    def _evaluate(self, expression: sp.Expr) -> Any:
        """Return a coefficient's value; ProofError if a test on runs could miss an error in it."""
        if expression.is_Symbol and expression == LOCALS.get(expression.name):
            return (
                getattr(self.run, expression.name)
                if depends_on_step(expression)
                else self.run.values[expression.name]
            )
        if expression.is_Number and expression.is_finite:
            if max(map(abs, sp.Rational(expression).as_numer_denom())) > _MAX_MAGNITUDE:
                raise ProofError(f"{expression} has too many digits to be tested on a run")
            return float(expression)

        if any(
            expression.count(x) > _MAX_OCCURRENCES
            for x in expression.free_symbols.intersection(_INTEGERS)
        ):
            raise ProofError(
                f"{expression} repeats an integer parameter too often to be tested on runs"
            )
        if expression.func not in _OPERATIONS:
            raise ProofError(f"{expression} has no value on a run")

        with np.errstate(all="ignore"):  # NaN equals nothing
            value = _OPERATIONS[expression.func](*map(self._evaluate, expression.args))
        if 0 < np.abs(value).max() < 1 / _MAX_MAGNITUDE or np.abs(value).max() > _MAX_MAGNITUDE:
            raise ProofError(f"{expression} is too small or too large to be tested on a run")
        return value

    def _look_up(self, name: Base | Scalar) -> Array:
        """Return the value of a name, as the setting or else the proof defines it."""
        definitions = self.facts.definitions
        if name.name in self.setting.notation:
            value = self.setting.notation[name.name].value(self.run)
        elif name in definitions:
            value = self(definitions[name])
            if TOLERANCE / 100 < np.abs(value).max() < 1 / _MAX_MAGNITUDE:
                raise ProofError(f"{name} is too small to be tested on a run")
        elif isinstance(name, Base) and name._replace(part="whole") in definitions:
            value = self(name._replace(part="whole"))
        else:
            raise ProofError(f"{name} is defined neither in the proof nor in the theorem's setting")

        if isinstance(name, Scalar):
            if value.shape[-2:] != (1, 1) or (value < -TOLERANCE).any():
                raise ProofError(f"{name} is not a non-negative number")
            return value
        if name.part == "whole":
            return value
        return mean(value) if name.part == "mean" else deviation(value)

    def equal(self, left: Any, right: Any, where: Array | bool = True) -> bool:
        """Return whether two terms agree at all steps t < T, or at those in the mask `where`."""
        difference = (self(left) - self(right))[..., (self.run.t < self.steps) & where, :, :]
        scale = self.run.trial.options.get("scale", 1.0)
        return bool((np.abs(difference) <= TOLERANCE * scale**2).all())

    def is_part_of(self, part: Any, stack: Any) -> bool:
        """Return whether `part` is `stack`, its mean or its deviation."""
        u = self(stack)
        return any(self.equal(part, candidate) for candidate in (u, mean(u), deviation(u)))

    def point(self, gap: Scalar) -> Array:
        """Return the point at which `gap` evaluates f - f*."""
        definition = self.setting.notation.get(getattr(gap, "name", ""))
        if definition is None or definition.point is None:
            raise ProofError(f"{gap} is not a value of f - f*")
        return definition.point(self.run)

    @cached_property
    def points(self) -> list[Array]:
        """The points at which a proof may take gradients."""
        run = self.run
        usual = [run.query, run.virtual, run.x_star, next_step(run.query), run.initial(run.virtual)]
        return usual + [point(run) for point in self.setting.points]

    def bounded_by(self, bound: sp.Expr) -> list[Atom]:
        """Return the atoms for which the proof has derived the constant `bound` at every step."""
        if depends_on_step(bound := self.facts.expand_bounds(bound)):
            return []

        atoms = []
        for atom, bounds in self.facts.bounds.items():
            for value, line in bounds:
                if value == bound and line.scope is Scope.ALWAYS and line.number < self.line:
                    atoms.append(atom)
                    break
        return atoms

    def is_predictable(self, vector: Vector, event: str) -> bool:
        """Return whether `vector` is fixed before `event`: "noise", "worker" or "compression".

        Everything recorded from the event onwards is replaced by NaN, which must not reach it.
        """
        run = self.run
        steps = run.t[self.steps - run.trial.H : self.steps]
        for t in steps:
            event_step = int(run.last_step[t]) if event == "compression" else int(t)
            event_step -= (
                run.trial.ssp_staleness or 0
            )  # a read of s rounds earlier may come later in time

            # How many steps after the event each recorded array depends on it.
            lags = {"query_points": int(not run.trial.ssp_staleness), "decompressed": 0}
            lags |= {"virtual_iterates": 1, "residuals": 1}
            lags |= dict.fromkeys(("gradients", "inputs"), int(event == "compression"))
            masked = {
                x: _nan_from(getattr(run.trajectory, x), event_step + lag)
                for x, lag in lags.items()
            }
            past = replace(run, trajectory=replace(run.trajectory, **masked))
            if event == "noise":  # the draws may be indices, so change them instead
                past = replace(
                    past,
                    draws=np.concatenate((run.draws[:event_step], run.draws[event_step - 1 : -1])),
                )
            if not self.equal(
                vector, Evaluator(self.setting, self.facts, past)(vector), run.t == t
            ):
                return False
        return True


def _nan_from(recorded: Array | None, step: int) -> Any:
    if recorded is None:
        return None
    masked = recorded.copy()
    masked[:, step:] = np.nan
    return masked
