"""What a theorem promises for given constants: step size, iterations and the dominating term.

Constants have the names of `theory.symbols`. The floor of a bound is its limit as T grows.
"""

import math
from dataclasses import dataclass, field

import sympy as sp
from scipy.optimize import minimize_scalar

from mpiddl_extras.logs.bound import (
    INITIAL_ERRORS,
    MAX_STEPS,
    STABILITY_MEASURES,
    Bound,
    evaluate,
    symbol_names,
)
from mpiddl_extras.logs.constants import (
    describe,
    find_theorem,
    number_of_workers,
    validate,
    with_gam_for_lr,
)
from theory.common.errors import InputError
from theory.statement import Measure
from theory.symbols import sigma2_star, sigma_l1, workers, zeta2_star
from theory.theorem import Theorem

SYMBOLS_BY_CAUSE = {
    "gradient noise": {"sigma2", sigma2_star.name, sigma_l1.name},
    "gradient size": {"G2"},
    "heterogeneity": {"zeta2", zeta2_star.name},
    "local steps": {"H"},
    "staleness": {"tau", "taumax", "tauavg", "s", workers.name},
    "compression": {"omega", "delta"},
    "graph": {"lam", "nu", "m"},
    "momentum": {"mom"},
}
WORST_CASE_NOTE = (
    "T is the worst case over all problems with these constants; a real run with a larger step "
    "can need hundreds of times fewer"
)


@dataclass(frozen=True)
class Term:
    """A summand of a bound, what causes it, and its fraction of the sum."""

    formula: str
    cause: str
    fraction: float


@dataclass
class Answer:
    """The result of `ask`; a field is None where it does not apply.

    Parameters
    ----------
    theorem, quantity : str
        The theorem's name and what it bounds.
    admissible, largest_step
        The step sizes that meet the conditions, as text, and their supremum.
    step, tuned
        The step size, and whether it was chosen to minimize the bound.
    schedule
        The step sizes, where the theorem prescribes them.
    epsilon, iterations
        The target and the first T at which the bound reaches it.
    T, bound, floor
        The given T or else `iterations`, the bound there, and its limit at this step size.
    formula_step, formula_iterations
        The same for the theorem's closed-form step size and rate, which are more conservative.
    terms
        Summands of the closed-form rate if it is used, else of the bound; the largest is first.
    workers, lr, steps
        The run of the library that `step` and `T` stand for: its workers, the step size of its
        variant, and the steps of each worker.
    """

    theorem: str
    quantity: str
    admissible: str | None = None
    largest_step: float | None = None
    step: float | None = None
    tuned: bool = False
    schedule: str | None = None
    epsilon: float | None = None
    iterations: int | None = None
    T: int | None = None
    bound: float | None = None
    floor: float | None = None
    formula_step: float | None = None
    formula_iterations: int | None = None
    terms: list[Term] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    workers: int | None = None
    lr: float | None = None
    steps: int | None = None

    @property
    def unreachable(self) -> bool:
        """Whether the bound stays above the target."""
        return self.epsilon is not None and self.iterations is None


def ask(theorem: str, epsilon: float | None = None, **constants: float) -> Answer:
    """Return the step size and iterations with which a theorem's bound reaches `epsilon`.

    The step size is tuned unless the theorem's `gam` or a variant's `lr` is given. With `T`, the
    bound is evaluated there.

    >>> from theory.questions.ask import ask
    >>> ask("bsp-convex", 0.01, L=1, R2=1, sigma2=1, n=8).iterations
    1250

    Raises
    ------
    InputError
        If constants are missing or violate a condition; the message names all of them.
    """
    named = find_theorem(theorem)
    given = validate(constants)
    chosen = named.for_constants(given)
    n = number_of_workers(given)
    values, notes = with_gam_for_lr(chosen, given, n)
    if chosen is not named:
        notes.append(f"{named.name} needs zeta2; with G2, this is the answer of {chosen.name}")

    try:
        answer = _answer(chosen, epsilon, values)
    except InputError as error:
        raise InputError("\n  ".join([str(error), *notes])) from None
    answer.notes += notes

    # The same in the library's units.
    units = chosen.units
    if units.counts_gradients:
        answer.notes.append("T counts the gradients of all workers together")
    if units.counts_gradients and n is None:
        answer.notes.append(f"in mpiddl, {units}; add n=... to have them converted")
        return answer
    answer.workers = n
    if answer.step is not None:
        answer.lr = units.lr(answer.step, n or 1)
    if answer.T is not None:
        answer.steps = -(-answer.T // units.updates_per_step(n or 1))  # rounded up
    return answer


def _answer(chosen: Theorem, epsilon: float | None, values: dict[str, float]) -> Answer:
    """Answer in the theorem's own units."""
    if epsilon is None:
        epsilon = values.pop("eps", None)
    if epsilon is not None and not 0 < epsilon < math.inf:
        raise InputError(f"--epsilon must be a positive number, got {epsilon:g}")

    # A step size 1 / (mu (a + t)) gets the least offset a that the theorem allows.
    notes = []
    for condition in chosen.conditions:
        if isinstance(condition, sp.Ge) and str(condition.lhs) == "a" and "a" not in values:
            if symbol_names(condition.rhs) <= set(values):
                values["a"] = evaluate(condition.rhs, values)
                notes.append(f"a = {values['a']:g} gives the largest admissible steps: {condition}")

    # What can be said without a number of steps.
    bound = Bound(chosen, values)
    _require_applicable(bound)
    answer = Answer(chosen.name, chosen.measure_text, bound.step_range or None, bound.largest_step)
    answer.notes += notes
    used = bound.symbols | ({"L", "n"} if chosen.units.counts_gradients else {"L"})
    if unused := sorted(set(bound.values) - used):
        answer.notes.append(f"{chosen.name} does not use {', '.join(unused)}")
    if "gam" in bound.symbols:
        answer.step = values.get("gam")
        answer.tuned = "gam" not in values
    else:
        answer.schedule = chosen.statement
    if chosen.measure in STABILITY_MEASURES:
        answer.notes.append("this theorem states which step sizes are stable; it gives no rate")
        return answer

    def tuned_at(steps: int) -> dict[str, float]:
        return {"T": steps, "gam": _best_step(bound, steps)} if answer.tuned else {"T": steps}

    # The steps that reach epsilon.
    if epsilon is not None:
        answer.epsilon = epsilon
        answer.iterations = bound.min_steps(lambda T: bound(**tuned_at(T)) <= epsilon * (1 + 1e-12))
        if answer.iterations:
            answer.notes.append(WORST_CASE_NOTE)
    answer.T = int(values["T"]) if "T" in values else answer.iterations
    if answer.unreachable:
        limit = tuned_at(bound.round_up(MAX_STEPS))
        answer.terms = _terms(bound.expression, bound.values | limit)
        remedy = "; leave out gam to have it tuned" if answer.step else ""
        note = f"after {MAX_STEPS:.0e} steps the bound is still {bound(**limit):.4g}"
        answer.notes.append(note + remedy)
    elif answer.T is None:
        answer.notes.append("give --epsilon or --set T=... for the tuned step size and the bound")
    if answer.T is None:
        answer.floor = bound.floor
        return answer

    # The bound after T steps.
    point = bound.values | tuned_at(answer.T)
    answer.bound = bound(**point)
    answer.floor = Bound(chosen, point).floor
    answer.terms = _terms(bound.expression, point)
    if answer.tuned:
        answer.step = point["gam"]
        _add_closed_form(answer, bound)
    return answer


def add_measured_constants(
    theorem: str, given: dict[str, float], measured: dict[str, float]
) -> dict[str, float]:
    """Return the `given` constants, completed by the `measured` ones that the theorem uses."""
    chosen = find_theorem(theorem)
    used = Bound(chosen, {}).symbols
    if chosen.units.counts_gradients and workers.name not in given:  # for the units, and for Pw
        used.add("n")
    values = {name: value for name, value in measured.items() if name in used} | given
    if "n" in values.keys() - given.keys():
        values |= Bound(chosen, values).for_effective_workers(values["n"])
    return values


def _require_applicable(bound: Bound) -> None:
    errors = bound.violated_conditions()
    if missing := [name for name in bound.missing if name != "gam"]:
        example = " ".join(f"{name}=..." for name in missing)
        errors.append(f"missing constants: {describe(missing)}. Add --set {example}")
    if errors:
        if bound.step_range:
            errors.append(f"admissible step sizes: {bound.step_range}")
        raise InputError("\n  ".join([f"{bound.theorem.name} cannot be evaluated:", *errors]))


def _best_step(bound: Bound, steps: int) -> float:
    """Minimize the bound over admissible step sizes: by decades, then by Brent's method."""
    largest = min(bound.largest_step or math.inf, 1e12 / bound.values.get("L", 1))
    if "<=" not in bound.step_range:  # the limit itself is excluded
        largest *= 1 - 1e-5

    def objective(decades: float) -> float:
        value = bound(T=steps, gam=largest * 10.0**-decades)
        return math.log(min(max(value, 1e-300), 1e300))

    coarse = min(range(0, 42, 2), key=objective)
    limits = (max(coarse - 2, 0), coarse + 2)
    fine = minimize_scalar(objective, bounds=limits, method="bounded", options={"xatol": 1e-8})
    return float(largest * 10.0 ** -min(coarse, fine.x, key=objective))


def _add_closed_form(answer: Answer, bound: Bound) -> None:
    """Add the theorem's own tuning, where its conditions hold.

    Its terms show the regime. Those of the bound do not, since tuning balances them.
    """
    tuned = bound.theorem.tuned
    expand = bound.theorem.expand
    epsilon = answer.epsilon
    if tuned is None or symbol_names(expand(tuned.value), *tuned.assuming) - {"T", *bound.values}:
        return
    rate = expand(tuned.value)

    def value(steps: int) -> float:
        point = bound.values | {"T": steps}
        valid = all(evaluate(c.lts - c.gts, point) <= 0 for c in tuned.assuming)
        return evaluate(rate, point) if valid else math.inf

    steps = answer.T
    if epsilon is not None and "T" not in bound.values:
        steps = bound.min_steps(lambda steps: value(steps) <= epsilon)
    if steps is not None and math.isfinite(value(steps)):
        point = bound.values | {"T": steps}
        answer.formula_step = evaluate(expand(tuned.step), point)
        answer.formula_iterations = steps
        # The logarithm in a tuned weighted gap has all constants, so it says nothing of a cause.
        is_weighted = bound.theorem.measure is Measure.WEIGHTED_GAP
        answer.terms = _terms(rate, point, ignore_logarithms=is_weighted)


def _terms(
    expression: sp.Expr, values: dict[str, float], *, ignore_logarithms: bool = False
) -> list[Term]:
    """Split a sum, or a quotient with a sum as numerator, into terms."""
    top, bottom = sp.fraction(expression)
    parts = {part: evaluate(part / bottom, values) for part in sp.Add.make_args(top)}
    total = sum(parts.values())
    terms = []
    for part, value in parts.items():
        ignored = dict.fromkeys(part.atoms(sp.log) if ignore_logarithms else (), sp.S.One)
        present = {name for name in symbol_names(part.xreplace(ignored)) if values[name]}
        causes = [cause for cause, symbols in SYMBOLS_BY_CAUSE.items() if symbols & present]
        if present & INITIAL_ERRORS and not present & {"sigma2", sigma2_star.name, "G2", "zeta2"}:
            causes.insert(0, "initial error")
        if 0 < value < math.inf:
            terms.append(Term(str(part / bottom), ", ".join(causes) or "step size", value / total))
    return sorted(terms, key=lambda term: -term.fraction)
