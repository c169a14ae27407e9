"""A small least-squares problem, and `analyse_rule` with it as the default."""

from functools import partial

import numpy as np

import mpiddl

RANDOM = np.random.default_rng(0)
FEATURES = RANDOM.normal(size=(80, 8))
DATA = FEATURES, FEATURES[:, 0] + RANDOM.normal(size=80)
analysed = partial(mpiddl.analyse_rule, problem=DATA, loss="least_squares", lr=0.05, steps=32)
