"""Take the luck of the batches out of a row that has only a few reference runs.

Their mean can be off by half, even if every run equals that of `bsp` on the same batches. The
ratio estimator corrects it by the factor by which those runs of `bsp` miss their own precise mean.
"""

import numpy as np

from bench.predictions.planning import BSP, variant_plan
from bench.predictions.study import FEW_RUNS, MonteCarloSampler, VariantPlan, VariantStudy
from bench.predictions.tables import ProblemTable
from mpiddl.arrays import Array

MIN_SPREAD_FACTOR = 2  # by which pairing must narrow the runs; otherwise it may only add noise


@np.errstate(all="ignore")  # runs may diverge
def batch_correction(table: ProblemTable, plan: VariantPlan, study: VariantStudy) -> Array:
    """Return the factors (points,) for a row's mean gaps, which are 1 unless pairing helps."""
    unchanged = np.ones(study.gaps.shape[1])
    if len(study.gaps) != FEW_RUNS:
        return unchanged

    def bsp_sampler() -> MonteCarloSampler:
        """Return a sampler that draws the row's batches next."""
        sampler = MonteCarloSampler(table, variant_plan(table, BSP, plan.grid))
        if plan.step_size is None:
            sampler.tune(plan.grid)
        return sampler

    paired = bsp_sampler().gaps([study.step_size] * FEW_RUNS)
    if paired.shape != study.gaps.shape:
        return unchanged

    spread = np.log(study.gaps).std(axis=0).sum()
    paired_spread = np.log(study.gaps / paired).std(axis=0).sum()
    if not MIN_SPREAD_FACTOR * paired_spread < spread:
        return unchanged
    return bsp_sampler().ensemble(study.step_size).mean(axis=0) / paired.mean(axis=0)
