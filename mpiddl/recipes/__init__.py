"""Published algorithms by name, each defined as a variant string.

    recipes["choco_sgd"](rate=0.05)     or     recipes.parse("choco_sgd:0.05,graph=complete")

The second string also serves as a variant: `mpiddl.names` resolves it for every entry point.

Variant strings read: synchronization / architecture / compression / schedule / optimizer.
`ef+` adds error feedback, `mc` momentum correction, and `diff+` compresses the difference from a
reference vector. `down=` compresses server replies. `A*B` wraps B in A, or encodes the values that
A selects with B. In the optimizer `A>B`, A takes the local steps and B applies their mean.

A recipe returns a `Variant` and has a default for every argument. Its docstring gives a one-line
summary, what to type and the source. A setting is called the paper's only if it was read there or
in the authors' code.
`rate` is a step size, either a number or a string such as "0.1@warmup:20".
Differences from the paper are documented in the modules of the variant's components.

Every recipe also takes `compressor` and `reduce` (overrides.py). With ``allreduce``, messages that
cannot be summed are all-gathered, which keeps only 2 / n of their saving on n workers.
``reduce=scatter`` keeps nearly all of it, and compresses the mean again. A recipe with servers
takes `servers`.

Reading order: uncompressed.py, scheduled.py, delayed.py, parameter_server.py, decentralized.py,
compressed.py, sparse.py, error_feedback.py, global_sparse.py, low_rank.py, signs.py, ladder.py.
"""

from mpiddl.recipes.overrides import Recipe, RecipeRegistry
from mpiddl.registry import Registry

__all__ = ["recipe_summary", "recipes"]

recipes: Registry[Recipe] = RecipeRegistry("mpiddl.recipes", "recipe")


def recipe_summary(name: str) -> str:
    """Return the one-line summary of the recipe `name`."""
    return (recipes[name].__doc__ or "").partition("\n")[0]
