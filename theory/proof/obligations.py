"""The side conditions of axioms and inference rules, tested on runs of the recursion.

The algebra of a proof treats names as formal vectors. A side condition ties them to the
algorithm: the descent lemma needs a gradient and the step between its two points, and telescoping
needs consecutive values of one quantity. Each is a function of a `Witness` and the arguments of
the axiom or rule. An axiom without an entry in `CONDITIONS` cannot be used.

`_condition` takes space-separated names of axioms and rules, and the condition as text. `w(x)` is
the value of x at every step of the run r = w.run; `w.equal(x, y, mask)` compares up to rounding.
"""

from collections.abc import Callable
from itertools import permutations
from typing import NamedTuple

import numpy as np
import sympy as sp

from theory import choices
from theory._compat import RENAMED_AXIOMS, FormerKeys
from theory.dynamics.compressed import compress
from theory.mixing import edges
from theory.proof.forms import Atom, Norm, Scalar, Vector
from theory.proof.runs import Array, deviation, dot, earlier, later, mean, sq_norm
from theory.proof.witness import TOLERANCE, Witness
from theory.symbols import H, T, k, symbol, t, warmup_steps

Test = Callable[..., bool]


class Condition(NamedTuple):
    """A side condition in words, with {0}, {1}, ... for the arguments, and its test."""

    text: str
    holds: Test


CONDITIONS: dict[str, Condition] = FormerKeys(RENAMED_AXIOMS)


def _condition(names: str, text: str) -> Callable[[Test], Test]:
    def register(test: Test) -> Test:
        CONDITIONS.update(dict.fromkeys(names.split(), Condition(text, test)))
        return test

    return register


def _must_be(names: str, text: str, value: Callable[[Witness], Array]) -> None:
    _condition(names, f"{{0}} is {text}")(lambda w, argument: w.equal(argument, value(w)))


# These hold for all real arguments. `Proof.axiom` proves s > 0 for Young's inequality, and treats
# the sums in Minkowski's inequality and Pythagoras' theorem as definitions.
_condition("square young exponential minkowski pythagoras", "")(lambda *_: True)
_condition("definition value", "{0} = {1}")(Witness.equal)

# --- Recursions ---


def _has_rounds(w: Witness) -> bool:
    return "H" in w.setting.parameters


def ends_with_full_round(w: Witness) -> bool:
    """Return whether the theorem's conditions make the run end with a complete round."""
    steps = T - (warmup_steps if w.run.trial.warmup else 0)
    return _has_rounds(w) and sp.Eq(sp.Mod(steps, H), 0) in w.facts.domain.conditions


def _at_most(w: Witness, value: Array, bound: sp.Expr, where: Array | bool = True) -> bool:
    """Return whether `value` is an atom for which the proof has derived `bound`."""
    return any(w.equal(value, atom, where) for atom in w.bounded_by(bound))


@_condition("next_step", "{1} is {0} after one step of the recursion")
def _next_step(w: Witness, before: Atom, after: Atom) -> bool:
    return w.equal(after, later(w(before)))


@_condition("next_round", "{1} is {0} after one round, and H divides T")
def _next_round(w: Witness, before: Atom, after: Atom) -> bool:
    r, u = w.run, w(before)
    return ends_with_full_round(w) and not r.trial.warmup and w.equal(after, r.round_end(later(u)))


@_condition("next_local_step", "within a round, {1} is {0} after one step")
def _next_local_step(w: Witness, before: Atom, after: Atom) -> bool:
    return _has_rounds(w) and w.equal(after, later(w(before)), w.run.t < w.run.last_step)


@_condition("start", "{0} starts from at most {1}")
def _start(w: Witness, before: Atom, start: sp.Expr, where: Array | None = None) -> bool:
    where = w.run.t == 0 if where is None else where
    return (
        _at_most(w, w(before), start, where)
        or w.equal(before, start, where)
        and w.equal(start, w.run.initial(w(start)))
    )


@_condition("round_start", "{0} starts each round from at most {1}")
def _round_start(w: Witness, before: Atom, start: sp.Expr) -> bool:
    return _start(w, before, start, w.run.k == 0)


@_condition("round_ends", "{2} is {0} at the start of the round, and {3} is {1} at its end")
def _round_ends(w: Witness, before: Atom, after: Atom, first: Atom, last: Atom) -> bool:
    return w.equal(first, w.run.round_start(w(before))) and w.equal(last, w.run.round_end(w(after)))


def _all_zero_or_in(values: Array, known: Array) -> bool:
    distances = np.abs(values.reshape(-1, 1) - np.append(known, 0))
    return bool((distances <= TOLERANCE).any(axis=1).all())


@_condition("earlier_value", "{0} is 0 or an earlier value of {1}")
def _earlier_value(w: Witness, before: Atom, after: Atom) -> bool:
    u, v = w(before), w(after)
    return all(_all_zero_or_in(u[..., t, :, :], v[..., :t, :, :]) for t in range(w.steps))


@_condition("other_step", "{1} is 0 or a value of {0}")
def _other_step(w: Witness, atom: Atom, to: Atom) -> bool:
    return _all_zero_or_in(w(to)[..., : w.steps, :, :], w(atom))


@_condition("read_step", "{1} is {0} a constant number of steps earlier, and 0 at first")
def _read_step(w: Witness, atom: Atom, to: Atom) -> bool:
    return w.equal(to, earlier(w(atom), w.run.trial.delay))


@_condition("next_in_window", "{0} is 0 for j = 0, and {1} is its value for j + 1")
def _next_in_window(w: Witness, before: Atom, after: Atom) -> bool:
    u, v = w(before), w(after)
    return u.ndim == 4 and u.shape == v.shape and w.equal(u[0], 0) and w.equal(u[1:], v[:-1])


@_condition("window_length", "j takes {1} values")
def _window_length(w: Witness, before: Atom, steps: sp.Expr) -> bool:
    return w.equal(len(w(before)), steps)


@_condition("whole_rounds", "the run consists of complete rounds")
def _whole_rounds(w: Witness, atom: Atom) -> bool:
    return ends_with_full_round(w) and w.equal(atom, 0, w.run.t < w.run.trial.warmup)


@_condition("warm_up", "{0} is 0 in the {1} synchronous steps")
def _warm_up(w: Witness, atom: Atom, warmup: sp.Expr) -> bool:
    return w.equal(warmup, w.run.trial.warmup) and _whole_rounds(w, atom)


@_condition("communication", "{1} - {0} is {3} - {2} at the last step of a round, and else 0")
def _communication(w: Witness, local: Atom, final: Atom, before: Atom, after: Atom) -> bool:
    r = w.run
    change = r.scalar(r.t == r.last_step) * (w(after) - w(before))
    return _has_rounds(w) and not r.trial.warmup and w.equal(w(final) - w(local), change)


@_condition("between_rounds", "{0} exceeds the previous round's {1} by at most {2}")
def _between_rounds(w: Witness, before: Norm, after: Norm, added: sp.Expr) -> bool:
    change = earlier(w(after.base), w.run.trial.H) - w(before.base)
    return any(isinstance(x, Norm) and w.part_of(change, x.base) for x in w.bounded_by(added))


@_condition("window_sum", "{1} is the sum of {0} since the read")
def _window_sum(w: Witness, atom: Atom, total: Scalar) -> bool:
    return w.equal(total, w.run.window_sum(w(atom)))


# --- Smoothness and convexity ---


@_condition(
    "descent convex_lower",
    "{2} is the gradient at the point of {0}, and the step {3} leads to the point of {1}",
)
def _step(w: Witness, f_x: Scalar, f_y: Scalar, gradient: Vector, step: Vector) -> bool:
    x, y = w.point(f_x), w.point(f_y)
    return w.equal(gradient, w.run.gradient(x)) and w.equal(step, y - x)


@_condition(
    "interpolation",
    "{2} and {3} are the gradients at the points of {0} and {1}, which are {4} apart",
)
def _interpolation(
    w: Witness, f_x: Scalar, f_y: Scalar, g: Vector, h: Vector, step: Vector
) -> bool:
    return _step(w, f_x, f_y, g, step) and _step(w, f_y, f_x, h, -step)


@_condition("quadratic_growth", "{1} leads from x* to the point of {0}")
def _offset(w: Witness, gap: Scalar, offset: Vector) -> bool:
    return w.equal(offset, w.point(gap) - w.run.x_star)


@_condition(
    "strong_convex_gap convex_smooth_gap convex_gap",
    "{1} is the gradient at the point of {0}, and {2} leads there from x*",
)
def _gap(w: Witness, gap: Scalar, gradient: Vector, offset: Vector) -> bool:
    return w.equal(gradient, w.run.gradient(w.point(gap))) and _offset(w, gap, offset)


def _is_shared(w: Witness, point: Array) -> bool:
    return w.equal(point, mean(point))


def _is_change(
    w: Witness,
    gradients: Vector,
    points: Vector,
    *oracles: Callable[[Array], Array],
    shared: bool = False,
) -> bool:
    change, distance = w(gradients), w(points)
    return any(
        w.equal(distance, x - y) and w.equal(change, gradient(x) - gradient(y))
        for x, y in permutations([x for x in w.points if not shared or _is_shared(w, x)], 2)
        for gradient in oracles
    )


_CHANGE = "{0} is the change of the gradient between two points that are {1} apart"


@_condition("strongly_cocoercive", _CHANGE)
def _change(w: Witness, gradients: Vector, points: Vector) -> bool:
    r = w.run  # the assumptions cover the f_i only where workers hold different models
    oracles = [r.gradient] if _is_shared(w, r.y) else [r.gradient, r.worker_grads]
    return _is_change(w, gradients, points, *oracles)


@_condition("smooth expansive_gradient", _CHANGE)
def _unsigned_change(w: Witness, gradients: Vector, points: Vector) -> bool:
    return _change(w, gradients, points) or _change(w, gradients, -points)


@_condition("smooth_on_average", _CHANGE)
def _local_change(w: Witness, gradients: Vector, points: Vector) -> bool:
    oracle = w.run.worker_grads
    return any(_is_change(w, gradients, x, oracle, shared=True) for x in (points, -points))


@_condition("cocoercive_pairs", "{0} and {1} are the deviations of the gradients and the models")
def _cocoercive_pairs(w: Witness, gradients: Vector, points: Vector) -> bool:
    r = w.run
    return w.equal(gradients, deviation(r.gradient(r.y))) and w.equal(points, deviation(r.y))


@_condition("smooth_gap_on_average", "{1} is the change of grad f_i from x* to the point of {0}")
def _from_minimum(w: Witness, gap: Scalar, change: Vector) -> bool:
    r, x = w.run, w.point(gap)
    return _is_shared(w, x) and w.equal(change, r.worker_grads(x) - r.worker_grads(r.x_star))


@_condition("expected_smoothness", "{1} is the change of grad f_j from x* to the point of {0}")
def _sampled_from_minimum(w: Witness, gap: Scalar, change: Vector) -> bool:
    r = w.run
    return w.equal(w.point(gap), r.y) and w.equal(change, r.g_sampled - r.sample_grads(r.x_star))


# --- Noise and heterogeneity ---

_must_be("bounded_variance", "the workers' gradient variance", lambda w: sq_norm(w.run.noise))
_must_be("second_moment", "the stochastic gradient", lambda w: w.run.g_sampled)
_must_be("heterogeneity_at_minimum", "grad f_i(x*)", lambda w: w.run.worker_grads(w.run.x_star))
_must_be("noise_at_minimum", "grad f_j(x*)", lambda w: w.run.sample_grads(w.run.x_star))
_must_be("bounded_distance", "x_t - x*", lambda w: w.run.v - w.run.x_star)


@_condition("martingale_orthogonal", "{1} is gradient noise, and {0} is fixed before it is drawn")
def _orthogonal(w: Witness, fixed: Vector, noise: Vector) -> bool:
    r = w.run
    # Stale views: steps are not numbered in the order of time.
    if r.trial.sqrt_schedule is not None:
        return w.equal(noise, r.noise) and w.equal(fixed, r.y - r.x_star)
    return w.part_of(noise, r.noise) and w.predictable(fixed, "noise")


@_condition("independent", "{0} is the gradient noise, and {1} its variance")
def _independent(w: Witness, noise: Vector, total: Scalar) -> bool:
    return w.equal(noise.part("mean"), mean(w.run.noise)) and w.equal(total, sq_norm(w.run.noise))


@_condition("summed_variance", "{0} is the variance of {1} stochastic gradient(s)")
def _variances(w: Witness, squares: Scalar, count: Scalar) -> bool:
    r, each = w.run, sq_norm(w.run.noise)
    options = ((each, r.scalar(1)), (r.window_sum(each), r.scalar(r.delays)))
    return any(w.equal(squares, total) and w.equal(count, terms) for total, terms in options)


@_condition("heterogeneity", "{0} is grad f_i - grad f at one point")
def _heterogeneity(w: Witness, difference: Vector) -> bool:
    return any(
        _is_shared(w, x) and w.equal(difference, deviation(w.run.worker_grads(x))) for x in w.points
    )


@_condition("identical_objectives finite_time_consensus", "{0} is 0")
def _vanishes(w: Witness, vector: Vector) -> bool:
    return all(w.equal(base, 0) for base in vector.terms)


@_condition("sampling_variance", "{0} is the sampled gradient, {1} its mean and {2} its variance")
def _sampling_variance(w: Witness, gradients: Vector, exact: Vector, total: Scalar) -> bool:
    is_variance = w.equal(total, sq_norm(w.run.noise))
    return w.equal(gradients, w.run.g_sampled) and w.equal(exact, w.run.g_exact) and is_variance


@_condition("projection", "{1} is the mean or the deviation of {0}")
def _projection(w: Witness, whole: Vector, part: Vector) -> bool:
    return w.part_of(part, whole)


# --- Compression ---


@_condition("contraction", "{1} is the error of compressing {0}")
def _compression_error(w: Witness, before: Vector, error: Vector) -> bool:
    trial, p = w.run.trial, w(before)
    contractive = trial.compressor in ("topk", "damped") and p.shape[-1] > trial.k
    return contractive and w.equal(error, p - compress(trial.compressor, trial.k, p))


@_condition(
    "compression_orthogonal", "{1} is a compression error, and {0} is fixed before compression"
)
def _error_orthogonal(w: Witness, fixed: Vector, error: Vector) -> bool:
    return w.part_of(error, w.run.compression_errors) and w.predictable(fixed, "compression")


@_condition("compression_variance", "{1} is the variance of compressing {0}")
def _compression_variance(w: Witness, inputs: Vector, variance: Scalar) -> bool:
    r = w.run
    pairs = [(r.compressor_inputs, r.compression_errors)]
    if r.trial.masks == "shared":
        pairs.append((mean(r.compressor_inputs), mean(r.compression_errors)))
    return any(w.equal(inputs, p) and w.equal(variance, sq_norm(q)) for p, q in pairs)


@_condition(
    "independent_compression", "{0} is the mean of independent errors, and {1} their variance"
)
def _independent_errors(w: Witness, error: Vector, variance: Scalar) -> bool:
    q, independent = w.run.compression_errors, w.run.trial.masks == choices.INDEPENDENT
    return independent and w.equal(error.part("mean"), mean(q)) and w.equal(variance, sq_norm(q))


@_condition("shared_mask", "{1} is the variance of the mean error {0}")
def _shared_errors(w: Witness, error: Vector, variance: Scalar) -> bool:
    return w.equal(variance, sq_norm(w(error.part("mean"))))


@_condition("descent_by_entry", "{2} is the gradient, and the step is -gam times the signs {3}")
def _sign_step(w: Witness, f_x: Scalar, f_y: Scalar, gradient: Vector, signs: Vector) -> bool:
    return w.equal(np.abs(w(signs)), 1) and _step(w, f_x, f_y, gradient, -symbol("gam") * signs)


def _wrong_sign_cost(gradient: Array, votes: Array) -> Array:
    return dot(np.abs(gradient), gradient * votes < 0)


@_condition("sign_decomposition", "{0} is the 1-norm of {1}, and {3} its part where {2} is wrong")
def _signs(w: Witness, l1_norm: Scalar, gradient: Vector, signs: Vector, wrong: Scalar) -> bool:
    h, s = w(gradient), w(signs)
    return (
        w.equal(np.abs(s), 1)
        and w.equal(l1_norm, dot(h, np.sign(h)))
        and w.equal(wrong, _wrong_sign_cost(h, s))
    )


_must_be(
    "sign_of_mean",
    "the cost of the mean gradient's wrong signs",
    lambda w: _wrong_sign_cost(mean(w.run.g_exact), mean(w.run.g_sampled)),
)


@_condition("vote", "{0} is the cost of the majority's wrong signs, however ties are broken")
def _vote(w: Witness, wrong: Scalar) -> bool:
    r = w.run
    votes = mean(np.sign(r.g_sampled))
    signs = np.where(votes, votes, r.v - later(r.v))
    return w.equal(wrong, _wrong_sign_cost(mean(r.g_exact), signs))


@_condition("clipping", "{1} is {0}, clipped")
def _clipped(w: Witness, gradient: Vector, clipped: Vector) -> bool:
    h, c = w(gradient), w.run.trial.clip
    return c > 0 and w.equal(clipped, h * c / np.maximum(np.sqrt(sq_norm(h)), c))


# --- Gossip ---


@_condition("nonexpansive_mixing", "{1} is W applied to {0}")
def _mixed(w: Witness, before: Vector, after: Vector) -> bool:
    return len(w.run.matrices) == 1 and w.equal(after, w.run.mix(w(before)))


@_condition("mixing", "{1} is W applied to {0}, which has mean 0")
def _mixed_deviation(w: Witness, before: Vector, after: Vector) -> bool:
    return w.equal(mean(w(before)), 0) and _mixed(w, before, after)


@_condition("gossip_update", "{1} is W - I applied to {0}")
def _gossip_update(w: Witness, before: Vector, update: Vector) -> bool:
    return _mixed(w, before, before + update)


def _maps_by_any(w: Witness, matrices: list[Array], before: Vector, after: Vector) -> bool:
    """Return whether, at each step, one of `matrices` maps `before` to `after`."""
    u, v = w(before) + np.zeros(w.run.y.shape), w(after)
    return w.equal(np.sqrt(np.min([sq_norm(matrix @ u - v) for matrix in matrices], axis=0)), 0)


@_condition("nonexpansive_deviation", "{1} is one of the matrices W_t applied to {0}")
def _mixed_by_any(w: Witness, before: Vector, after: Vector) -> bool:
    return _maps_by_any(w, list(w.run.matrices), before, after)


@_condition("root_upper_bound", "{1} is S applied to {0}")
def _times_root(w: Witness, u: Vector, s_u: Vector) -> bool:
    return w.equal(s_u, w.run.sqrt_laplacian @ (w(u) + np.zeros(w.run.y.shape)))


@_condition("root_lower_bound", "{1} is S applied to {0}, which has mean 0")
def _deviation_times_root(w: Witness, u: Vector, s_u: Vector) -> bool:
    return w.equal(mean(w(u)), 0) and _times_root(w, u, s_u)


@_condition("symmetric", "{1} and {3} are S applied to {0} and to {2}")
def _both_times_root(w: Witness, u: Vector, s_u: Vector, v: Vector, s_v: Vector) -> bool:
    return _times_root(w, u, s_u) and _times_root(w, v, s_v)


@_condition("push_sum_contraction", "sqrt(phi) {1} is P applied to sqrt(phi) {0}, which sums to 0")
def _push_sum_step(w: Witness, before: Vector, after: Vector) -> bool:
    u, v = (np.sqrt(w.run.phi) * w(x) for x in (before, after))
    return w.equal(mean(u), 0) and w.equal(v, w.run.mix(u))


@_condition("min_weight max_weight", "{0} is {1}, scaled by the push-sum weights")
def _push_sum_weights(w: Witness, scaled: Vector, deviations: Vector) -> bool:
    w_t = w.run.weights
    return any(w.equal(scaled, x * w(deviations)) for x in (w_t, later(w_t), w.run.initial(w_t)))


def _is_active_update(w: Witness, part: Callable[[Array], Array], update: Vector) -> bool:
    return w.run.trial.gossip == choices.PAIRWISE and w.equal(update, part(w.run.g_applied))


@_condition(
    "active_unbiased", "{1} is the active worker's estimate of {2}, and {0} is fixed beforehand"
)
def _active_unbiased(w: Witness, fixed: Vector, update: Vector, gradients: Vector) -> bool:
    return w.predictable(fixed, "worker") and any(
        _is_active_update(w, part, update) and w.equal(gradients, part(w.run.g_sampled))
        for part in (mean, deviation)
    )


@_condition("active_mean", "{0} is the active worker's gradient among {1}")
def _active_mean(w: Witness, update: Vector, gradients: Vector) -> bool:
    return _is_active_update(w, mean, update) and w.equal(gradients, w.run.g_sampled)


@_condition("active_deviation", "{0} is the deviation of the active worker's estimate of {1}")
def _active_deviation(w: Witness, update: Vector, gradients: Vector) -> bool:
    return _is_active_update(w, deviation, update) and w.equal(gradients, w.run.g_sampled)


@_condition("random_mixing", "{0} is the deviation before a random pair averages, and {1} after")
def _pair_averages(w: Witness, before: Vector, after: Vector) -> bool:
    r, eye = w.run, np.eye(w.run.trial.n)
    if r.trial.gossip != choices.PAIRWISE or not w.equal(after, deviation(later(r.x))):
        return False
    pairs = (eye[i] - eye[j] for i, j in edges(r.trial.topology, r.trial.n))
    has_stepped = w.equal(before, deviation(r.x - r.gam / r.trial.n * r.g_applied))
    return has_stepped and _maps_by_any(w, [eye - np.outer(d, d) / 2 for d in pairs], before, after)


# --- Delays ---

_must_be(
    "bounded_delay max_delay ssp_max_delay",
    "the largest delay",
    lambda w: w.run.scalar(w.run.delays.max()),
)
_must_be(
    "max_concurrency ssp_concurrency", "the concurrency", lambda w: w.run.scalar(w.run.concurrency)
)
_must_be("mean_delay", "the delay", lambda w: w.run.scalar(w.run.delays))


@_condition("delay_by_concurrency", "{0} is the delay, and {1} the concurrency")
def _delays(w: Witness, delay: Scalar, concurrency: Scalar) -> bool:
    return w.equal(delay, w.run.scalar(w.run.delays)) and w.equal(concurrency, w.run.concurrency)


def _is_window_sum(w: Witness, total: Vector, squares: Scalar, each: Array) -> bool:
    return any(
        w.equal(total, w.run.window_sum(u)) and w.equal(squares, w.run.window_sum(sq_norm(u)))
        for u in (each, mean(each))
    )


@_condition("cauchy_schwarz", "{0} and {1} sum at most {2} gradients and their squares")
def _window(w: Witness, total: Vector, squares: Scalar, max_delay: sp.Expr) -> bool:
    is_sum = _is_window_sum(w, total, squares, w.run.g_exact)
    return is_sum and _at_most(w, w.run.scalar(w.run.delays.max()), max_delay)


@_condition("orthogonal_sum", "{0} and {1} sum the errors since the read and their squares")
def _noise_sum(w: Witness, total: Vector, squares: Scalar) -> bool:
    return _is_window_sum(w, total, squares, w.run.noise + w.run.compression_errors)


@_condition(
    "exchange_window_sums", "{0} sums |{1}|^2 since the read, and the concurrency is at most {2}"
)
def _window_squares(w: Witness, squares: Scalar, each: Vector, concurrency: sp.Expr) -> bool:
    is_sum = w.equal(squares, w.run.window_sum(sq_norm(w(each))))
    return is_sum and _at_most(w, w.run.scalar(w.run.concurrency), concurrency)


def _mismatches(w: Witness) -> Array:
    """Return whether update u is in only one of x_t and the view y_t; NaN without views."""
    if w.run.trial.sqrt_schedule is None:
        return np.full((w.run.trial.T,) * 2, np.nan)
    return np.asarray(np.abs(w.run.view_difference))


def _max_view_mismatches(w: Witness) -> Array:
    return w.run.scalar(_mismatches(w).sum(axis=0).max())


_must_be(
    "misplaced_views", "the largest number of views that misplace one update", _max_view_mismatches
)


@_condition("view_error", "{0} is the gradient, {1} the misplaced updates and {2} their step sizes")
def _view_error(w: Witness, gradient: Vector, error: Vector, steps: Scalar) -> bool:
    r, gam = w.run, w.run.trial.step_sizes()
    return (
        w.equal(steps, r.scalar(_mismatches(w) @ gam))
        and w.equal(gradient, r.g_sampled)
        and w.equal(error, np.tensordot(r.view_difference * gam, r.g_sampled, 1))
    )


@_condition("exchange_view_sums", "{0} sums {1} over misplaced updates, each in at most {2} views")
def _view_sums(w: Witness, steps: Scalar, step: Scalar, max_views: sp.Expr) -> bool:
    is_sum = w.equal(steps, np.tensordot(_mismatches(w), w(step), 1))
    return is_sum and _at_most(w, _max_view_mismatches(w), max_views)


@_condition("mean_sqrt_schedule", "{0} is {1} / sqrt(t + 1)")
def _sqrt_schedule(w: Witness, step: Scalar, first: sp.Expr) -> bool:
    return not first.has(t, k) and w.equal(step, first / sp.sqrt(t + 1))


# --- Gradients at points other than v ---


@_condition("three_point", "{1} is the mean gradient at v + {3}, and {2} leads from x* to v at {0}")
def _three_point(w: Witness, gap: Scalar, gradient: Vector, offset: Vector, errors: Vector) -> bool:
    r = w.run
    at_v = w.equal(w.point(gap), r.v) and _offset(w, gap, offset)
    return at_v and w.equal(gradient, mean(r.g_exact)) and w.equal(errors, r.y - r.v)


@_condition("largest_lead", "{0} is the number of earlier rounds that a read may lack")
def _largest_lead(w: Witness, rounds: Scalar) -> bool:
    r = w.run
    counts = (r.delays, r.delays.max())
    return r.trial.ssp_staleness is not None and any(w.equal(rounds, r.scalar(x)) for x in counts)


@_condition("masked_mean", "{1} is the part of the mean of {0} in only one of y and v")
def _masked_mean(w: Witness, stack: Vector, masked: Vector) -> bool:
    return w.equal(stack, w.run.nearby_gradients) and w.equal(masked, w.run.read_errors)


# --- Linear stability ---


def _is_stable(w: Witness, recursion: str) -> bool:
    needed = w.facts.stable_if.get(recursion, (sp.false,))
    return all(map(w.facts.domain.implies, needed))


def _is_delayed_descent(w: Witness) -> bool:
    r = w.run
    follows = w.equal(later(r.v), r.v - r.gam * r.gradient(r.at_read(r.v)))
    return follows and "tau" in w.setting.parameters and _is_stable(w, "delay")


@_condition("constant_root_count", "gam is below the first step size with a root on the circle")
def _no_crossing(w: Witness, before: Scalar, after: Scalar) -> bool:
    return _is_delayed_descent(w) and w.equal(before, after)


@_condition("stable_roots", "the recursion is delayed gradient descent, below its stability limit")
def _stable_delay(w: Witness, growth: Scalar) -> bool:
    return _is_delayed_descent(w) and w.equal(growth, w.run.values["growth"])


@_condition(
    "d2_stable_modes", "the recursion is D2, and the conditions keep its roots inside the circle"
)
def _stable_d2(w: Witness, growth: Scalar) -> bool:
    r = w.run
    unmixed = 2 * later(r.x) - r.x - r.gam * (later(r.g_exact) - r.g_exact)
    follows = w.equal(later(r.x, 2), r.mix(unmixed))
    return follows and _is_stable(w, "d2") and w.equal(growth, r.values["growth"])
