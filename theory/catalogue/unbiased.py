"""Convergence with unbiased compression and no error feedback: x <- x - gam (1/n) sum_i C(g_i).

The compression error q_i = C(g_i) - g_i acts as additional noise. Per-step inequalities (`faithful`
tests unbiasedness):

compression  avg |mean q|^2 <= (omega/n) avg (1/n) sum |g_i|^2, or omega avg |mean g|^2 with one
             mask shared by all workers
faithful     (1/n) sum_i (|sum_t q_i|^2 + |sum_t sign(g_i) q_i|^2) / (2 T) <= omega avg |g_i|^2
descent      the perturbed descent lemma with the additional noise term gam L avg |mean q|^2

Notation:
    n, T:   numbers of workers and of steps
    gam:    step size
    L:      smoothness constant
    Delta:  f(x_0) - f*
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    omega:  variance of the unbiased compressor C: E|C(x) - x|^2 <= omega |x|^2
    v:      the model x, which all workers share
    h, w:   grad f(x), and grad f_i(x) - grad f(x)

Test problems: iso (isotropic quadratic), spec (quadratic with a given spectrum), nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.empirical.grids import RATE_LONG, RATE_MASK, RATE_WIDE, Rates
from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Sides,  # the type of a check
    Values,
    average,  # over the steps
    entry,  # the standard checks (`stages`), given the descent check and the bounded quantity
    gradient,  # average of |grad f(v)|^2
    heard,  # each step's mean decompressed gradient
    master,  # checks the descent lemma, summed over t
)
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    BIASED,  # fault: top-k, which is biased, replaces random-k
    FEWER,  # fault: 2 entries are sent instead of 5
    FLAT,  # Hessian eigenvalues from 0.1 to 1
    ONE_MASK,  # fault: all workers use the same random-k mask
    SHARED,  # fault: all workers draw the same noise
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof import lemmas
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Claim,  # an inequality or equality in a proof
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.lemmas import (
    LOSS,  # the mean compression error over workers
    NOISE,  # the gradient noise xi
    F,  # the optimality gap f - f*
    sq,  # squared norm
)
from theory.proof.rules import telescope
from theory.proof.runs import mean, square
from theory.proof.setting import (
    SGD,
    UNBIASED,  # selects QSGD without error feedback
    Meaning,
)
from theory.proof.tuning import (
    enlarge,  # replaces a part of a bound by a provably larger one
    power_step,  # tunes gam in b/(gam T) + c gam + e gam^2
)
from theory.statement import INDEPENDENT_NOISE, Assumption, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem, Tuned

__all__ = [
    "independent_errors",
    "shared_errors",
    "ONE",
    "OWN",
    "OWN_MASK",
    "SHARED_MASK",
    "ENTRIES",
    "RATES",
    "THEOREMS",
    "faithful",
    "own",
    "quantized_descent",
    "trials",
]

n, T, gam, L = (symbol(x) for x in ("n", "T", "gam", "L"))
omega, Delta, sigma2, zeta2 = (symbol(x) for x in ("omega", "Delta", "sigma2", "zeta2"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `errors` is the compression errors.

OWN_MASK = SGD.but(**UNBIASED)
SHARED_MASK = OWN_MASK.but(
    names={
        "Var q": Meaning(
            "the variance of compressing the mean gradient", lambda run: square(mean(run.errors))
        )
    },
    compressor="randk",
    masks="shared",
)

# --- Theorems and proofs ---

HALF = sp.Rational(1, 2)

h, w = Vector.mean("h"), Vector.deviation("w")
Q_VARIANCE = Scalar("Var q")


def _descent(proof: Proof) -> Claim:
    """Apply the descent lemma to the compressed gradients; the error has zero conditional mean."""
    claim = proof.axiom("descent", F, lemmas.F_NEXT, h, -gam * (h + NOISE.part("mean") + LOSS))
    # drop_loss removes cross terms with the compression error, which has zero mean.
    claim = lemmas.drop_loss(proof, claim)
    return lemmas.mean_noise(proof, lemmas.drop_noise(proof, claim))


def _bound(proof: Proof, claim: Claim) -> sp.Expr:
    return proof.isolate(telescope(proof, claim, F, lemmas.F_NEXT, Delta), sq(h))


def independent_errors(proof: Proof, claim: Claim) -> Claim:
    """Bound each compression variance by omega |g_i|^2; averaging divides it by n."""
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    # own_losses: averaging independent compression errors divides their variance by n.
    claim = proof.substitute(claim, proof.axiom("own_losses", LOSS, Q_VARIANCE), sq(LOSS))
    # relative_loss: the compression variance is at most omega |input|^2.
    upper = proof.axiom("relative_loss", h + w + NOISE, Q_VARIANCE)
    upper = lemmas.stack_noise(proof, lemmas.drop_noise(proof, upper))
    upper = proof.substitute(upper, proof.axiom("heterogeneity", w), sq(w))
    return proof.substitute(claim, upper, Q_VARIANCE)


def independent(proof: Proof) -> sp.Expr:
    """Telescope the descent lemma, with independent compression errors as further noise."""
    return _bound(proof, independent_errors(proof, _descent(proof)))


def shared_errors(proof: Proof, claim: Claim) -> Claim:
    """With a shared mask, the mean of the messages equals the compressed mean gradient."""
    claim = proof.substitute(claim, proof.axiom("one_mask", LOSS, Q_VARIANCE), sq(LOSS))
    upper = proof.axiom("relative_loss", h + NOISE.part("mean"), Q_VARIANCE)
    upper = lemmas.mean_noise(proof, lemmas.drop_noise(proof, upper))
    return proof.substitute(claim, upper, Q_VARIANCE)


def shared(proof: Proof) -> sp.Expr:
    """Telescope the descent lemma, with the error of the compressed mean as further noise."""
    return _bound(proof, shared_errors(proof, _descent(proof)))


ALISTARH = Source(
    "Alistarh, Grubic, Li, Tomioka, Vojnovic",
    2017,
    "QSGD: communication-efficient SGD via gradient quantization and encoding",
    "arXiv:1610.02132; here for smooth functions, with a tight constant",
)
WANGNI = Source(
    "Wangni, Wang, Liu, Zhang",
    2018,
    "Gradient sparsification for communication-efficient distributed optimization",
    "arXiv:1710.09854; here with one mask for all workers",
)

OWN = (1 + omega) * sigma2 + omega * zeta2  # variance with independent compression
ONE = (1 + omega) * sigma2  # variance with a shared mask


def _tuned(curvature: sp.Expr, noise: sp.Expr) -> Tuned:
    """Return the tuned step size for (2 Delta/(gam T) + gam L noise/n)/(2 - gam curvature)."""
    limit = 1 / curvature
    return Tuned(
        step=sp.Min(limit, sp.sqrt(2 * Delta * n / (L * T * noise))),
        value=2 * curvature * Delta / T + 2 * sp.sqrt(2 * L * Delta * noise / (n * T)),
        rate_T=-HALF,
        rate_n=-HALF,
        compute=power_step(limit, enlarge((1 / (2 - gam * curvature), sp.Integer(1)))),
    )


THEOREMS = (
    Theorem(
        name="qsgd-nonconvex",
        source=ALISTARH,
        measure=Measure.GRADSQ_X,
        statement="x <- x - gam (1/n) sum_i C(g_i(x)); C is unbiased and independent across "
        "workers, such as stochastic rounding or random-k scaled by d/k.",
        assumes=frozenset(
            {
                Assumption.SMOOTH,
                Assumption.HETEROGENEITY,
                Assumption.FAITHFUL,  # the compressor is unbiased
                Assumption.OWN_ERRORS,  # compression errors are independent across workers
            }
        )
        | INDEPENDENT_NOISE,
        conditions=(gam * L * (1 + omega / n) < 2,),
        bound=(2 * Delta / (gam * T) + gam * L * OWN / n) / (2 - gam * L * (1 + omega / n)),
        derive=independent,
        setting=OWN_MASK,
        tuned=_tuned(L * (1 + omega / n), OWN),
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(
            Limit("bsp-nonconvex", {omega: 0}),
            Limit("qsgd-nonconvex-shared", {n: 1, zeta2: 0}, target={n: 1}),
        ),
        attained=True,  # some problem meets the bound with equality
    ),
    Theorem(
        name="qsgd-nonconvex-shared",
        source=WANGNI,
        measure=Measure.GRADSQ_X,
        statement="x <- x - gam (1/n) sum_i C(g_i(x)); C is random-k scaled by d/k, with one mask "
        "shared by all workers. More workers do not average out the compression error.",
        assumes=frozenset({Assumption.SMOOTH, Assumption.FAITHFUL, Assumption.ONE_MASK})
        | INDEPENDENT_NOISE,
        conditions=(gam * L * (1 + omega) < 2,),
        bound=(2 * Delta / (gam * T) + gam * L * ONE / n) / (2 - gam * L * (1 + omega)),
        derive=shared,
        setting=SHARED_MASK,
        tuned=_tuned(L * (1 + omega), ONE),
        limits=(
            Limit("bsp-nonconvex", {omega: 0}),
            Limit("qsgd-nonconvex-shared", {sigma2: n * sigma2}, target={n: 1}),
        ),
        attained=True,
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`:
#   words:           the compression statistics
#   words.lost:      |mean compression error|^2
#   words.size:      mean_i |compressor input|^2
#   words.mean_size: |mean compressor input|^2
#   words.bias:      the left side of `faithful` above


def own(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Independent compression: averaging divides the compression variance by n."""
    messages = measured.words
    return average(messages.lost), values["omega"] / values["n"] * average(messages.size)


def _one_mask(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Shared mask: the compression variance is that of compressing the mean gradient."""
    messages = measured.words
    return average(messages.lost), values["omega"] * average(messages.mean_size)


def faithful(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Unbiasedness: compression errors do not accumulate, even if weighted by the input signs."""
    return measured.words.bias, values["omega"] * average(measured.words.size)


def quantized_descent(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """The perturbed descent lemma, with the compression error as additional noise."""
    left, right = master(measured, values)
    return left, right + values["gam"] * values["L"] * average(measured.words.lost)


def _unbiased(theorem: str, compression: Sides) -> Entry:
    usual = entry(theorem, quantized_descent, gradient)
    stages = {**usual.stages, "compression": compression, "faithful": faithful}
    # moves: the direction along which v must step.
    return replace(usual, stages=stages, moves=heard)


ENTRIES = {
    "qsgd-nonconvex": _unbiased("qsgd-nonconvex", own),
    "qsgd-nonconvex-shared": _unbiased("qsgd-nonconvex-shared", _one_mask),
}


# --- Trials ---

OWN_MASKS = Control("independent masks instead of a shared one", "compression", {"masks": "own"})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    randk = Trial("qsgd-nonconvex", "iso", n=4, T=200, gam=0.2, compressor="randk", k=5)
    randk = replace(randk, options={"zeta2": 1.0}, memory=0)  # memory=0: no error feedback
    exact = replace(randk, options={"sigma2": 0.0})
    # k counts QSGD's quantization levels, or the entries that a sparsifier keeps.
    qsgd = replace(randk, problem="nc", compressor="qsgd", k=1, gam=0.1)
    shared_mask = replace(randk, theorem="qsgd-nonconvex-shared", masks="shared")
    return [
        *broken_by(randk, FEWER, SHARED),
        *broken_by(replace(randk, k=2), BIASED)[1:],
        *broken_by(randk, TOO_FAR, gam=1.7)[1:],
        *broken_by(exact, ONE_MASK),
        replace(randk, problem="spec", options={"spectrum": FLAT}, gam=0.5),
        qsgd,
        replace(qsgd, k=4),
        *broken_by(shared_mask, FEWER),
        *broken_by(replace(shared_mask, options={"zeta2": 4.0}), OWN_MASKS)[1:],
        *broken_by(shared_mask, TOO_FAR, gam=1.2)[1:],
        replace(shared_mask, problem="nc", gam=0.1),
    ]


# --- Rates ---

# For measuring convergence rates: (base trial, step counts T, worker counts n).
RATES: Rates = {
    "qsgd-nonconvex": (RATE_MASK, RATE_LONG, RATE_WIDE),
    "qsgd-nonconvex-shared": (replace(RATE_MASK, masks="shared"), RATE_LONG, RATE_WIDE),
}
