"""Train a problem on a GPU."""

from collections.abc import Iterator
from typing import Any

from mpiddl.arrays import Array, on_host
from mpiddl.devices import Device, select
from mpiddl.errors import ConfigurationError
from mpiddl.problems.attributes import require_attributes

METRICS = ("loss", "full_gradient", "noise2", "heterogeneity2", "accuracy", "test_accuracy")


def to_device(problem: Any, device: str | Device) -> Any:
    """Return `problem` with its model on `device`: "cpu", "cuda" or "cuda:N".

    Its `gradient` must compute on the device of x, as all shipped problems do. Raises
    ConfigurationError if the device is unknown or unavailable.

    >>> problem = mpiddl.problem("breast_cancer", workers=4)
    >>> problem = mpiddl.problems.to_device(problem, "cpu")  # "cuda" gives CuPy arrays
    >>> type(problem.start())
    <class 'numpy.ndarray'>
    """
    host = problem.host if isinstance(problem, OnDevice) else problem
    selected = select(device)
    return host if selected is None else OnDevice(host, selected)


class OnDevice:
    """The problem `host`, started on `device`.

    Metrics such as `loss` accept a model on either side and are evaluated on the host.
    """

    def __init__(self, host: Any, device: Device) -> None:
        require_attributes(host, ["options"])
        self.host = host
        self.device = device
        # Ranks compare options. They must not mix CPUs and GPUs, which draw different numbers.
        self.options = {**host.options, "device": "cuda"}

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # copy and pickle look these up before `host` exists
            raise AttributeError(name)
        found = getattr(self.host, name)
        if name in METRICS:
            return lambda x, *args, **kwargs: found(on_host(x), *args, **kwargs)
        return found

    def start(self) -> Array:
        """Return x0 (d,) on the device."""
        return self.device.namespace.asarray(self.host.start())

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[Any]:
        """Write the stochastic gradient at `x` into `out`; see `Problem.gradient`."""
        try:
            yield from self.host.gradient(x, batch, out)
        except TypeError as error:
            raise ConfigurationError(
                f"problem {self.name} cannot compute a gradient on a GPU ({error}): use "
                "mpiddl.arrays.namespace(x) in place of numpy and move its data with asarray, or "
                "use the device cpu"
            ) from error
