"""Asynchronous SGD and SSP: a parameter server applies one delayed gradient per step.

The iteration is x_{t+1} = x_t - gam g_t with g_t = grad f(y_t) + xi_t and y_t = x_{t - tau_t},
optionally with unbiased compression or error feedback. T counts server steps. If the server scales
each push of n workers by 1/n, gam is the worker step size divided by n, and one clock is n steps.
Gradients are applied one at a time even for s = 0; for a server that averages them, see `bsp`. The
main derivation is in `theory.proof.bounds`.

Per-step inequalities, with n = 1 and the measured m = grad f(y_t):

perturbation  avg |x_t - y_t|^2 <= 2 gam^2 (taumax tauC avg |m|^2 + tauavg sigma2);
              compression adds omega (tauC avg |m|^2 + tauavg sigma2) inside the parentheses
delays        the maximum delay, mean delay and concurrency are within their assumed bounds

With error feedback, the inequalities for bounded gradients in `second_moment` apply instead.

A trial has T server steps for any number of workers. Without a staleness bound it assumes the
largest delay possible in T steps, and uses a correspondingly small step size.

Notation mom momentum | sigma2 gradient variance | zeta2 heterogeneity | Delta = f(x0) - f* |
         G2 bound on E|g|^2 | omega relative variance of an unbiased compressor |
         lam = 1 - spectral gap | Pw workers of the server | taumax largest delay |
         tauavg mean delay | tauC most other gradients in flight

Test problems: iso (isotropic quadratic), nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace
from math import inf

import numpy as np
import sympy as sp

from theory.catalogue.second_moment import bounded_entry, delays
from theory.catalogue.unbiased import faithful, own, quantized_descent
from theory.dynamics.events import Delays
from theory.empirical.grids import RATE_ISO, RATE_LONG, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.inequalities import Entry, Values, average, entry, gradient, heard, master
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    BIASED,
    FEWER,
    FORGETS,
    FROZEN,
    LONG,
    TOO_FAR,
    TWICE,
    Control,
    Trial,
    broken_by,
)
from theory.proof import lemmas
from theory.proof.bounds import (
    BOUNDED,
    DELAY,
    PHI,
    accumulated,
    lag,
    leading,
    nonconvex,
    norm,
    steepness,
    tuned,
    whole,
)
from theory.proof.derivation import Proof, Refused
from theory.proof.forms import Claim, Scalar, Vector
from theory.proof.lemmas import sq
from theory.proof.positivity import Domain
from theory.proof.rules import transfer, unroll
from theory.proof.runs import Array, Run, earlier, later, square
from theory.proof.setting import (
    DELAYED,
    LAG,
    SGD,
    TOP_K,
    UNBIASED,
    Meaning,
    partial_sums,
)
from theory.proof.tuning import Prepare, below, power_step
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem, Tuned

__all__ = [
    "DELAY_ENTRIES",
    "DELAY_THEOREMS",
    "ENTRIES",
    "FEEDBACK_ENTRIES",
    "FEEDBACK_THEOREMS",
    "RATES",
    "THEOREMS",
    "trials",
]

T, gam, L, Delta, sigma2 = (symbol(x) for x in ("T", "gam", "L", "Delta", "sigma2"))
zeta2, taumax, tauC, tauavg, n = (symbol(x) for x in ("zeta2", "taumax", "tauC", "tauavg", "n"))
s, Pw, omega, H, G2 = (symbol(x) for x in ("s", "Pw", "omega", "H", "G2"))
tau, delta, lam, mom = (symbol(x) for x in ("tau", "delta", "lam", "mom"))

# --- Notation of the proofs ---


def _residuals(r: Run) -> Array:
    """Return the residual of each worker j, from the changes of their sum."""
    return earlier((r.senders * (later(r.e) - r.e)).cumsum(axis=1))


SERVER = SGD.but(
    "Pw",
    names=DELAYED
    | {
        "concurrency": Meaning(
            "the largest number of other gradients in flight", lambda r: r.scalar(r.concurrency)
        ),
        "sum g": Meaning(
            "the sum of the exact gradients applied since the read", lambda r: r.window_sum(r.exact)
        ),
        "sum e": Meaning(
            "the sum of their noise and compression errors",
            lambda r: r.window_sum(r.noise + r.errors),
        ),
        "sum|g|^2": Meaning(
            "the sum of the squared terms of sum g", lambda r: r.window_sum(square(r.exact))
        ),
        "sum|e|^2": Meaning(
            "the sum of the squared terms of sum e",
            lambda r: r.window_sum(square(r.noise + r.errors)),
        ),
    },
)
SERVER_FEEDBACK = SGD.but(
    "Pw",
    names={
        **LAG,
        **partial_sums(
            "E", "the sum of all residuals at the read", lambda r: r.read(_residuals(r))
        ),
        "e_j": Meaning("the residual of worker j at the read", lambda r: r.read(_residuals(r))),
        "e": Meaning("the sender's residual", lambda r: (r.senders * _residuals(r)).sum(axis=0)),
        "e'": Meaning(
            "the sender's new residual", lambda r: (r.senders * later(_residuals(r))).sum(axis=0)
        ),
    },
    **TOP_K,
)

# --- Theorems and proofs ---

LONGEST, UNDER_WAY = Scalar("max tau"), Scalar("concurrency")


def _delayed(proof: Proof, *, lossy: bool) -> sp.Expr:
    longest = proof.isolate(proof.axiom("longest_delay", LONGEST), LONGEST)
    concurrency = proof.isolate(proof.axiom("most_under_way", UNDER_WAY), UNDER_WAY)
    return nonconvex(
        proof, longest, concurrency, lambda: proof.axiom("mean_delay", DELAY), lossy=lossy
    )


def asynchronous(proof: Proof) -> sp.Expr:
    """Derive the bound from the assumed delays and concurrency."""
    return _delayed(proof, lossy=False)


def quantized(proof: Proof) -> sp.Expr:
    """Follow `asynchronous`, with a compression variance proportional to the squared gradient."""
    return _delayed(proof, lossy=True)


def stale(proof: Proof) -> sp.Expr:
    """Derive the bound from the delays that SSP permits."""
    longest = proof.isolate(proof.axiom("gate", LONGEST), LONGEST)
    others = proof.axiom("one_each", UNDER_WAY)
    concurrency = proof.isolate(others, UNDER_WAY)

    def mean() -> Claim:
        return proof.substitute(proof.axiom("delays_add_up", DELAY, UNDER_WAY), others, UNDER_WAY)

    return nonconvex(proof, longest, concurrency, mean)


def in_the_noise(mean: sp.Expr, larger: sp.Expr, noise: sp.Expr) -> Prepare:
    """Return a relaxation that bounds the mean delay by `larger` and doubles the noise term.

    For gam L (1 + 2 larger) <= 1, the delay term gam L noise (2 gam L larger) is below the noise
    term gam L noise.
    """
    twice = 2 * Delta / (gam * T) + 2 * gam * L * noise

    def prepare(bound: sp.Expr, domain: Domain) -> sp.Expr:
        if not domain.nonnegative(larger**2 - mean**2) or not domain.nonnegative(mean):
            raise Refused(f"{larger} is not proved to exceed {mean}")
        return below(twice)(bound.subs(mean, larger), domain)

    return prepare


LIAN = Source(
    "Lian, Huang, Li, Liu",
    2015,
    "Asynchronous parallel stochastic gradient for nonconvex optimization",
    "arXiv:1506.08272; here with the concurrency tauC, after Koloskova, Stich, Jaggi 2022",
)
ALISTARH = Source(
    "Alistarh, Grubic, Li, Tomioka, Vojnovic",
    2017,
    "QSGD: communication-efficient SGD via gradient quantization and encoding",
    "arXiv:1610.02132; source of the compressor; here with delays, as in asgd-nonconvex",
)
HO = Source(
    "Ho, Cipar, Cui, Lee, Kim, Gibbons, Gibson, Ganger, Xing",
    2013,
    "More effective distributed ML via a stale synchronous parallel parameter server",
    "the paper bounds the regret; here asgd-nonconvex with the delays that SSP permits",
)

ZERO, ONE = sp.Integer(0), sp.Integer(1)
FEW = sp.sqrt(taumax * tauC)  # effective delay
FEW_LOSSY = sp.sqrt((taumax + omega) * tauC)
STALE = (Pw - 1) * sp.sqrt(2 * s + 1)
START = 2 * Delta / (gam * T)


def _tuned(mean: sp.Expr, typical: sp.Expr, larger: sp.Expr = ONE) -> Tuned:
    """Tune the step size so that the noise, of variance `larger` sigma2, dominates the delays."""
    limit, noise = 1 / (L * (larger + 2 * typical)), larger * sigma2
    return Tuned(
        step=sp.Min(limit, sp.sqrt(Delta / (L * T * noise))),
        value=2 * L * Delta * (larger + 2 * typical) / T + 4 * sp.sqrt(L * Delta * noise / T),
        rate_T=-sp.Rational(1, 2),
        rate_n=sp.Integer(0),
        compute=power_step(limit, in_the_noise(mean, typical, noise)),
    )


ONE_BY_ONE = "x_{t+1} = x_t - gam g(x_{t - tau_t}): the server applies each gradient on arrival"
ONE_GRADIENT = frozenset(
    {Assumption.SMOOTH, Assumption.UNBIASED, Assumption.VARIANCE, Assumption.EQUAL}
)
DELAY_THEOREMS = (
    Theorem(
        name="asgd-nonconvex",
        source=LIAN,
        measure=Measure.GRADSQ_X,
        statement=f"{ONE_BY_ONE}.",
        assumes=ONE_GRADIENT | {Assumption.DELAYS},
        conditions=(gam * L + 2 * gam**2 * L**2 * taumax * tauC <= 1,),
        bound=START + gam * L * sigma2 + 2 * gam**2 * L**2 * sigma2 * tauavg,
        derive=asynchronous,
        setting=SERVER,
        tuned=_tuned(tauavg, FEW),
        limits=(
            Limit(
                "bsp-nonconvex",
                {taumax: ZERO, tauC: ZERO, tauavg: ZERO},
                Kind.IMPLIED_BY,
                target={n: ONE},
            ),
        ),
    ),
    Theorem(
        name="asgd-quant",
        source=ALISTARH,
        measure=Measure.GRADSQ_X,
        statement="x_{t+1} = x_t - gam C(g(x_{t - tau_t})): the server applies each message on "
        "arrival; C is unbiased.",
        assumes=ONE_GRADIENT | {Assumption.DELAYS, Assumption.FAITHFUL},
        conditions=(gam * L * (1 + omega) + 2 * gam**2 * L**2 * (taumax + omega) * tauC <= 1,),
        bound=START + gam * L * (1 + 2 * gam * L * tauavg) * (1 + omega) * sigma2,
        derive=quantized,
        setting=SERVER.but(**UNBIASED),
        tuned=_tuned(tauavg, FEW_LOSSY, 1 + omega),
        limits=(
            Limit("asgd-nonconvex", {omega: ZERO}),
            Limit(
                "qsgd-nonconvex",
                {taumax: ZERO, tauC: ZERO, tauavg: ZERO},
                Kind.IMPLIED_BY,
                target={n: ONE, zeta2: ZERO},
            ),
        ),
    ),
    Theorem(
        name="ssp-nonconvex",
        source=HO,
        measure=Measure.GRADSQ_X,
        statement=f"{ONE_BY_ONE}; each of the Pw workers waits if it is more than s clocks ahead "
        "of the slowest.",
        assumes=ONE_GRADIENT | {Assumption.GATE},
        conditions=(gam * L + 2 * gam**2 * L**2 * (2 * s + 1) * (Pw - 1) ** 2 <= 1,),
        bound=START + gam * L * sigma2 + 2 * gam**2 * L**2 * sigma2 * (Pw - 1),
        derive=stale,
        setting=SERVER,
        tuned=_tuned(Pw - 1, STALE),
        limits=(
            Limit(
                "asgd-nonconvex",
                {},
                target={taumax: (2 * s + 1) * (Pw - 1), tauC: Pw - 1, tauavg: Pw - 1},
            ),
            Limit("bsp-nonconvex", {Pw: ONE}, Kind.IMPLIED_BY, target={n: ONE}),
        ),
    ),
)


def with_feedback(proof: Proof) -> sp.Expr:
    """Bound |y - v| by the Pw residuals plus the change of v during the delay; n = 1.

    Each residual satisfies |e| <= phi gam sqrt(G2).
    """
    g, g_bound = steepness(proof)  # |g| <= sqrt(G2)
    p, e, error, r = (whole(name) for name in ("p", "e", "e'", "r"))
    claim = proof.root(proof.axiom("contraction", p, error))
    claim = proof.substitute(claim, proof.axiom("minkowski", p, gam * g + e), norm(p))
    claim = proof.substitute(claim, g_bound, norm(g))
    e_bound = unroll(proof, claim, norm(e), norm(error), ZERO, forever=True)

    w, total, one = Vector.mean("w"), Vector.mean("E"), whole("e_j")
    residuals = accumulated(proof, "E", one, transfer(proof, norm(error), e_bound, norm(one)), Pw)
    claim = proof.substitute(proof.axiom("minkowski", r, total - w), residuals, norm(total))
    claim = proof.substitute(claim, lag(proof, gam, g_bound), norm(w))
    far = proof.isolate(claim, norm(r))
    proof.perturbation = far**2
    bound = lemmas.perturbed(proof, proof.bounded(sq(r), far**2, "for all t"), sq(r))
    return bound.subs(n, ONE)


STICH = Source(
    "Stich, Karimireddy",
    2020,
    "The error-feedback framework: better rates for SGD with delayed gradients and compressed "
    "communication",
    "arXiv:1909.05350; here for bounded gradients, with one residual per worker",
)

FAR = Pw * PHI + tau  # bound on |y - v|, in units of gam sqrt(G2)
ALONE = n * sigma2  # cancels the factor 1/n, since gradients are not averaged

FEEDBACK_THEOREMS = (
    Theorem(
        name="asgd-feedback",
        source=STICH,
        measure=Measure.GRADSQ,
        statement="The server applies each message on arrival: p = gam g(x_{t - tau_t}) + e_i, "
        "x_{t+1} = x_t - C(p), e_i <- p - C(p), i one of Pw workers, tau_t <= tau. Initially e_i "
        "= 0. v = x - sum_i e_i.",
        assumes=BOUNDED | {Assumption.CONTRACTION, Assumption.LATE},
        conditions=(gam * L <= 1,),
        bound=leading(gam, ALONE) + gam**2 * L**2 * G2 * FAR**2,
        derive=with_feedback,
        setting=SERVER_FEEDBACK,
        perturbation=gam**2 * G2 * FAR**2,
        tuned=replace(tuned(FAR**2, noise=ALONE), rate_n=ZERO),
        limits=(
            Limit("composition-G", {Pw: ONE}, target={lam: ZERO, mom: ZERO, H: ONE, n: ONE}),
            Limit("bsp-nonconvex", {delta: ONE, tau: ZERO}, Kind.IMPLIED_BY, target={n: ONE}),
        ),
    ),
)


THEOREMS = (*DELAY_THEOREMS, *FEEDBACK_THEOREMS)


# --- Per-step inequalities ---

_DEFAULT = bounded_entry("asgd-feedback")

FEEDBACK_ENTRIES = {
    "asgd-feedback": replace(_DEFAULT, stages={"delays": delays, **_DEFAULT.stages})
}


def _delay_error(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Bound the change of the server model between a read and the corresponding push."""
    return _compressed_delay_error(measured, {**values, "omega": 0.0})


def _compressed_delay_error(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Bound the change of the server model during a delay, including compression errors."""
    lost, drift = values["omega"], values["tauC"] * average(measured.mean_gradient)
    noise = values["tauavg"] * values["sigma2"]
    added = (values["taumax"] + lost) * drift + (1 + lost) * noise
    return average(measured.spread), 2 * values["gam"] ** 2 * added


def _delays(measured: Measured, values: Values) -> tuple[Floats, float]:
    """Return the largest ratio of measured to assumed delay; every seed must satisfy the bound."""
    if measured.delays is None:
        return np.full(len(measured.noise), np.inf), 1.0
    found = [Delays.of(one) for one in measured.delays]
    worst = max(
        max(
            _ratio(one.longest, values["taumax"]),
            _ratio(one.under_way, values["tauC"]),
            _ratio(one.mean, values["tauavg"]),
        )
        for one in found
    )
    return np.full(len(found), worst), 1.0


def _ratio(measured: float, claimed: float) -> float:
    if measured == 0:
        return 0.0
    return measured / claimed if claimed else np.inf


def _delayed_entry(theorem: str) -> Entry:
    usual = entry(theorem, master, gradient, perturbation=_delay_error)
    return replace(usual, stages={"delays": _delays, **usual.stages})


_PLAIN = _delayed_entry("asgd-nonconvex")
_COMPRESSION = {"perturbation": _compressed_delay_error, "descent": quantized_descent}
_COMPRESSION |= {"compression": own, "faithful": faithful}

# heard: each step's mean decompressed gradient
DELAY_ENTRIES = {
    "asgd-nonconvex": _PLAIN,
    "ssp-nonconvex": _delayed_entry("ssp-nonconvex"),
    "asgd-quant": replace(_PLAIN, stages={**_PLAIN.stages, **_COMPRESSION}, moves=heard),
}


ENTRIES = DELAY_ENTRIES | FEEDBACK_ENTRIES


# --- Trials ---

NO_GATE = Control("the staleness bound is not enforced", "delays", {"staleness": inf})
CROWD = Control("6 workers instead of 2", "delays", {"n": 6})
SERVED = Control("6 asynchronous workers instead of 1", "perturbation", {"n": 6})


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    asp = Trial("asgd-nonconvex", "iso", n=4, T=600, gam=0.015, staleness=inf, seeds=8)
    # pace: the workers' speed profile
    slow = replace(asp, problem="nc", T=400, gam=0.018, pace="slow")
    ssp = Trial("ssp-nonconvex", "iso", n=4, T=400, gam=0.1, staleness=1)
    far = replace(ssp, problem="nc", n=2, T=200, gam=0.15, staleness=3, pace="slow")
    quiet = replace(ssp, options={"sigma2": 0.0}, seeds=2)
    one = Trial("bsp-nonconvex", "iso", 1, 600, 0.2, {"radius": 0.3}, staleness=inf, seeds=8)
    return [
        asp,
        *broken_by(replace(asp, n=2), CROWD)[1:],
        *broken_by(replace(asp, options={"d": 100}), FROZEN)[1:],
        *broken_by(asp, TOO_FAR, gam=0.02)[1:],
        slow,
        ssp,
        *broken_by(replace(ssp, T=200, staleness=0, pace="slow"), NO_GATE)[1:],
        *broken_by(ssp, TOO_FAR, gam=0.15)[1:],
        far,
        *broken_by(quiet, LONG),
        *broken_by(one, SERVED)[1:],
        *_compressed_trials(),
        *_feedback_trials(),
    ]


def _compressed_trials() -> list[Trial]:
    """Return the trials with random-k and QSGD."""
    mask = Trial("asgd-quant", "iso", n=4, T=400, gam=0.08, staleness=1, seeds=8)
    mask = replace(mask, compressor="randk", k=5, memory=0)
    free = replace(mask, problem="nc", staleness=inf, gam=0.015, compressor="qsgd", k=1)
    return [
        *broken_by(mask, FEWER),
        *broken_by(replace(mask, k=2, gam=0.06), BIASED)[1:],
        *broken_by(replace(mask, n=2, T=240), CROWD)[1:],
        *broken_by(replace(mask, staleness=0, T=200, pace="slow"), NO_GATE)[1:],
        *broken_by(mask, TOO_FAR, gam=0.12)[1:],
        free,
    ]


def _feedback_trials() -> list[Trial]:
    """Return the trials with error feedback."""
    top = Trial("asgd-feedback", "nc", n=4, T=200, gam=0.02, staleness=1, compressor="topk", k=5)
    return [
        *broken_by(top, FORGETS, TWICE),
        *broken_by(replace(top, staleness=0, pace="slow"), NO_GATE)[1:],
        *broken_by(top, TOO_FAR, gam=1.5)[1:],
        replace(top, n=2, options={"d": 2, "sigma2": 0.1}, k=1),
    ]


# --- Rates ---

RATE_TURNS = replace(RATE_ISO, staleness=np.inf, pace="even", seeds=1)  # round robin: exact moments
RATE_ROUNDED = replace(RATE_TURNS, options={"d": 2, "radius": 0.3, "sigma2": 0.2}, T=2000, seeds=12)
RATE_ROUNDED = replace(RATE_ROUNDED, compressor="randk", k=1, memory=0)
RATE_DEBTS = replace(RATE_ROUNDED, problem="nc", T=4000, memory=1, compressor="topk", k=3, seeds=8)
RATE_DEBTS = replace(RATE_DEBTS, options={"d": 4, "radius": 0.3, "sigma2": 1.5})
RATES: Rates = {
    "asgd-nonconvex": (RATE_TURNS, RATE_LONG, RATE_WIDE),
    "asgd-quant": (RATE_ROUNDED, RATE_SHORT, RATE_WIDE[:3]),
    "asgd-feedback": (RATE_DEBTS, RATE_LONG[:3], RATE_WIDE[:3]),
    "ssp-nonconvex": (replace(RATE_TURNS, staleness=1), RATE_LONG, RATE_WIDE),
}
