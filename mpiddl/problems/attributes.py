"""One refusal for a user's problem that lacks attributes of the protocol `Problem`."""

from collections.abc import Iterable

from mpiddl.errors import ConfigurationError

EXAMPLES = {
    "name": '"mine"',
    "workers": "4",
    "seed": "0",
    "layout": 'mpiddl.layout.Layout(("x",), ((d,),))',
    "dtype": "np.float64",
    "options": "{}",
}
NEEDED_TO_TRAIN = "workers", "seed", "layout", "dtype"  # the others identify a problem


def require_attributes(problem: object, needed: Iterable[str] = EXAMPLES) -> None:
    """Raise ConfigurationError, with all missing attributes, if one of those `needed` is."""
    if all(hasattr(problem, name) for name in needed):
        return
    missing = [name for name in EXAMPLES if not hasattr(problem, name)]
    examples = "; ".join(f"{name} = {EXAMPLES[name]}" for name in missing)
    raise ConfigurationError(
        f"the problem {name_of(problem)} has no {', '.join(missing)}: add to its class, for "
        f"example, {examples}"
    )


def name_of(problem: object) -> str:
    """Return what messages call `problem`, which can be simulated without a `name`."""
    return str(getattr(problem, "name", type(problem).__name__))
