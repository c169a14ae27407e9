"""A problem may read a layer's gradient after GRAD_READY, while that layer is exchanged."""

import numpy as np
import pytest

import mpiddl
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED


def final_model(variant, keep):
    problem = mpiddl.problem("nc", 4, d=12, layers=3, zeta2=0.5)

    class ReadsLaterLayers(type(problem)):
        def gradient(self, x, batch, out):
            for layer in range(3):
                yield PARAMS_NEEDED, layer
            out[4:] = x[4:] + batch[4:]
            later = keep(out[4:])
            yield GRAD_READY, 2
            yield GRAD_READY, 1
            out[:4] = later[4:] ** 2 + later[:4] ** 2
            yield GRAD_READY, 0

    problem.__class__ = ReadsLaterLayers
    job = mpiddl.Run(f"bsp / {variant} / layerwise / sgd:0.1", problem, 3, compute_seconds=0.1)
    return mpiddl.simulate(job)[0].x


@pytest.mark.parametrize("group", [1, 2])
@pytest.mark.parametrize(
    "form", ["gather / identity", "gather / int8", "scatter / ef+sign", "sum / fp16"]
)
def test_the_exchange_leaves_the_gradient_alone(group, form):
    variant = f"allreduce:group={group},reduce={form}"
    assert np.array_equal(final_model(variant, np.asarray), final_model(variant, np.copy))
