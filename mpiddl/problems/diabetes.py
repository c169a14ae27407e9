"""Least squares on real data: predict one-year diabetes progression from 10 features.

442 rows, d = 10. Features and target are standardised (population variance), so no bias is needed.
Two nearly collinear features make the problem ill-conditioned: kappa = L/mu = 470. The data is from
B. Efron, T. Hastie, I. Johnstone, R. Tibshirani, "Least Angle Regression", Annals of Statistics
32(2), 2004; see data/LICENSE-data.md for its source and licence.
"""

from typing import Any

import numpy as np

from mpiddl.problems import problems
from mpiddl.problems.datasets import load, standardised
from mpiddl.problems.least_squares import LeastSquares


@problems.register("diabetes")
def diabetes(workers: int, seed: int, **options: Any) -> LeastSquares:
    """Least squares on 442 real patients: badly conditioned.

    `options` as in `LeastSquares`, 16 rows per gradient by default.
    """
    rows = standardised(np.column_stack(load("diabetes")))
    return LeastSquares("diabetes", workers, seed, rows, **options)
