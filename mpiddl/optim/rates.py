"""Step size schedules, called rates here because `schedule` refers to communication.

A rate is a base step size multiplied by optional time-dependent factors:

    0.1                        constant
    0.1@warmup:20@cosine:200   warms up for 20 steps, reaches 0 at step 200
    0.1@step:50;factor=0.9     is multiplied by 0.9 every 50 steps; the default factor is 0.1

`decreasing_rate` builds 1 / (mu (t + a)), that is, `1/(mu a)@decay:a`. Optimizers do not know the
number of workers n, so scaling the rate with n (Goyal et al. 2017) is up to the caller.

| spec       | factor at time t = 0, 1, ..     | source                                     |
|------------|---------------------------------|--------------------------------------------|
| `sqrt`     | 1 / sqrt(t + 1)                 | Nemirovski et al. 2009, SIAM J. Optim.     |
| `decay:A`  | A / (t + A)                     | Robbins & Monro 1951, Ann. Math. Stat.     |
| `step:K`   | factor^floor(t / K)             | He et al. 2016, arXiv:1512.03385           |
| `warmup:K` | (t + 1) / K, then 1             | Goyal et al. 2017, arXiv:1706.02677        |
| `cosine:K` | (1 + cos(pi t / K)) / 2, then 0 | Loshchilov & Hutter 2017, arXiv:1608.03983 |

All factors start at t = 0, so a cosine decay overlaps the warm-up. t counts local steps for the
inner optimizer and communication rounds for the outer one.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from math import cos, isfinite, pi, prod, sqrt
from typing import Any, Protocol

from mpiddl.errors import ConfigurationError
from mpiddl.registry import ComponentSpec, Registry, is_number
from mpiddl.system.validation import check_integer, check_interval


class Factor(Protocol):
    """A time-dependent multiplier of the step size."""

    def at(self, t: int) -> float:
        """Return the factor at time `t`, from 0 to 1."""


rate_factors: Registry[Any] = Registry("mpiddl.optim", "step-size factor")
rate_factors.example_values = {"length": "100", "a": "100"}


@dataclass(frozen=True)
class _FactorWithLength(ComponentSpec):
    length: int  # in steps

    def __post_init__(self) -> None:
        what = f"{self.name} requires an integer number of steps"
        check_integer(self.length, 1, what, f"{self.name}:20")


@rate_factors.register("sqrt")
@dataclass(frozen=True)
class Sqrt(ComponentSpec):
    """1 / sqrt(t + 1), for convex problems with an unknown number of steps."""

    def at(self, t: int) -> float:
        """Return the factor at time `t`."""
        return 1 / sqrt(t + 1)


@rate_factors.register("decay")
@dataclass(frozen=True)
class Decay(ComponentSpec):
    """a / (t + a): half at t = a, then like 1 / t; `a` is above 0."""

    a: float

    def __post_init__(self) -> None:
        if not is_number(self.a) or not (isfinite(self.a) and self.a > 0):
            raise ConfigurationError(
                f"decay requires a finite, positive offset, got {self.a!r}: use decay:5"
            )

    def at(self, t: int) -> float:
        """Return the factor at time `t`."""
        return self.a / (t + self.a)


@rate_factors.register("step")
@dataclass(frozen=True)
class Step(_FactorWithLength):
    """Multiply the step size by `factor` every `length` steps."""

    factor: float = field(default=0.1, kw_only=True)

    def __post_init__(self) -> None:
        super().__post_init__()
        example = "step:100;factor=0.9"
        check_interval(self.factor, "(0, 1]", "step requires a factor", example)

    def __str__(self) -> str:
        return super().__str__().replace(",", ";")

    def at(self, t: int) -> float:
        """Return the factor at time `t`."""
        return float(self.factor ** (t // self.length))


@rate_factors.register("warmup")
@dataclass(frozen=True)
class Warmup(_FactorWithLength):
    """Increase linearly from 1 / length to 1, which is reached at t = length - 1."""

    def at(self, t: int) -> float:
        """Return the factor at time `t`."""
        return min(1.0, (t + 1) / self.length)


@rate_factors.register("cosine")
@dataclass(frozen=True)
class Cosine(_FactorWithLength):
    """Half a cosine from 1 at t = 0 to 0 at t = length, and 0 from then on."""

    def at(self, t: int) -> float:
        """Return the factor at time `t`."""
        return (1 + cos(pi * t / self.length)) / 2 if t < self.length else 0.0


def _is_step(text: str) -> bool:
    return rate_factors.resolve(text.partition(":")[0]) == Step.name


def _with_commas(text: str) -> str:
    """Return a factor as the registry reads it.

    Within a rate, a semicolon precedes the option of `step`: a comma starts one of the optimizer.
    """
    return text.replace(";", ",") if _is_step(text) else text


def normalized_factor(text: str) -> str:
    """Return a factor of a rate in standard spelling."""
    normalized = rate_factors.normalized(_with_commas(text))
    return normalized.replace(",", ";") if _is_step(text) else normalized


@dataclass(frozen=True)
class Rate:
    """lr_t = base * product of the factors at t. `str` returns a string that `parse` accepts."""

    base: float
    factors: tuple[Factor, ...] = ()

    def __post_init__(self) -> None:
        if not is_number(self.base) or not (isfinite(self.base) and self.base > 0):
            raise ConfigurationError(
                "a step size must be a finite, positive number with optional factors "
                f"({', '.join(rate_factors)}), got {self.base!r}: use 0.1 or 0.1@warmup:20"
            )

    @classmethod
    def parse(cls, text: str) -> Rate:
        """Parse a string such as ``0.1@sqrt``."""
        base, *rest = text.split("@")
        number: object = base
        for kind in (float, int):  # an int prints as it was written
            with suppress(ValueError):
                number = kind(base)
        factors = tuple(rate_factors.parse(_with_commas(factor)) for factor in rest)
        return cls(number, factors)  # type: ignore[arg-type]

    def __call__(self, t: int) -> float:
        """Return the step size at time `t`."""
        return prod((factor.at(t) for factor in self.factors), start=self.base)

    def __str__(self) -> str:
        return "@".join(map(str, (self.base, *self.factors)))


def as_rate(value: object) -> float | Rate:
    """Convert a number, string or Rate to a Rate, or to a number if it has no factors."""
    if isinstance(value, str):
        rate = Rate.parse(value)
    else:
        rate = value if isinstance(value, Rate) else Rate(value)  # type: ignore[arg-type]
    return rate if rate.factors else rate.base


def rate_at(rate: float | Rate, t: int) -> float:
    """Return the step size at time `t`."""
    return rate(t) if isinstance(rate, Rate) else rate


def decreasing_rate(mu: float, a: float) -> Rate:
    """Return lr_t = 1 / (mu (t + a)), which averages the noise on mu-strongly convex problems.

    The theorem `bsp-sc-decreasing` requires a >= (L/mu + 1) / 2.
    """
    if not (mu > 0 and a > 0):
        raise ConfigurationError(f"decreasing steps require mu > 0 and a > 0, got {mu} and {a}")
    return Rate(1 / (mu * a), (Decay(a),))
