"""Training gives the losses that the first release gave."""

import pytest

import mpiddl

pytestmark = pytest.mark.slow

# After 20 rounds on four workers. These values are never regenerated.
LOSSES = {
    "bsp / allreduce / identity / whole / sgd:0.5": 0.11680366572508633,
    "bsp / allreduce / qsgd:4 / whole / adam:0.01": 0.21490190860606878,
    "bsp / allreduce:ring / ef+topk:0.1 / layerwise / sgd:0.5": 0.11065660185206815,
    "bsp / gossip:ring,gamma=0.2 / diff+topk:0.1 / whole / sgd:0.1": 0.18665870439351923,
    "local:4 / allreduce:auto,reduce=gather / ef:0.7+topk:0.2*sign / whole / adam:0.01>sgd:1.5": (
        0.11909328501847974
    ),
    "local:4 / ps / ef+sign / whole / sgd:0.3": 0.1055532994864297,
    "ssp:2 / ps:servers=1 / identity / whole / sgd:0.3": 0.12889800649113412,
}


@pytest.mark.parametrize("variant", LOSSES)
def test_training_reaches_the_recorded_loss(variant):
    def loss(seed):
        problem = mpiddl.problem("breast_cancer", workers=4, seed=seed)
        job = mpiddl.Run(mpiddl.Variant.parse(variant), problem, rounds=20)
        return mpiddl.simulate(job)[0].curve["loss"][-1]

    recorded = pytest.approx(LOSSES[variant], abs=1e-9)  # BLAS kernels round differently
    assert loss(seed=0) == recorded
    assert loss(seed=1) != recorded
