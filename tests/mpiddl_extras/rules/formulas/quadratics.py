"""Hold the theorems against the survey's rules on quadratics."""

import numpy as np

from bench.predictions.translate import describe_channel
from mpiddl.compression.channels import parse_channel
from mpiddl.rules import survey
from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.tracing import Rule
from tests.mpiddl_extras.rules.formulas.bounds import Comparison, compare
from theory.catalogue import THEOREMS
from theory.communication.mixing import mixing_matrix

WORKERS = 4
DIMENSION = 32
# The comparisons to run, also with theorems that have the rule only as a special case.
# The survey's other rules compress with top-k, or have no theorem.
THEOREMS_OF = {
    "sgd": ("bsp-sc-const", "bsp-convex", "bsp-nonconvex"),
    "momentum": ("momentum-nonconvex",),
    "pipe_sgd": ("delay-stability", "asgd-nonconvex"),
    "local_sgd": (
        "local-sgd-sc",
        "local-sgd-sc-iid",
        "local-sgd-convex-iid",
        "local-sgd-nonconvex",
        "local-sgd-nonconvex-iid",
        "pr-sgd",
        "local-gd-bias",
    ),
    "easgd": ("easgd",),
    "d_psgd": ("dpsgd-sc-atc", "dpsgd-nonconvex-atc", "cooperative-sgd", "gossip-gd-bias"),
    "d2": ("d2", "d2-stability"),
    "gradient_tracking": ("gradient-tracking",),
    "qsgd": ("qsgd-sc", "qsgd-nonconvex"),
}


def on_lazy_ring(function: RuleFunction) -> Rule:
    """Return the rule with the default graph and compressor of `bench rule`."""
    return Rule(
        function,
        graph=lambda _, n: (np.eye(n) + mixing_matrix("ring", n)) / 2,
        compressor=lambda text: describe_channel(
            parse_channel(text or "topk:0.25"), WORKERS, DIMENSION
        ),
        dimension=DIMENSION,
    )


def comparisons(name: str) -> list[Comparison]:
    """Return the comparison of each theorem about a rule in THEOREMS_OF."""
    model = Model(on_lazy_ring(getattr(survey, name)), WORKERS, equal_from=None, curvature=1)
    return [compare(model, THEOREMS[theorem]) for theorem in THEOREMS_OF[name]]


def failures(name: str) -> list[str]:
    """Describe where a theorem about a rule in THEOREMS_OF is false on a quadratic."""
    return [
        f"{comparison.theorem.name}: {failure}"
        for comparison in comparisons(name)
        for failure in comparison.failures
    ]
