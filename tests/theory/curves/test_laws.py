"""Each law agrees with the term of the theorem that it explains."""

import numpy as np
import pytest
import sympy as sp

from theory.curves.laws import DELAY, DENSITY, LAWS, PERIOD, SPECTRAL_GAP, SPEEDUP
from theory.symbols import symbol

POINT = {"n": 10**9, "H": 5, "lam": sp.Rational(3, 4), "delta": sp.Rational(1, 8), "L": 1}
POINT |= {"tau": 3, "tauavg": 3, "mu": 1, "T": 10**12, "gam": sp.Rational(1, 10**8)}


def ratio(value, term, **changes):
    point = {symbol(name): number for name, number in (POINT | changes).items()}
    return float((value / term).subs(symbol("H"), POINT["H"]).doit().evalf(40, subs=point))


@pytest.mark.slow
@pytest.mark.parametrize("law", [PERIOD, SPECTRAL_GAP, DENSITY], ids=lambda law: law.name)
@pytest.mark.parametrize("noise", [{"sigma2": 1, "zeta2": 0}, {"sigma2": 0, "zeta2": 1}])
def test_the_term_is_attained_for_small_steps_by_noise_and_by_heterogeneity(law, noise):
    assert ratio(law.value, law.term, **noise) == pytest.approx(1, rel=1e-5)
    assert ratio(law.value, DELAY.term, **noise | {"sigma2": 1}) != pytest.approx(1, rel=0.01)


@pytest.mark.parametrize(("law", "n"), [(SPEEDUP, 7), (DELAY, 1)], ids=["speed-up", "delay"])
def test_the_term_is_twice_the_law(law, n):
    assert ratio(law.value, law.term, sigma2=1, n=n) == pytest.approx(0.5, rel=1e-5)


def test_exponents_come_from_the_expressions():
    def exponent(law, name, values, **constants):
        x, y = np.transpose([law.at(gam=0.1, **constants, **{name: one}) for one in values])
        return law.exponent(x, y)

    large = {"n": 4, "sigma2": 1.0}
    assert exponent(SPEEDUP, "n", (2, 32), sigma2=1.0, mu=1.0, T=100) == pytest.approx(-1)
    assert exponent(DELAY, "tau", (1, 8), **large) == pytest.approx(1)
    assert exponent(PERIOD, "H", (4, 32), **large, zeta2=0.0) == pytest.approx(1)
    assert exponent(PERIOD, "H", (1e4, 1e5), **large, zeta2=1.0) == pytest.approx(2, abs=0.01)
    assert exponent(DENSITY, "delta", (0.5, 0.1), **large, zeta2=0.0) == 2
    assert [law.is_upper_bound for law in LAWS.values()] == [False] * 4 + [True]
