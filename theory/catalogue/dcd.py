"""DCD-PSGD: decentralized SGD with unbiased compression of model differences.

Notation gam step size | mom momentum | sigma2 gradient variance | zeta2 heterogeneity |
         G2 bound on E|g|^2 | omega relative variance of an unbiased compressor |
         lam = 1 - spectral gap | bW = |I - W|_2 | R0 scaled drift at the start of a round

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.fedpaq import compressed_entry
from theory.empirical.grids import RATE_LEVELS, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.trial import FAR, LONGER, SHARED, TOO_FAR, Control, Trial, broken_by
from theory.proof import lemmas
from theory.proof.bounds import (
    BOUNDED,
    ROUNDS,
    Mechanisms,
    bounded,
    displacement,
    leading,
    norm,
    part,
    squares,
    steepness,
    tuned,
    whole,
)
from theory.proof.derivation import Proof
from theory.proof.forms import Claim, Inner, Scalar, Vector
from theory.proof.lemmas import LOSS, sq
from theory.proof.lyapunov import hypotenuse
from theory.proof.rules import unroll
from theory.proof.setting import (
    DISPLACEMENT,
    GOSSIP,
    UNBIASED,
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

SETTING = GOSSIP.but(
    "H",
    names=DISPLACEMENT
    | {
        "W s": Meaning("s after plain gossip", lambda r: r.mix(r.start(r.x))),
        "(W - I) s": Meaning(
            "the change of s in plain gossip", lambda r: r.start(r.mix(r.x) - r.x)
        ),
    },
    order="dcd",
    **UNBIASED,
)

# --- Theorems and proofs ---

ZERO, UNIT = sp.Integer(0), sp.Integer(1)
PACE = gam * sp.sqrt(G2)  # bound on the norm of one step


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
    y_bound = proof.substitute(y_bound, proof.root(proof.axiom("mixing", x, mixed)), norm(mixed))
    y_bound = part(proof, y_bound, d_dev, whole("d_H"), moved)
    z_bound = proof.axiom("minkowski", z, x_update - whole("d_H"))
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
    claim = proof.absorb(claim, sq(q.part("mean")))
    claim = proof.substitute(claim, proof.axiom("relative_loss", z, variance), variance)
    return hypotenuse(proof, claim, norm(after), norm(x), y_bound, z_bound), z_bound


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at the mean model, where compression variance is divided by n."""
    g, g_bound = steepness(proof)  # |g| <= sqrt(G2)
    d, d_bound = displacement(proof, gam * g, g_bound)
    claim, z_bound = exchange(proof, proof.bounded(norm(d), d_bound, "within a round"))
    x, after = Vector.deviation("s"), Vector.deviation("s'")
    x_bound = unroll(proof, claim, norm(x), norm(after), ZERO, forever=True)

    h, variance, z = Vector.mean("h_H"), Scalar("Var q"), whole("p")
    increase = proof.axiom("descent", lemmas.F_ROUND, lemmas.F_LAST, h, LOSS)
    increase = lemmas.drop_loss(proof, increase)
    increase = proof.substitute(increase, proof.axiom("own_losses", LOSS, variance), sq(LOSS))
    increase = proof.substitute(increase, proof.axiom("relative_loss", z, variance), variance)
    upper = proof.substitute(z_bound, proof.abbreviate_bound(R0, norm(x), x_bound, PACE), norm(x))
    size = proof.isolate(upper, norm(z)) ** 2
    increase = proof.substitute(increase, proof.bounded(sq(z), size, "for all t"), sq(z))

    return bounded(proof, Mechanisms(apart=R0 * PACE), R0, exchange=increase)


TANG = Source(
    "Tang, Gan, Zhang, Zhang, Liu",
    2018,
    "Communication compression for decentralized training",
    "arXiv:1803.06443; the paper requires sqrt(omega) < (1 - lam) / (2 bW); here for bounded "
    "gradients",
)

START = H * sp.sqrt(1 + omega) / (1 - sp.sqrt(lam**2 + omega * bW**2))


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
            *(Assumption.MIXING, Assumption.PULLING),
            *(Assumption.FAITHFUL, Assumption.OWN_ERRORS),
        },
        conditions=(gam * L <= 1, lam**2 + omega * bW**2 < 1, ROUNDS),
        bound=leading(gam, noise(R0)) + gam**2 * L**2 * G2 * squares(R0),
        where={R0: START},
        derive=nonconvex,
        setting=SETTING,
        perturbation=gam**2 * G2 * squares(R0),
        tuned=tuned(squares(START), noise=noise(START)),
        limits=(
            Limit(
                "composition-G",
                {omega: ZERO},
                Kind.IMPLIED_BY,
                target={delta: UNIT, mom: ZERO, tau: ZERO},
            ),
            Limit("bsp-nonconvex", {omega: ZERO, lam: ZERO, H: UNIT}, Kind.IMPLIED_BY),
        ),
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

ENTRIES = {"dcd-psgd": compressed_entry("dcd-psgd")}


# --- Trials ---

FEW = Control("one quantization level is too few for a ring", "conditions")
APART = Control("1 quantization level instead of 16", "compression", {"k": 1})
HALF = Control("5 entries are sent instead of 8", "compression", {"k": 5})


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    ring = Trial("dcd-psgd", "nc", 8, 128, 0.01, FAR, topology="ring", order="dcd")
    ring = replace(ring, compressor="qsgd", k=16, memory=0)
    mask = replace(ring, options={}, n=4, topology="complete", compressor="randk", k=8)
    return [
        *broken_by(ring, SHARED, APART),
        *broken_by(ring, TOO_FAR, gam=1.5)[1:],
        *broken_by(ring, FEW, k=1)[1:],
        *broken_by(replace(ring, H=4), LONGER),
        *broken_by(mask, HALF),
        replace(ring, problem="pseudo_huber", options={"zeta2": 4.0}, topology="hypercube", H=8),
    ]


# --- Rates ---

RATE_WAYS = replace(RATE_LEVELS, H=1, topology="complete", order="dcd", k=16)
RATES: Rates = {
    "dcd-psgd": (RATE_WAYS, RATE_SHORT, RATE_WIDE[:4]),
}
