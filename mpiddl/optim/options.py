"""Base class for optimizer configurations: the step size and option validation."""

from dataclasses import dataclass
from math import inf
from typing import ClassVar

from mpiddl.errors import ConfigurationError
from mpiddl.optim.rates import Rate, as_rate, rate_at
from mpiddl.registry import ComponentSpec, is_number

MIN_POSITIVE = 1e-30  # representable in float32


@dataclass(frozen=True)
class BaseOptimizerConfig(ComponentSpec):
    """An optimizer configuration with the step size `rate`; a string like "0.1@sqrt" is parsed.

    A subclass sets `outer_is_identity` if, as the outer optimizer, it applies the update unchanged.
    """

    rate: float | Rate

    whole_layers: ClassVar[bool] = False  # whether layers must not be split across buckets
    _remedies_by_option: ClassVar[dict[str, str]] = {  # for `Registry.parse`
        "factor": "the factor of step follows a semicolon, as in 0.1@step:100;factor=0.9"
    }

    def __post_init__(self) -> None:
        try:
            object.__setattr__(self, "rate", as_rate(self.rate))
        except ConfigurationError as error:
            raise ConfigurationError(f"{self.name}: {error}") from error

    @property
    def momentum(self) -> float:
        """The momentum factor: `beta` or `beta1` if defined, else 0."""
        return float(getattr(self, "beta", getattr(self, "beta1", 0)))

    def rate_at(self, t: int) -> float:
        """Return the step size at time `t`."""
        return rate_at(self.rate, t)

    def require_in_range(self, field: str, low: float, below: float = inf) -> None:
        """Raise ConfigurationError unless `field` is a number in [low, below)."""
        value = getattr(self, field)
        if not is_number(value) or not low <= value < below:
            end = "" if below == inf else f" and below {below}"
            raise ConfigurationError(
                f"{self.name} requires {field} of at least {low}{end}, got {value!r}"
            )
