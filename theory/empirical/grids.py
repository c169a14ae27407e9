"""Shared configurations for measuring how the error falls with the steps T and the workers n.

Modules of `theory.catalogue` use them in `RATES`, which `theory.empirical.slopes` runs. It fills in
the theorem and the step size.
"""

from dataclasses import replace

from theory.choices import ISOTROPIC, NONCONVEX
from theory.empirical.trial import Trial

RateGrids = dict[str, tuple[Trial, tuple[int, ...], tuple[int, ...]]]
"""By theorem: the trial at its default T and n, the grid of T, the grid of n."""

RATE_ISOTROPIC = Trial("", ISOTROPIC, n=4, T=8000, options={"d": 1, "radius": 0.3})
RATE_FAR_START = replace(RATE_ISOTROPIC, options={"d": 1, "radius": 1.0})
RATE_FEEDBACK = replace(RATE_ISOTROPIC, options={"d": 4, "radius": 0.3}, compressor="topk", k=2)
RATE_FEEDBACK = replace(RATE_FEEDBACK, T=1000, seeds=16)
RATE_RANDK = replace(RATE_ISOTROPIC, options={"d": 2, "radius": 0.3}, T=2000, residual_weight=0)
RATE_RANDK = replace(RATE_RANDK, compressor="randk", k=1)
RATE_NONCONVEX = Trial("", NONCONVEX, 4, 4000, options={"d": 1, "radius": 0.3, "sigma2": 5.0}, H=2)
RATE_LOCAL_QSGD = replace(RATE_NONCONVEX, T=2000, compressor="qsgd", k=2, residual_weight=0)
RATE_LOCAL_QSGD = replace(RATE_LOCAL_QSGD, options={"d": 2, "radius": 0.3, "sigma2": 2.0})
RATE_LOCAL_TOPK = replace(RATE_NONCONVEX, compressor="topk", k=3, seeds=6)
RATE_LOCAL_TOPK = replace(RATE_LOCAL_TOPK, options={"d": 4, "radius": 0.3, "sigma2": 4.0})
T_GRID, N_GRID = (1000, 2000, 4000, 8000), (1, 2, 4, 8, 16)
SHORT_T_GRID = (250, 500, 1000, 2000)  # where the expected error must be sampled over seeds
