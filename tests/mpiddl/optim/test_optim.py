"""Every optimizer against its published update rule, and properties common to all."""

import tracemalloc

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpiddl.errors import ConfigurationError
from mpiddl.optim import optimizers
from mpiddl.optim.adam import Adam
from mpiddl.optim.lamb import LAMB
from mpiddl.optim.lars import LARS
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.quasi_global import QuasiGlobal
from mpiddl.optim.sgd import SGD
from tests.fake_device import FakeDevice
from tests.mpiddl.optim.trajectories import LAYERS, START, directions, trajectory

TEXTS = [
    "sgd:0.1",
    "sgd:0.1@warmup:5@cosine:30",
    "momentum:0.1",
    "momentum:0.1,beta=0.5",
    "momentum:0.1@sqrt,nesterov=yes",
    "adam:0.001",
    "adam:0.01@step:3,beta1=0.5,beta2=0.9,eps=0.1",
    "adamw:0.01,weight_decay=0",
    "lars:0.1,decay=0.0001",
    "lars:0.01,beta=0",
    "lamb:0.01",
    "lamb:0.01@warmup:3,beta1=0.8,decay=0.01",
    "quasi_global:0.1",
    "quasi_global:0.1@step:3,beta=0.5",
    "signs:0.1",
    "one_bit_adam:0.01",
    "one_bit_adam:0.01@sqrt,beta1=0.5,beta2=0.9,warmup=5",
    "adaptive:0.1",
    "clipped:0.1",
    "clipped:0.1@sqrt,norm=0.5",
]
every_text = pytest.mark.parametrize("text", TEXTS)
every_dtype = pytest.mark.parametrize("dtype", [np.float32, np.float64])


# properties of all optimizers


def test_every_optimizer_is_tested_here():
    assert {optimizers.parse(text).name for text in TEXTS} == set(optimizers)


@every_text
def test_spec_round_trips(text):
    optimizer = optimizers.parse(text)
    assert str(optimizer) == text
    assert optimizers.parse(str(optimizer)) == optimizer
    assert hash(optimizer) == hash(optimizers.parse(text))


fractions = st.floats(0, 1, exclude_max=True)


@given(
    st.one_of(
        st.builds(Momentum, st.floats(1e-9, 1e9), fractions, st.booleans()),
        st.builds(Adam, st.floats(1e-9, 1e9), fractions, fractions, st.floats(1e-30, 1)),
        st.builds(LARS, st.floats(1e-9, 1e9), fractions, st.floats(0, 1)),
        st.builds(LAMB, st.floats(1e-9, 1e9), fractions, fractions, st.floats(1e-30, 1), fractions),
        st.builds(QuasiGlobal, st.floats(1e-9, 1e9), fractions),
    )
)
def test_any_options_round_trip(optimizer):
    assert optimizers.parse(str(optimizer)) == optimizer


@every_text
@every_dtype
def test_dtype_is_preserved_and_gradients_are_not_modified(text, dtype):
    grads = directions(21, dtype=dtype)  # an odd number of equal steps cannot cancel
    grads.flags.writeable = False
    models = trajectory(optimizers.parse(text), START.astype(dtype), grads)
    assert models.dtype == dtype
    assert np.isfinite(models).all()
    assert (models[-1] != models[0]).all()


@every_text
def test_repeated_runs_are_bitwise_identical(text):
    optimizer = optimizers.parse(text)
    assert np.array_equal(
        trajectory(optimizer, START, directions()), trajectory(optimizer, START, directions())
    )


@every_text
def test_two_instances_share_no_state(text):
    optimizer, grads = optimizers.parse(text), directions()
    alone = trajectory(optimizer, START, grads)
    x, y = START.copy(), START.copy()
    one, other = optimizer.open(x, LAYERS), optimizer.open(y, LAYERS)
    for t, g in enumerate(grads):
        one.apply(x, g, t)
        other.apply(y, -3 * g[::-1].copy(), t)
    assert np.array_equal(x, alone[-1])


@pytest.mark.slow
@every_text
@every_dtype
def test_zeros_make_no_nan_and_no_warning(text, dtype):
    optimizer, zeros, grads = (
        optimizers.parse(text),
        np.zeros(12, dtype),
        directions(21, dtype=dtype),
    )
    with np.errstate(all="raise"):
        assert np.array_equal(trajectory(optimizer, zeros, np.zeros((4, 12), dtype))[-1], zeros)
        assert np.isfinite(trajectory(optimizer, zeros, grads)).all()
        assert np.isfinite(
            trajectory(optimizer, START.astype(dtype), np.zeros((3, 12), dtype))
        ).all()
        grads[:, 5], start = 0, START.astype(dtype)
        start[:5] = 0  # one layer without weights, another without a gradient
        models = trajectory(optimizer, start, grads)
    assert np.isfinite(models).all()
    assert (models[-1, :5] != 0).all()  # a layer that starts at zero can leave it


@pytest.mark.slow
@every_text
@every_dtype
def test_device_results_are_bitwise_identical_without_host_reads(text, dtype):
    optimizer, grads, device = optimizers.parse(text), directions(dtype=dtype), FakeDevice()
    x = device.array(START, dtype)
    state = optimizer.open(x, LAYERS)
    for t, g in enumerate(grads):
        state.apply(x, device.array(g, dtype), t)
    assert np.array_equal(x.get(), trajectory(optimizer, START.astype(dtype), grads)[-1])
    assert x.dtype == dtype


def allocated(optimizer, size=100_000):
    """Return the largest number of bytes that one step has allocated at a time."""
    x, g = np.ones(size), np.ones(size)
    state = optimizer.open(x, (slice(0, 1000), slice(1000, size)))
    state.apply(x, g, 0)
    tracemalloc.start()
    state.apply(x, g, 1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return peak


@every_text
def test_step_allocates_no_model_sized_array(text):
    assert allocated(optimizers.parse(text)) < 10_000


class Wasteful:
    def open(self, like, layers):
        return self

    def apply(self, x, direction, t):
        x -= 0.1 * direction


def test_model_sized_allocation_is_detected():
    assert allocated(Wasteful()) >= 800_000


@every_text
def test_updating_a_view_leaves_other_entries_unchanged(text):
    optimizer, grads = optimizers.parse(text), directions()
    whole = np.concatenate([np.full(3, 7.0), START, np.full(2, 7.0)])
    x = whole[3:15]
    state = optimizer.open(x, LAYERS)
    for t, g in enumerate(grads):
        state.apply(x, g, t)
    assert np.array_equal(whole[3:15], trajectory(optimizer, START, grads)[-1])
    assert (whole[:3] == 7).all()
    assert (whole[15:] == 7).all()


@every_text
def test_whole_layers_flag_is_set_iff_splitting_a_layer_changes_the_update(text):
    optimizer, grads = optimizers.parse(text), directions()
    whole = trajectory(optimizer, START, grads, (slice(0, 12),))[-1]
    parts = [
        trajectory(optimizer, START[s], grads[:, s], (slice(0, 6),))
        for s in (slice(6), slice(6, 12))
    ]
    same = np.array_equal(whole, np.concatenate([part[-1] for part in parts]))
    assert same != optimizer.whole_layers


@every_text
def test_splitting_at_layer_boundaries_gives_the_same_update(text):
    optimizer, grads = optimizers.parse(text), directions()
    if getattr(optimizer, "whole_model", False):
        pytest.skip("the optimizer requires the whole model")
    whole = trajectory(optimizer, START, grads)[-1]
    first = trajectory(optimizer, START[:6], grads[:, :6], LAYERS[:2])[-1]
    last = trajectory(optimizer, START[6:], grads[:, 6:], (slice(0, 6),))[-1]
    assert np.array_equal(whole, np.concatenate([first, last]))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("momentum", "momentum takes rate, beta, nesterov"),
        ("momentum:0.1,beta=1", "beta of at least 0 and below 1"),
        ("momentum:0.1,beta=-0.1", "beta of at least 0 and below 1"),
        ("momentum:0.1,beta=nan", "beta of at least 0 and below 1"),
        ("momentum:0.1,beta=yes", "beta of at least 0 and below 1"),
        ("momentum:0.1,nesterov=1", "nesterov=yes or nesterov=no"),
        ("momentum:0.1,decay=0.1", "momentum takes rate, beta, nesterov"),
        ("momentum:-1", "momentum: a step size must be a finite, positive number"),
        ("adam:0.1,beta2=1", "beta2 of at least 0 and below 1"),
        ("adam:0.1,beta1=many", "beta1 of at least 0 and below 1"),
        ("adam:0.1,eps=0", "eps of at least 1e-30"),
        ("lars:0.1,decay=-1", "decay of at least 0"),
        ("lars:0.1,decay=inf", "decay of at least 0"),
        ("lamb:0.1,decay=nan", "decay of at least 0"),
        ("clipped:0.1,norm=0", "norm of at least 1e-30"),
        ("clipped:0.1,norm=inf", "norm of at least 1e-30"),
        ("one_bit_adam:0.1,warmup=0", "at least 1 round to estimate the second moment"),
        ("one_bit_adam:0.1,warmup=2.5", "use warmup=100"),
        ("signs:0", "signs: a step size must be a finite, positive number"),
        ("sdg:0.1", "available: adam, adamw, adaptive, clipped, lamb, lars, momentum"),
    ],
)
def test_options_out_of_range_are_rejected(text, message):
    with pytest.raises(ConfigurationError) as error:
        optimizers.parse(text)
    assert message in str(error.value)


# momentum


def test_zero_momentum_equals_sgd():
    grads = directions()
    plain = trajectory(SGD(0.1), START, grads)
    assert np.array_equal(trajectory(Momentum(0.1, beta=0.0), START, grads), plain)
    assert np.array_equal(trajectory(Momentum(0.1, beta=0.0, nesterov=True), START, grads), plain)


@pytest.mark.parametrize("beta", [0.0, 0.5, 0.9])
def test_momentum_matches_the_heavy_ball_method(beta):
    gam, grads = 0.1, directions()
    models = trajectory(Momentum(gam, beta), START, grads)
    before = np.vstack([START, models[:-1]])
    for t, g in enumerate(grads):  # Polyak: x+ = x - gam g + beta (x - x_before)
        expected = models[t] - gam * g + beta * (models[t] - before[t])
        assert np.allclose(models[t + 1], expected, rtol=0, atol=1e-13)


def z_sequence(models, beta):
    """Return z_t = x_t + beta / (1 - beta) (x_t - x_{t-1}), with x_{-1} = x_0."""
    before = np.vstack([models[:1], models[:-1]])
    return models + beta / (1 - beta) * (models - before)


@pytest.mark.parametrize("beta", [0.5, 0.9])
def test_extrapolated_sequence_is_plain_sgd_with_a_longer_step(beta):
    gam, grads = 0.1, directions()
    z = z_sequence(trajectory(Momentum(gam, beta), START, grads), beta)
    plain = trajectory(SGD(gam / (1 - beta)), START, grads)
    assert np.allclose(z, plain, rtol=0, atol=1e-12)
    short = trajectory(SGD(gam), START, grads)  # a step without 1 / (1 - beta)
    assert not np.allclose(z, short, rtol=0, atol=1e-2)


def test_nesterov_looks_ahead_by_one_step_of_momentum():
    gam, beta, grads = 0.1, 0.9, directions()
    m, x = np.zeros(12), START.copy()
    for g in grads:
        m = beta * m + g
        x = x - gam * (g + beta * m)
    found = trajectory(Momentum(gam, beta, nesterov=True), START, grads)[-1]
    assert np.allclose(found, x, rtol=0, atol=1e-13)
    assert not np.allclose(found, trajectory(Momentum(gam, beta), START, grads)[-1], atol=1e-3)


def test_step_size_schedule_does_not_affect_the_momentum_buffer():
    grads = directions()
    models = trajectory(optimizers.parse("momentum:0.1@step:5"), START, grads)
    m = np.zeros(12)
    for t, g in enumerate(grads):
        m = 0.9 * m + g
        moved = models[t] - models[t + 1]
        assert np.allclose(moved, 0.1 * 0.1 ** (t // 5) * m, rtol=0, atol=1e-13)


# Adam


def adam(start, grads, alpha, beta1, beta2, eps):
    """Algorithm 1 of Kingma & Ba (2015), line by line."""
    theta, m, v, t = start, np.zeros_like(start), np.zeros_like(start), 0
    for g in grads:
        t = t + 1
        m = beta1 * m + (1 - beta1) * g
        v = beta2 * v + (1 - beta2) * g**2
        m_hat = m / (1 - beta1**t)
        v_hat = v / (1 - beta2**t)
        theta = theta - alpha * m_hat / (np.sqrt(v_hat) + eps)
    return theta


@pytest.mark.parametrize("options", [(0.9, 0.999, 1e-8), (0.5, 0.9, 0.1), (0.0, 0.0, 1e-8)])
def test_adam_matches_the_published_algorithm(options):
    grads = directions(50)
    found = trajectory(Adam(0.01, *options), START, grads)[-1]
    assert np.allclose(found, adam(START, grads, 0.01, *options), rtol=0, atol=1e-12)


def test_missing_bias_correction_is_detected():
    grads = directions(5)
    m, v, x = np.zeros(12), np.zeros(12), START
    for g in grads:
        m, v = 0.9 * m + 0.1 * g, 0.999 * v + 0.001 * g**2
        x = x - 0.01 * m / (np.sqrt(v) + 1e-8)
    assert not np.allclose(trajectory(Adam(0.01), START, grads)[-1], x, rtol=0, atol=1e-3)


def test_first_step_of_adam_is_a_sign():
    grads = directions(1)
    moved = np.subtract(*trajectory(Adam(0.01), START, grads))
    assert np.allclose(moved, 0.01 * np.sign(grads[0]), rtol=1e-6)


@pytest.mark.parametrize("text", ["adam:0.01,eps=1e-30", "lamb:0.01,eps=1e-30"])
@pytest.mark.parametrize("scale", [1e-6, 2.0**10, 1e5])
def test_adam_and_lamb_are_invariant_to_gradient_scale(text, scale):
    optimizer, grads = optimizers.parse(text), directions(50)
    one, other = trajectory(optimizer, START, grads), trajectory(optimizer, START, scale * grads)
    assert np.allclose(one, other, rtol=0, atol=1e-12)


def test_bias_correction_counts_updates_not_rounds():
    grads = directions()
    x = START.copy()
    state = Adam(0.01).open(x, LAYERS)
    for t, g in enumerate(grads):
        state.apply(x, g, t // 4)  # a server that applies four updates per round
    assert np.array_equal(x, trajectory(Adam(0.01), START, grads)[-1])


# LARS and LAMB: two layers, w = (3, 4) and (6, 8), by hand

W = np.array([3.0, 4.0, 6.0, 8.0])
G = np.array([0.0, 2.0, 4.0, 3.0])
TWO = (slice(0, 2), slice(2, 4))


def test_lars_with_momentum_matches_a_worked_example():
    models = trajectory(LARS(0.1, beta=0.5), W, [G, G], TWO)
    # |w| = 5, 10; |g| = 2, 5: ratios 2.5, 2; v = 0.1 ratio g
    v = np.array([0.0, 0.5, 0.8, 0.6])
    assert np.allclose(models[1], W - v, rtol=0, atol=1e-15)
    w = models[1]
    ratios = np.hypot(w[0], w[1]) / 2, np.hypot(w[2], w[3]) / 5
    v = 0.5 * v + 0.1 * np.repeat(ratios, 2) * G
    assert np.allclose(models[2], w - v, rtol=0, atol=1e-14)


def test_step_of_lars_with_weight_decay_matches_a_worked_example():
    moved = np.subtract(*trajectory(LARS(0.1, decay=0.2), W, [G], TWO))
    # ratios 5 / (2 + 0.2 * 5) and 10 / (5 + 0.2 * 10); g + decay w
    ratios = np.repeat([5 / 3, 10 / 7], 2)
    assert np.allclose(moved, 0.1 * ratios * (G + 0.2 * W), rtol=0, atol=1e-15)


def test_step_of_lamb_matches_a_worked_example():
    # the first direction of Adam is the sign of g: |r| = 1, sqrt 2
    moved = np.subtract(*trajectory(LAMB(0.1, eps=1e-30), W, [G], TWO))
    expected = 0.1 * np.array([0, 5, 10 / np.sqrt(2), 10 / np.sqrt(2)])
    assert np.allclose(moved, expected, rtol=0, atol=1e-14)
    moved = np.subtract(*trajectory(LAMB(0.1, eps=1e-30, decay=0.5), W, [G], TWO))
    u = np.sign(G) + 0.5 * W
    ratios = np.repeat([5 / np.hypot(u[0], u[1]), 10 / np.hypot(u[2], u[3])], 2)
    assert np.allclose(moved, 0.1 * ratios * u, rtol=0, atol=1e-14)


@pytest.mark.parametrize("text", ["lars:0.01", "lamb:0.01,eps=1e-30"])
def test_layerwise_step_scales_with_the_weight_norm(text):
    optimizer, grads = optimizers.parse(text), directions(50)
    one = trajectory(optimizer, START, grads)
    scale = np.ones(12)
    scale[LAYERS[2]] = 10
    other = trajectory(
        optimizer, START * scale, grads / scale
    )  # gradients of f(w / 10) are a tenth
    assert np.allclose(other, one * scale, rtol=1e-10)
    plain = trajectory(SGD(0.01), START * scale, grads / scale)
    assert not np.allclose(plain, trajectory(SGD(0.01), START, grads) * scale, rtol=1e-3)


@pytest.mark.parametrize("kind", [LARS, LAMB])
def test_layers_that_do_not_cover_the_vector_are_rejected(kind):
    with pytest.raises(ValueError, match="do not cover a vector of 12 entries"):
        kind(0.1).open(START, LAYERS[:2])


def test_which_optimizers_require_whole_layers():
    needing = {text.partition(":")[0] for text in TEXTS if optimizers.parse(text).whole_layers}
    assert needing == {"lars", "lamb", "clipped"}


# signSGD and gradient clipping


def test_sign_steps_have_equal_size_and_ties_cancel():
    g = np.array([3.0, -1e-300, 0.0, -0.0])
    one, two = np.diff(trajectory(optimizers.parse("signs:0.25"), np.zeros(4), [g, g]), axis=0)
    assert one.tolist() == [-0.25, 0.25, -0.25, -0.25]
    assert two.tolist() == [-0.25, 0.25, 0.25, 0.25]


@pytest.mark.parametrize("text", ["signs:0.1", "clipped:0.1"])
@pytest.mark.parametrize("bad", [np.nan, np.inf, -np.inf])
def test_nonfinite_gradient_propagates(text, bad):
    g = np.ones(12)
    g[3] = bad
    with np.errstate(invalid="ignore"):
        assert not np.isfinite(trajectory(optimizers.parse(text), START, [g])[-1][3])


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("scale", [1e-30, 1e-3, 1.0, 1e30])
def test_gradient_is_clipped_only_above_the_norm_limit(dtype, scale):
    g = (directions(1)[0] * scale).astype(dtype)
    length = np.linalg.norm(g.astype(float))
    gone = -trajectory(optimizers.parse("clipped:0.5,norm=2"), np.zeros(12, dtype), [g])[-1]
    expected = 0.5 * min(1, 2 / length) * g.astype(float)
    assert np.allclose(gone, expected, rtol=4 * np.finfo(dtype).eps, atol=0)
    assert length > 2 or np.array_equal(gone, dtype(0.5) * g)
