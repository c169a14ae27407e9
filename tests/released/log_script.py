"""A loop on three ranks, which writes one training log for each set of columns into its folder."""

import numpy as np

import mpiddl

STEPS = 24
VARIANTS = {"local.csv": "local:4 / allreduce", "shared_model.csv": "asp / ps:servers=1"}


def train(variant, log):
    with mpiddl.Trainer(np.ones(8), f"{variant} / identity / whole / sgd:0.1", log=log) as trainer:
        if not trainer.is_worker:
            trainer.serve()
            return

        rng = np.random.default_rng(trainer.rank)
        for _ in range(STEPS):
            x = trainer.params
            trainer.log_loss(x @ x / 2)
            trainer.step(x + 0.1 * rng.normal(size=8))


if __name__ == "__main__":
    for log, variant in VARIANTS.items():
        train(variant, log)
