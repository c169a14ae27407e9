"""The side conditions of the inference rules, which ask for them by `facts.require(name, ...)`.

Most say how two names are related in time. Telescoping, for example, needs consecutive values of
one quantity. `theory.proof.evaluator` explains the form of a side condition.
"""

import numpy as np
import sympy as sp

from theory.proof.axioms.base import side_condition
from theory.proof.evaluator import TOLERANCE, Evaluator
from theory.proof.forms import Atom, Base, Norm, Scalar
from theory.proof.runs import Array, earlier, next_step
from theory.symbols import H, T, warmup_steps

side_condition("definition", "value", text="{0} = {1}")(Evaluator.equal)


side_condition("round_length", text="a round has H steps")(lambda ev: ev.setting.has_rounds)


def ends_with_full_round(ev: Evaluator) -> bool:
    """Return whether the theorem's conditions make the run end with a complete round."""
    steps = T - (warmup_steps if ev.run.trial.warmup else 0)
    return ev.setting.has_rounds and sp.Eq(sp.Mod(steps, H), 0) in ev.facts.domain.conditions


@side_condition("next_step", text="{after} is {before} after one step of the recursion")
def _next_step(ev: Evaluator, before: Atom, after: Atom) -> bool:
    return ev.equal(after, next_step(ev(before)))


@side_condition("next_round", text="{after} is {before} after one round, and H divides T")
def _next_round(ev: Evaluator, before: Atom, after: Atom) -> bool:
    whole_rounds = ends_with_full_round(ev) and not ev.run.trial.warmup
    return whole_rounds and ev.equal(after, ev.run.round_end(next_step(ev(before))))


@side_condition("next_local_step", text="within a round, {after} is {before} after one step")
def _next_local_step(ev: Evaluator, before: Atom, after: Atom) -> bool:
    return ev.setting.has_rounds and ev.equal(
        after, next_step(ev(before)), ev.run.t < ev.run.last_step
    )


@side_condition("start", text="{before} starts from at most {start}")
def _start(ev: Evaluator, before: Atom, start: sp.Expr, where: Array | None = None) -> bool:
    """Either the proof has derived that bound, or `start` is constant and the exact value."""
    where = ev.run.t == 0 if where is None else where
    if ev.is_at_most(ev(before), start, where):
        return True
    return ev.equal(before, start, where) and ev.equal(start, ev.run.initial(ev(start)))


@side_condition("round_start", text="{before} starts each round from at most {start}")
def _round_start(ev: Evaluator, before: Atom, start: sp.Expr) -> bool:
    return _start(ev, before, start, ev.run.k == 0)


@side_condition(
    "round_ends",
    text="{first} is {before} at the start of the round, and {last} is {after} at its end",
)
def _round_ends(ev: Evaluator, before: Atom, after: Atom, first: Atom, last: Atom) -> bool:
    run = ev.run
    return ev.equal(first, run.round_start(ev(before))) and ev.equal(last, run.round_end(ev(after)))


@side_condition("no_short_round", text="{first} or {last} is 0 in any round of fewer than H steps")
def _no_short_round(ev: Evaluator, first: Atom, last: Atom) -> bool:
    """A round of the warm-up has one step."""
    in_warmup = ev.run.t < ev.run.trial.warmup
    return ev.equal(first, 0, in_warmup) or ev.equal(last, 0, in_warmup)


def _all_zero_or_in(values: Array, known: Array) -> bool:
    """Return whether each entry of `values` is 0 or an entry of `known`, up to rounding."""
    distances = np.abs(values.reshape(-1, 1) - np.append(known, 0))
    return bool((distances.min(axis=1) <= TOLERANCE * np.fmax(1, np.abs(values.ravel()))).all())


@side_condition("earlier_value", text="{before} is 0 or an earlier value of {after}")
def _earlier_value(ev: Evaluator, before: Atom, after: Atom) -> bool:
    """Compare step t with all steps before it. The axes are ([j,] step, worker, coordinate)."""
    values = ev(before)
    history = ev(after)
    return all(
        _all_zero_or_in(values[..., step, :, :], history[..., :step, :, :])
        for step in range(ev.steps)
    )


@side_condition("other_step", text="{to} is 0 or a value of {atom}")
def _other_step(ev: Evaluator, atom: Atom, to: Atom) -> bool:
    return _all_zero_or_in(ev(to)[..., : ev.steps, :, :], ev(atom))


@side_condition(
    "read_step", text="{to} is {atom} a constant number of steps earlier, and 0 at first"
)
def _read_step(ev: Evaluator, atom: Atom, to: Atom) -> bool:
    return ev.equal(to, earlier(ev(atom), ev.run.trial.delay))


@side_condition(
    "next_in_window", text="{before} is 0 for j = 0, and {after} is its value for j + 1"
)
def _next_in_window(ev: Evaluator, before: Atom, after: Atom) -> bool:
    """Both need the axes (j, step, worker, coordinate); j is the place in the delay window."""
    u = ev(before)
    v = ev(after)
    return u.ndim == 4 and u.shape == v.shape and ev.equal(u[:1], 0) and ev.equal(u[1:], v[:-1])


@side_condition("window_length", text="j takes {steps} values")
def _window_length(ev: Evaluator, before: Atom, steps: sp.Expr) -> bool:
    return ev.equal(len(ev(before)), steps)


@side_condition("whole_rounds", text="the run consists of complete rounds")
def _whole_rounds(ev: Evaluator, atom: Atom) -> bool:
    return ends_with_full_round(ev) and ev.equal(atom, 0, ev.run.t < ev.run.trial.warmup)


@side_condition("warm_up", text="{atom} is 0 in the {warmup} synchronous steps")
def _warm_up(ev: Evaluator, atom: Atom, warmup: sp.Expr) -> bool:
    return ev.equal(warmup, ev.run.trial.warmup) and _whole_rounds(ev, atom)


@side_condition(
    "communication",
    text="{final} - {local} is {after} - {before} at the last step of a round, and else 0",
)
def _communication(ev: Evaluator, local: Atom, final: Atom, before: Atom, after: Atom) -> bool:
    run = ev.run
    change = run.scalar(run.t == run.last_step) * (ev(after) - ev(before))
    return (
        ev.setting.has_rounds and not run.trial.warmup and ev.equal(ev(final) - ev(local), change)
    )


@side_condition(
    "between_rounds", text="{before} exceeds the previous round's {after} by at most {added}"
)
def _between_rounds(ev: Evaluator, before: Norm, after: Norm, added: sp.Expr) -> bool:
    """Use the triangle inequality: the norms differ by at most the norm of the vectors' change.

    `base` is the vector inside a norm, and the previous round is H steps earlier. The change must
    be a vector whose norm the proof has bounded by `added`, or its mean or deviation.
    """
    change = earlier(ev(after.base), ev.run.trial.H) - ev(before.base)
    return any(isinstance(x, Norm) and ev.is_part_of(change, x.base) for x in ev.bounded_by(added))


@side_condition("round_total", text="{total} is {after} at the end of the round, and H divides T")
def _round_total(ev: Evaluator, after: Norm, total: Norm) -> bool:
    whole_rounds = ends_with_full_round(ev) and not ev.run.trial.warmup
    return whole_rounds and ev.equal(total, ev.run.round_end(ev(after)))


@side_condition(
    "adds_between_rounds", text="{before} exceeds the previous round's {after} by at most {by}"
)
def _adds_between_rounds(ev: Evaluator, before: Norm, after: Norm, by: Norm) -> bool:
    """The vectors must differ by that in `by`, or by its mean or deviation, with either sign."""
    change = ev(before.base) - earlier(ev(after.base), ev.run.trial.H)
    return ev.is_part_of(change, by.base) or ev.is_part_of(-change, by.base)


@side_condition(
    "previous_round", text="{start} is at most the previous round's {after}, and 0 at first"
)
def _previous_round(ev: Evaluator, start: Norm, after: Norm) -> bool:
    return ev.is_part_of(start.base, earlier(ev(after.base), ev.run.trial.H))


@side_condition("window_sum", text="{total} is the sum of {atom} since the read")
def _window_sum(ev: Evaluator, atom: Atom, total: Scalar) -> bool:
    return ev.equal(total, ev.run.window_sum(ev(atom)))


@side_condition("one_per_worker", text="{stack} has one vector for each of the n workers")
def _one_per_worker(ev: Evaluator, stack: Base) -> bool:
    return bool(ev(stack).shape[-2] == ev.run.values["n"])
