"""The data and the extra state of loops that resume on another number of ranks."""

import numpy as np

DATA = np.random.default_rng(0).normal(size=(16, 6, 5))  # six samples per step


class Counter:
    def __init__(self, value, accepts=True):
        self.value, self.accepts = value, accepts

    def state_dict(self):
        return {"value": self.value}

    def load_state_dict(self, state):
        self.value = state["value"]
        if not self.accepts and self.value < 10:
            raise ArithmeticError("too small")
