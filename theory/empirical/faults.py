"""Negative controls that several families of theorems share.

Each describes a fault, names the stage of `theory.empirical.stages` that must detect it, and gives
the fields of a `Trial` that inject it.
"""

from math import inf

from theory import choices
from theory.empirical.trial import NOISELESS_SPECTRUM, Control

SHARED_NOISE = Control("all workers draw the same noise", "noise", {"noise": "shared"})
FROZEN_NOISE = Control("every step draws the same noise", "unbiased", {"noise": "frozen"})
NO_AVERAGING = Control("workers never average", "perturbation", {"H": 200})
NOT_COLUMN_STOCHASTIC = Control(
    "W is row-stochastic but not column-stochastic",
    "identity",
    {"topology": choices.ROW_STOCHASTIC_RING},
)
RING_FOR_HYPERCUBE = Control(
    "a ring is used instead of a hypercube", "perturbation", {"topology": "ring"}
)
RESIDUAL_DROPPED = Control("the residual is discarded", "identity", {"feedback": 0})
RESIDUAL_ADDED_TWICE = Control("the residual is added twice", "identity", {"feedback": 2})
TOP_1 = Control("top-1 is used instead of top-5", "contraction", {"k": 1})
BIASED_COMPRESSOR = Control("top-2 is used instead of random-2", "faithful", {"compressor": "topk"})
FEWER_ENTRIES = Control("2 entries are sent instead of 5", "compression", {"k": 2})
SHARED_MASK = Control("masks are shared instead of independent", "compression", {"masks": "shared"})
LONGER_ROUNDS = Control("64 local steps instead of 4", "perturbation", {"H": 64})
CONSTANT_STEP = Control(
    "the step size is constant instead of decreasing", "identity", {"step_offset": None, "gam": 0.1}
)
SCALED_GRADIENTS = Control(
    "noiseless gradients are 3% too large", "noise", {"options": {"sigma2": 0.0, "L": 1.03}}
)
NOISY_GRADIENTS = Control(
    "gradients are noisy", "noise", {"options": {**NOISELESS_SPECTRUM, "sigma2": 1e-6}}
)
STEP_TOO_LARGE = Control("the step size exceeds the theorem's limit", "conditions")
DISCONNECTED = Control(
    "workers never communicate", "perturbation", {"topology": choices.DISCONNECTED}
)
UNBOUNDED_STALENESS = Control("the staleness bound is not enforced", "delays", {"staleness": inf})
UNEXPECTED_MOMENTUM = Control("momentum 0.9 instead of none", "identity", {"mom": 0.9})
