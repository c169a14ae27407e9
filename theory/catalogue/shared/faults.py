"""Shared negative controls: a fault, the check that must detect it, and the `Trial` fields.

`theory.verify.stages` lists the checks. Use `caught_by` for a proof that lacks the one named here.
"""

from math import inf

from theory.common import choices
from theory.testbed.trial import NOISELESS_SPECTRUM, NegativeControl

SHARED_NOISE = NegativeControl(
    "all workers draw the same noise", "independent", {"noise": "shared"}
)
FROZEN_NOISE = NegativeControl(
    "every step draws the same noise", "martingale_orthogonal", {"noise": "frozen"}
)
NO_AVERAGING = NegativeControl("workers never average", "derived", {"H": 200})
NOT_COLUMN_STOCHASTIC = NegativeControl(
    "W is row-stochastic but not column-stochastic",
    "identity",
    {"topology": choices.ROW_STOCHASTIC_RING},
)
RING_FOR_HYPERCUBE = NegativeControl(
    "a ring is used instead of a hypercube", "derived", {"topology": "ring"}
)
RESIDUAL_DROPPED = NegativeControl("the residual is discarded", "identity", {"residual_weight": 0})
RESIDUAL_ADDED_TWICE = NegativeControl(
    "the residual is added twice", "identity", {"residual_weight": 2}
)
TOP_1 = NegativeControl("top-1 is used instead of top-5", "contraction", {"k": 1})
BIASED_COMPRESSOR = NegativeControl(
    "top-2 is used instead of random-2", "compression_orthogonal", {"compressor": "topk"}
)
FEWER_ENTRIES = NegativeControl("2 entries are sent instead of 5", "compression_variance", {"k": 2})
SHARED_MASK = NegativeControl(
    "masks are shared instead of independent", "independent_compression", {"masks": "shared"}
)
LONGER_ROUNDS = NegativeControl("64 local steps instead of 4", "derived", {"H": 64})
CONSTANT_STEP = NegativeControl(
    "the step size is constant instead of decreasing",
    "identity",
    {"step_offset": None, "lr": 0.1},
)
SCALED_GRADIENTS = NegativeControl(
    "noiseless gradients are 3% too large", "identity", {"options": {"sigma2": 0.0, "L": 1.03}}
)
NOISY_GRADIENTS = NegativeControl(
    "gradients are noisy", "identity", {"options": {**NOISELESS_SPECTRUM, "sigma2": 1e-6}}
)
STEP_TOO_LARGE = NegativeControl("the step size exceeds the theorem's limit", "conditions")
DISCONNECTED = NegativeControl(
    "workers never communicate", "derived", {"topology": choices.DISCONNECTED}
)
UNBOUNDED_STALENESS = NegativeControl(
    "the staleness bound is not enforced", "bounded_delay", {"staleness": inf}
)
UNEXPECTED_MOMENTUM = NegativeControl("momentum 0.9 instead of none", "identity", {"momentum": 0.9})
