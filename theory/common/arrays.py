"""The type of arrays."""

import numpy as np
from numpy.typing import NDArray

type Floats = NDArray[np.float64]
