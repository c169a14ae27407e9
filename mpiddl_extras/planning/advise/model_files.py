"""A user's model: a CSV or JSON list of layers, as described in docs/files.md."""

from math import prod
from pathlib import Path

from bench.perfmodel.models import workload
from bench.perfmodel.workload import Layer, Workload
from mpiddl.errors import ConfigurationError
from mpiddl_extras.planning.advise import layers as files

GUESSED = "a guess from the shapes alone"
DEFAULT_BATCH = 32
FLOP_RATE = 6.2e12  # FLOP/s of a V100 training ResNet-50


def read(path: Path) -> Workload:
    """Read a workload from the JSON or CSV file `path`."""
    parsed = files.read(path)
    layers = tuple(
        Layer(name, shape, work, 0.0 if parsed.has_times else work)
        for name, shape, work in parsed.layers
    )

    # Without times, the work is in FLOPs of one sample's forward pass: a third of its iteration.
    batch = parsed.batch or DEFAULT_BATCH
    work = sum(layer.work for layer in layers)
    estimate = work if parsed.has_times else 3 * batch * work / FLOP_RATE
    seconds = estimate if parsed.seconds is None else parsed.seconds

    if parsed.has_times or parsed.seconds is not None:
        source = "as the file says"
    elif all(layer.flop == 2 * prod(layer.shape) for layer in layers):  # the reader's default
        source = GUESSED
    else:
        source = f"estimated from the flop of {batch} samples on a V100"

    try:
        return Workload(parsed.name, batch, seconds, layers, source)
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error}") from error


def is_file(text: str) -> bool:
    """Return whether `text` is a path: it contains a dot or a slash."""
    return "." in text or "/" in text


def load_workload(text: str) -> Workload:
    """Return the workload in the file `text`, or the built-in one of that name."""
    return read(Path(text)) if is_file(text) else workload(text)
