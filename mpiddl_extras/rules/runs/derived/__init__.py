"""The rule that a recipe or a variant string writes for itself.

`writing` makes its source, `parts` refuses what that has not used, and `simulation` compares it
with what the library trains.

These parts are covered. Any other part or option is refused by name.

    synchronization  whatever does not depend on timing
    architecture     allreduce without `group`, ps without `down`, gossip, dcd;
                     uncompressed d2, tracking and easgd
    compression      of the whole model: plain, ef, efg, ecq, diff; without gossip, diana
    optimizer        sgd, momentum, quasi_global and adam, without schedules or weight decay

Before each use, the rule must match the library's simulation to 1e-9, past all warm-ups. That test
has 32 parameters and usually at most 16 workers.

`lr` stands for the first optimizer's step size. One in the name, as in `slowmo:0.5`, is used unless
`--lr` or a sweep replaces it. `--graph`, `--compressor` and `--eigenvalues` never change a variant.
The short names `top-k`, `rand-k` and `asp` are read as variant strings.
"""

import shlex
from contextlib import suppress
from dataclasses import dataclass, replace
from inspect import isfunction
from typing import Any
from zlib import crc32

from bench.inputs import plugins
from mpiddl.architecture.scatter import reduce_mode
from mpiddl.compression import Shapes
from mpiddl.errors import ConfigurationError
from mpiddl.names import EntryPoint, resolve
from mpiddl.names.short_names import NAMED_VARIANTS
from mpiddl.optim import InnerOuterPair, Optimizers
from mpiddl.recipes import recipes
from mpiddl.rules import SHIPPED
from mpiddl.schedule import schedules
from mpiddl.variant import Variant
from mpiddl.variant.spelling import OPTIMIZER, normalized_parts
from mpiddl_extras.rules.runs.choices import COMPRESSOR, GRAPH
from mpiddl_extras.rules.runs.derived.parts import NoRuleError as NoRuleError
from mpiddl_extras.rules.runs.derived.simulation import STEP_SIZE, TOLERANCE, differences
from mpiddl_extras.rules.runs.derived.writing import SHAPES, RuleWriter
from mpiddl_extras.rules.runs.setting import WORKERS
from mpiddl_extras.rules.runtime.isolation import RuleFunction


@dataclass(frozen=True)
class DerivedRule:
    """A rule whose run equals that of its `variant`. `source` is a file that defines it."""

    variant: Variant
    source: str
    step_size: float  # of the variant, for which lr stands
    is_step_size_typed: bool  # else it is a default
    graph: str
    dimension: int | None  # if the rule holds only for this number of parameters

    @property
    def function(self) -> RuleFunction:
        """The function that `source` defines."""
        return function_from(self.source)


def function_from(source: str) -> RuleFunction:
    """Return the one function in the source of a derived rule."""
    # Messages quote a line by the name of its file, so each source needs a name of its own.
    module = plugins.execute(f"<derived rule {crc32(source.encode()):08x}>", source)
    (function,) = filter(isfunction, vars(module).values())
    return function


def variant_of(name: str) -> tuple[Variant, str]:
    """Return the variant of a name, and its recipe with options if it is one.

    A recipe or a variant string, even of one part, goes before the bench's short name.
    """
    try:
        meaning = resolve(f"recipe:{name}" if recipes.resolve(name) else name, EntryPoint.LIBRARY)
        variant = recipes.parse(meaning.recipe) if meaning.recipe else Variant.parse(meaning.text)
    except ConfigurationError:
        if name not in NAMED_VARIANTS:
            raise
        return Variant.parse(NAMED_VARIANTS[name]), ""
    return variant, meaning.recipe


def derived_rule(name: str, workers: int = WORKERS, shapes: Shapes = SHAPES) -> DerivedRule:
    """Return the rule of a recipe or a variant string, for a model with layers of `shapes`.

    Raises NoRuleError if it has none, and ConfigurationError if `Run` would refuse it.
    """
    variant, with_options = variant_of(name)
    recipe = with_options.partition(":")[0]
    options = recipes.given_options(with_options) if recipe else {}
    function_name = recipe if recipe.isidentifier() else "variant"

    # The simulation has a small model. On another one, only the rule's `scale` can differ.
    try:
        writer = RuleWriter(variant, shapes, workers)
        # The step size goes in as a user would type it, so a rule whose lr is another one fails.
        if recipe and "rate" in recipes.parameters(recipe):
            trained = recipes[recipe](**options | {"rate": STEP_SIZE})
        else:
            trained = _with_step_size(variant, STEP_SIZE)
        function = function_from(RuleWriter(variant, SHAPES, workers).source(function_name))
        if max(differences(function, trained, workers)) > TOLERANCE:
            raise NoRuleError(f"the rule of its parts differs from a simulation of {variant}")
    except NoRuleError as error:
        reason = error.reason + _advice(variant, workers, shapes)
        raise NoRuleError(reason, name, can_sweep=not variant.has_manual_rounds) from None

    return DerivedRule(
        variant=variant,
        source=writer.source(function_name),
        step_size=writer.step_size,
        is_step_size_typed="rate" in options if recipe else len(normalized_parts(name)) > OPTIMIZER,
        graph=writer.graph,
        dimension=writer.dimension,
    )


def _advice(variant: Variant, workers: int, shapes: Shapes) -> str:
    """Return a sentence with the variant without shards and buckets, if that has a rule."""
    architecture: Any = variant.architecture
    with suppress(ConfigurationError):
        if architecture.name == "ps":
            architecture = replace(architecture, servers=1)
        elif architecture.name == "allreduce":
            if reduce_mode(architecture.reduce, architecture.collective) != "gather":
                architecture = replace(architecture, reduce="gather")

        one_piece = replace(variant, architecture=architecture, schedule=schedules.parse("whole"))
        if one_piece != variant:
            derived_rule(str(one_piece), workers, shapes)
            return f". Without that it has a rule: type {shlex.quote(str(one_piece))}"
    return ""


def _with_step_size(variant: Variant, step_size: float) -> Variant:
    inner = variant.optimizers.inner
    outer = variant.optimizers.outer
    first: Any = inner or outer
    changed = replace(first, rate=step_size)
    if inner is None or isinstance(outer, InnerOuterPair):
        outer = changed
    return replace(variant, optimizers=Optimizers(inner and changed, outer))


def shared_name_note(name: str, graph: str = GRAPH, compressor: str = COMPRESSOR) -> str:
    """Return a sentence if a shipped rule runs differently from the recipe of its name, else ""."""
    if name not in SHIPPED or name not in recipes:
        return ""

    remedy = f"see `python -m mpiddl theory show recipe:{name}`"
    with suppress(ConfigurationError):
        trained = recipes[name](rate=STEP_SIZE)
        RuleWriter(trained, SHAPES)  # raises if the recipe has no rule
        remedy = f"type recipe:{name}"
        if differences(SHIPPED[name], trained, WORKERS, graph, compressor).points <= TOLERANCE:
            return ""
    return (
        f"Here {name} is the rule of that name, which differs from the recipe "
        f"({recipes[name]()}); for the recipe, {remedy}."
    )
