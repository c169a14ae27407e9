"""The error constant of a simulated compressor: guaranteed, and observed in a run.

`theory.communication.compressors` defines omega and delta. k is the number of entries kept, or of
QSGD's levels.
"""

from theory.common import choices
from theory.testbed import Floats
from theory.testbed.measured import Trajectory, sq_norm
lazy from theory.communication.compressors import ERROR_BOUNDS


def error_constants(name: str, k: int, d: int) -> dict[str, float]:
    """Return a compressor's guaranteed delta, omega or both, for vectors of d entries."""
    if name == choices.UNSCALED_SIGN:
        return {}
    if name == "identity":
        return {"delta": 1.0, "omega": 0.0}
    levels = f"qsgd, s {'=' if k == 1 else '>'} 1"
    bound = ERROR_BOUNDS[levels if name == "qsgd" else name]
    return {"omega" if bound.unbiased else "delta": bound.at(b=d, k=k, s=k)}


def empirical_delta(run: Trajectory, step_sizes: Floats) -> float:
    """Return the empirical delta of a run with error feedback.

    This is the minimum over steps, with squared norms averaged over seeds and workers. The proofs
    need only this value, not the worst case over all vectors.
    """
    assert run.residuals is not None
    assert run.inputs is not None
    input2 = sq_norm(step_sizes[:, None, None] * run.inputs).mean(axis=(0, 2))
    residual2 = sq_norm(run.residuals[:, 1:]).mean(axis=(0, 2))
    return 1 - float((residual2[input2 > 0] / input2[input2 > 0]).max())
