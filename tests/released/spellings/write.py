"""Store what version 0.19.0 wrote for spellings and defaults that later versions changed.

Run it in this folder with that version. The files beside it are never regenerated.
"""

import numpy as np

import mpiddl

STEPS = 3
TARGET = np.random.default_rng(0).normal(size=600).astype(np.float32)  # over one bucket of 512
# The variant then, and the one that resumes it bitwise.
RESPELLED = {
    "ratio": ("ps:down=diff+topk:1 / ef+topk:1", "ps:down=diff+topk:1.0 / ef+topk:1.0"),
    "adam": ("ef+topk:0.5 / adam:0.02", "ef+topk:0.5 / adam:0.02>sgd:1"),
    "gamma": ("gossip:ring / diff+topk:0.1", "gossip:ring,gamma=1 / diff+topk:0.1"),
    "name": ("gtopk", "bsp / gtopk"),
}
RECIPES = {"qsgd": "qsgd:sparse=yes", "dore": "dore:levels=7", "dore-block": "dore:block=256"}


def train(trainer, steps=STEPS):
    for _ in range(steps):
        trainer.step(trainer.params - TARGET)


if __name__ == "__main__":
    variants = {name: former for name, (former, _) in RESPELLED.items()}
    variants |= {name: f"recipe:{recipe}" for name, recipe in RECIPES.items()}
    for name, variant in variants.items():
        with mpiddl.Trainer(np.zeros_like(TARGET), variant) as trainer:
            train(trainer)
            trainer.save(name)
