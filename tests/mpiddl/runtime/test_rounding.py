"""An undone shift is rounding at any scale of the weights, and a real write is not."""

import numpy as np
import pytest

from mpiddl.runtime.rounding import exceeds_rounding

DTYPES = [np.float32, np.float64]
SCALES = [1e-4, 0.02, 1, 1e3]


def weights(scale, dtype, size=500):
    return (scale * np.random.default_rng(0).normal(size=size)).astype(dtype)


def shifted(old, shifts):
    new = old.copy()
    for shift in shifts:
        new += shift
    return new


@pytest.mark.parametrize("dtype", DTYPES)
def test_an_undone_shift_is_rounding(dtype):
    noise, other = np.random.default_rng(1).normal(size=(2, 500))
    starts = [weights(scale, dtype) for scale in [0, *SCALES]] + [np.full(500, 1e-3, dtype)]
    for old in starts:
        outwards = 0.05 * np.sign(old)
        for shift in 1e-3 * noise, noise, noise.astype(dtype), outwards, 0.5, 0.1 * old:
            assert not exceeds_rounding(shifted(old, [shift, -shift]), old)
            assert not exceeds_rounding(shifted(old, [shift, -2 * shift, shift]), old)
            assert not exceeds_rounding(shifted(old, [shift, other, -shift, -other]), old)


@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize("scale", SCALES)
def test_a_write_is_no_rounding(dtype, scale):
    old = weights(scale, dtype)
    one_entry = old.copy()
    one_entry[7] = 0
    noise = np.random.default_rng(1).normal(size=old.size).astype(dtype)
    writes = old * (1 - 1e-6), old * (1 + 1e-6), one_entry, old + 0.1 * scale * noise
    assert all(exceeds_rounding(new, old) for new in writes)


@pytest.mark.parametrize("masked", [1, 400])
@pytest.mark.parametrize(("mask", "write"), [(-1e9, 7), (-1e4, 0.01)])
def test_large_entries_hide_no_write_to_another(masked, mask, write):
    old = weights(1, np.float32)
    old[:masked] = mask
    noise = np.random.default_rng(1).normal(size=old.size).astype(np.float32)
    for new in old.copy(), shifted(old, [noise, -noise]):
        assert not exceeds_rounding(new, old)
        new[-1] += write
        assert exceeds_rounding(new, old)


@pytest.mark.parametrize("scale", SCALES)
def test_noise_in_proportion_to_the_weights_is_rounding(scale):
    old = weights(scale, np.float32)
    noise = (0.3 * scale * np.random.default_rng(1).normal(size=old.size)).astype(np.float32)
    assert not exceeds_rounding(shifted(old, [noise, -noise]), old)


@pytest.mark.parametrize("seed", range(3))
def test_the_many_shifts_of_an_evolution_strategy_are_rounding(seed):
    old = weights(1, np.float32, size=5000)
    noises = 0.1 * np.random.default_rng(seed).normal(size=(100, old.size)).astype(np.float32)
    shifts = [factor * noise for noise in noises for factor in (1, -2, 1)]
    assert not exceeds_rounding(shifted(old, shifts), old)


def test_entries_that_are_not_finite_must_stay_as_they_are():
    old = np.array([1.0, -np.inf, np.nan])
    assert not exceeds_rounding(old + 1e-15, old)
    assert exceeds_rounding(np.array([2.0, -np.inf, np.nan]), old)
    assert exceeds_rounding(np.array([np.nan, -np.inf, np.nan]), old)
    assert exceeds_rounding(np.array([1.0, 0.0, np.nan]), old)


def test_the_errors_of_many_steps_may_add_up():
    old = weights(1, np.float32)
    new = old.copy()
    for shift in np.random.default_rng(1).normal(size=(5000, old.size)):
        new = shifted(new, [shift, -shift])
    assert exceeds_rounding(new, old)
    assert not exceeds_rounding(new, old, steps=5000)


@pytest.mark.parametrize("steps", [100, 5000])
def test_half_precision_has_larger_errors_which_hide_no_other_weights(steps):
    old = weights(0.05, np.float16, size=2000)
    new = old.copy()
    for shift in 0.05 * np.random.default_rng(1).normal(size=(steps, old.size)):
        new = shifted(new, [shift.astype(np.float16), -shift.astype(np.float16)])
    new, old = new.astype(np.float32), old.astype(np.float32)
    assert exceeds_rounding(new, old, steps)
    assert not exceeds_rounding(new, old, steps, ["float16"])
    assert exceeds_rounding(old[::-1], old, steps, ["float16"])
