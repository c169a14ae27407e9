"""Variants that have their own step size, which --scales varies: recipes and named optimizers."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from bench.harness.variants import VariantSpec
from mpiddl.errors import ConfigurationError
from mpiddl.names import EntryPoint, resolve
from mpiddl.optim import optimizers
from mpiddl.recipes import recipes
from mpiddl.registry import Registry
from mpiddl.variant import Variant
from mpiddl.variant.spelling import split


def _rate(registry: Registry[Any], text: str) -> tuple[float, str]:
    """Return the typed or default step size of a component, and its schedule: 0.1, "@warmup:20"."""
    try:
        default = registry.parameters(text.partition(":")[0])["rate"].default
        base, at, schedule = str(registry.given_options(text).get("rate", default)).partition("@")
        return float(base), at + schedule
    except KeyError, ValueError:
        raise ConfigurationError(
            f"--scales cannot vary the step size of {text}: give it an argument such as rate=0.1"
        ) from None


def _with_step_size(registry: Registry[Any], text: str, step_size: float) -> Any:
    """Return the component `text` with `step_size`, and the same schedule and options."""
    _, schedule = _rate(registry, text)
    options = registry.given_options(text)
    options["rate"] = f"{step_size}{schedule}" if schedule else step_size
    return registry[text.partition(":")[0]](**options)


@dataclass(frozen=True)
class ScalableSpec(VariantSpec):
    """A variant with an optimizer. Of INNER>OUTER, the first step size other than 1 varies."""

    def _tuned(self) -> tuple[Registry[Any], str]:
        """Return the registry and the text of the component that takes the step size."""
        named = [text.strip() for text in split(self.text)[-1].split(">") if text.strip() != "none"]
        scaling = (text for text in named if _rate(optimizers, text)[0] != 1)
        return optimizers, next(scaling, named[0])

    def scaled_step_sizes(self, scales: Sequence[float]) -> tuple[float, ...]:
        """Return these multiples of the variant's own step size."""
        own, _ = _rate(*self._tuned())
        return tuple(float(f"{scale * own:.12g}") for scale in scales)  # 3 * 0.1 is not 0.3

    def variant(self, step_size: float | None) -> Variant:
        """Return the variant with `step_size` and the same schedule; None keeps its own."""
        if step_size is None:
            return super().variant(None)

        registry, text = self._tuned()
        tuned = _with_step_size(registry, text, step_size)
        if isinstance(tuned, Variant):
            return tuned
        *parts, named = split(self.text)
        return Variant.parse(" / ".join([*parts, named.replace(text, str(tuned), 1)]))


@dataclass(frozen=True)
class RecipeSpec(ScalableSpec):
    """A recipe's variant. Only the recipe knows which of its optimizers takes the step size."""

    typed: str
    recipe: str  # NAME:OPTIONS in standard spelling

    @property
    def name(self) -> str:
        """The recipe as it was typed."""
        return self.typed

    @property
    def default_step_size(self) -> float | None:
        """The recipe's default step size; None if one was typed, or if it has none."""
        if "rate" in recipes.given_options(self.recipe):
            return None
        try:
            step_size, _ = _rate(recipes, self.recipe)
        except ConfigurationError:
            return None
        return step_size

    def _tuned(self) -> tuple[Registry[Any], str]:
        return recipes, self.recipe


def with_recipe(spec: VariantSpec, typed: str) -> VariantSpec:
    """Return `spec`, which was read from `typed`, as a `ScalableSpec` if it has a step size."""
    if recipe := resolve(typed, EntryPoint.BENCH).recipe:
        return RecipeSpec(spec.text, typed, recipe)
    return ScalableSpec(spec.text) if spec.has_optimizer else spec
