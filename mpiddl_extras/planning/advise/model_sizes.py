"""A model that is given only by its number of parameters, such as 350M."""

import re
from math import isqrt, prod
from pathlib import Path

from bench.perfmodel.models import bias_layer
from bench.perfmodel.workload import ITEMSIZE, Layer
from mpiddl.errors import ConfigurationError
from mpiddl_extras.planning.advise.layers import MAX_PARAMETERS
from mpiddl_extras.planning.advise.model_files import is_file

PARAMETER_COUNT = re.compile(r"((?:\d+\.?\d*|\.\d+)(?:e\+?\d+)?)([kmbgt]?|bn|[kmgt]i?b)")
MULTIPLES = {"": 1.0, "k": 1e3, "m": 1e6, "b": 1e9, "bn": 1e9, "g": 1e9, "t": 1e12}
MATRICES = 100  # of a model given by its size: about those of a transformer with 24 blocks


def parameter_count(text: str) -> int | None:
    """Return the number that `text` spells, such as 350M, 1.5B or 7e9; None for other text."""
    match = PARAMETER_COUNT.fullmatch(re.sub(r"[\s_]|,(?=\d{3}\b)", "", text.lower()))
    if match is None or (is_file(text) and Path(text).is_file()):
        return None

    number, unit = match.groups()
    if unit not in MULTIPLES:
        prefix = unit[0].upper().replace("G", "B")
        raise ConfigurationError(
            f"--model {text!r} may count parameters or bytes: write {number}{prefix} for "
            f"parameters, or {float(number) / ITEMSIZE:g}{prefix} for that many bytes of float32"
        )
    count = float(number) * MULTIPLES[unit]
    if not MATRICES <= count <= MAX_PARAMETERS:
        raise ConfigurationError(
            f"--model {text!r} is not between {MATRICES} and {MAX_PARAMETERS:.0e} parameters: "
            "write a number such as 350M or 7B"
        )
    return round(count)


def square_layers(parameters: int) -> tuple[Layer, ...]:
    """Return `MATRICES` nearly square matrices of equal cost per entry, and a bias for the rest."""
    side = isqrt(parameters // MATRICES)
    rows, rest = divmod(parameters, side)
    shapes = (((rows + index) // MATRICES, side) for index in range(MATRICES))
    matrices = (Layer(f"layer{index}", shape, prod(shape)) for index, shape in enumerate(shapes))
    return (*matrices, bias_layer("bias", rest)) if rest else tuple(matrices)
