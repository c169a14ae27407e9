"""Convergence of DCD-PSGD: decentralized SGD with unbiased compression of model differences.

Notation:
    n:      number of workers
    H:      local steps per round of communication
    gam:    step size
    mom:    momentum coefficient
    L:      smoothness constant
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    G2:     bound on E|g|^2 for the stochastic gradients g
    lam:    1 - spectral gap of the mixing matrix W
    bW:     |I - W|_2
    omega:  variance of the unbiased compressor C: E|C(x) - x|^2 <= omega |x|^2
    delta:  accuracy of the compressor C: E|C(x) - x|^2 <= (1 - delta) |x|^2
    tau:    gradient delay, in steps
    r:      contraction factor per step
    R0:     the models' distance from v at the start of a round, in units of step size times
            sqrt(G2)
    v:      the mean model
    s, s':  the models at the start of this round and of the next
    u~:     the deviation of u from its mean over workers

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.fedpaq import compressed_entry  # the checks for unbiased compression
from theory.empirical.grids import RATE_LEVELS, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.trial import (
    FAR,  # problem options: heterogeneity dominates the noise
    LONGER,  # fault: 64 local steps instead of 4
    SHARED,  # fault: all workers draw the same noise
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof import lemmas
from theory.proof.bounds import (
    BOUNDED,  # assumptions: smoothness, E|g|^2 <= G2, independent noise
    ROUNDS,  # condition: H divides T
    Mechanisms,  # what is added to local SGD: momentum, gossip, error feedback, delay (`late`)
    bounded,  # the nonconvex proof for local SGD with bounded gradients
    displacement,  # a round's local update, and a bound on its norm
    leading,  # 2 (f(x_0) - f*) / (step T) + step L variance / n
    norm,
    part,  # bounds a mean or a deviation by the norm over all workers
    squares,  # squares(a): the average of (a + k)^2 over k < H
    steepness,  # the gradients g, and the inequality |g| <= sqrt(G2)
    tuned,  # the recommended step size and the bound that it gives
    whole,  # one vector per worker, not split into mean and deviation
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Claim,  # an inequality or equality in a proof
    Inner,
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.lemmas import (
    LOSS,  # the mean compression error over workers
    sq,  # squared norm
)
from theory.proof.lyapunov import hypotenuse  # combines norm bounds that add in quadrature
from theory.proof.rules import unroll
from theory.proof.setting import (
    DISPLACEMENT,  # names for a round's local update and the gaps around its communication
    GOSSIP,
    UNBIASED,  # selects QSGD without error feedback
    Meaning,
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "RATES", "THEOREMS", "trials"]

n, H, gam, L, lam = (symbol(x) for x in ("n", "H", "gam", "L", "lam"))
bW, omega, sigma2, G2, R0 = (symbol(x) for x in ("bW", "omega", "sigma2", "G2", "R0"))
r, delta, mom, tau = (symbol(x) for x in ("r", "delta", "mom", "tau"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `start` is a value at the round's first step; `mix` is multiplication by W.

SETTING = GOSSIP.but(
    "H",
    names=DISPLACEMENT
    | {
        "W s": Meaning("s after plain gossip", lambda run: run.mix(run.start(run.x))),
        "(W - I) s": Meaning(
            "the change of s in plain gossip", lambda run: run.start(run.mix(run.x) - run.x)
        ),
    },
    order="dcd",
    **UNBIASED,
)

# --- Theorems and proofs ---

ZERO, UNIT = sp.Integer(0), sp.Integer(1)
STEP_NORM = gam * sp.sqrt(G2)  # bound on the norm of one step


def exchange(proof: Proof, moved: Claim) -> tuple[Claim, Claim]:
    """Bound the new consensus error s'~ and the compressor input p by the previous error s~.

    With the local update d and the compression error q, p = W s - s - d and s' = W s - d + q.
    """
    x, mixed, y, d_dev = (Vector.deviation(one) for one in ("s", "W s", "y", "d_H"))
    after, z, x_update, q = (
        Vector.deviation("s'"),
        whole("p"),
        whole("(W - I) s"),
        Vector.stack("q"),
    )
    y_bound = proof.axiom("minkowski", y, mixed - d_dev)
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    y_bound = proof.substitute(y_bound, proof.root(proof.axiom("mixing", x, mixed)), norm(mixed))
    y_bound = part(proof, y_bound, d_dev, whole("d_H"), moved)
    z_bound = proof.axiom("minkowski", z, x_update - whole("d_H"))
    # pulled: |W u - u| <= bW |u - mean u|.
    z_bound = proof.substitute(
        z_bound, proof.root(proof.axiom("pulled", x, x_update)), norm(x_update)
    )
    z_bound = proof.substitute(z_bound, moved, norm(whole("d_H")))

    total, variance, q_dev = Scalar("D'"), Scalar("Var q"), q.part("deviation")
    claim = proof.define(total, y + q_dev)
    claim = proof.substitute(claim, proof.define(total, after), total)
    cross = Inner(*sorted((*y.terms, *q_dev.terms)))
    claim = proof.substitute(claim, proof.axiom("loss_orthogonal", y, q_dev), cross)
    claim = proof.substitute(claim, proof.axiom("pythagoras", q, variance), sq(q_dev))
    # absorb drops a term after proving that its sign allows it.
    claim = proof.absorb(claim, sq(q.part("mean")))
    # relative_loss: the compression variance is at most omega |input|^2.
    claim = proof.substitute(claim, proof.axiom("relative_loss", z, variance), variance)
    return hypotenuse(proof, claim, norm(after), norm(x), y_bound, z_bound), z_bound


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at the mean model, where compression variance is divided by n."""
    g, g_bound = steepness(proof)
    d, d_bound = displacement(proof, gam * g, g_bound)
    claim, z_bound = exchange(proof, proof.bounded(norm(d), d_bound, "within a round"))
    x, after = Vector.deviation("s"), Vector.deviation("s'")
    x_bound = unroll(proof, claim, norm(x), norm(after), ZERO, forever=True)

    h, variance, z = Vector.mean("h_H"), Scalar("Var q"), whole("p")
    # F_ROUND and F_LAST are f(v) - f* before and after the round's communication.
    increase = proof.axiom("descent", lemmas.F_ROUND, lemmas.F_LAST, h, LOSS)
    # drop_loss removes cross terms with the compression error, which has zero mean.
    increase = lemmas.drop_loss(proof, increase)
    # own_losses: averaging independent compression errors divides their variance by n.
    increase = proof.substitute(increase, proof.axiom("own_losses", LOSS, variance), sq(LOSS))
    increase = proof.substitute(increase, proof.axiom("relative_loss", z, variance), variance)
    upper = proof.substitute(
        z_bound, proof.abbreviate_bound(R0, norm(x), x_bound, STEP_NORM), norm(x)
    )
    size = proof.isolate(upper, norm(z)) ** 2
    increase = proof.substitute(increase, proof.bounded(sq(z), size, "for all t"), sq(z))

    # apart: the consensus distance at the start of a round.
    return bounded(proof, Mechanisms(apart=R0 * STEP_NORM), R0, exchange=increase)


TANG = Source(
    "Tang, Gan, Zhang, Zhang, Liu",
    2018,
    "Communication compression for decentralized training",
    "arXiv:1803.06443; the paper requires sqrt(omega) < (1 - lam) / (2 bW); here for bounded "
    "gradients",
)

START_RADIUS = H * sp.sqrt(1 + omega) / (1 - sp.sqrt(lam**2 + omega * bW**2))


def noise(start: sp.Expr) -> sp.Expr:
    """Return the variance per worker and step, including the compression error."""
    return sigma2 + omega * G2 * (bW * start + H) ** 2 / H


THEOREMS = (
    Theorem(
        name="dcd-psgd",
        source=TANG,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps X <- Y + C(W Y - Y + X - Y), where Y "
        "holds the models after the previous round. Common initial model. C is unbiased and "
        "independent across workers. The f_i may differ. v = mean x.",
        assumes=BOUNDED
        | {
            *(Assumption.MIXING, Assumption.PULLING),  # PULLING: |I - W|_2 = bW
            # FAITHFUL: the compressor is unbiased.
            # OWN_ERRORS: compression errors are independent across workers.
            *(Assumption.FAITHFUL, Assumption.OWN_ERRORS),
        },
        conditions=(gam * L <= 1, lam**2 + omega * bW**2 < 1, ROUNDS),
        bound=leading(gam, noise(R0)) + gam**2 * L**2 * G2 * squares(R0),
        where={R0: START_RADIUS},
        derive=nonconvex,
        setting=SETTING,
        # Bounds the mean squared distance from v at which gradients are computed.
        perturbation=gam**2 * G2 * squares(R0),
        tuned=tuned(squares(START_RADIUS), noise=noise(START_RADIUS)),
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(
            Limit(
                "composition-G",
                {omega: ZERO},
                Kind.IMPLIED_BY,
                target={delta: UNIT, mom: ZERO, tau: ZERO},
            ),
            Limit("bsp-nonconvex", {omega: ZERO, lam: ZERO, H: UNIT}, Kind.IMPLIED_BY),
        ),
        # Mutation tests alter each term of the proof; these changes leave the bound intact.
        # "descent#1.slope" is the term "slope" in the first use of the axiom `descent`.
        equivalent={
            f"descent#1.slope {kind}": "the compression error is orthogonal to the gradient"
            for kind in ("doubled", "dropped", "negated")
        }
        | {
            f"pythagoras#1.mean {kind}": "the term is dropped regardless of its coefficient"
            for kind in ("doubled", "dropped")
        },
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem.

ENTRIES = {"dcd-psgd": compressed_entry("dcd-psgd")}


# --- Trials ---

TOO_FEW_LEVELS = Control("one quantization level is too few for a ring", "conditions")
ONE_LEVEL = Control("1 quantization level instead of 16", "compression", {"k": 1})
FEWER_ENTRIES = Control("5 entries are sent instead of 8", "compression", {"k": 5})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    ring = Trial("dcd-psgd", "nc", 8, 128, 0.01, FAR, topology="ring", order="dcd")
    # memory=0: no error feedback.
    # k counts QSGD's quantization levels, or the entries that a sparsifier keeps.
    ring = replace(ring, compressor="qsgd", k=16, memory=0)
    randk = replace(ring, options={}, n=4, topology="complete", compressor="randk", k=8)
    return [
        *broken_by(ring, SHARED, ONE_LEVEL),
        *broken_by(ring, TOO_FAR, gam=1.5)[1:],
        *broken_by(ring, TOO_FEW_LEVELS, k=1)[1:],
        *broken_by(replace(ring, H=4), LONGER),
        *broken_by(randk, FEWER_ENTRIES),
        replace(ring, problem="pseudo_huber", options={"zeta2": 4.0}, topology="hypercube", H=8),
    ]


# --- Rates ---

RATE_DCD = replace(RATE_LEVELS, H=1, topology="complete", order="dcd", k=16)
# For measuring convergence rates: (base trial, step counts T, worker counts n).
RATES: Rates = {
    "dcd-psgd": (RATE_DCD, RATE_SHORT, RATE_WIDE[:4]),
}
