"""Arrays in nested dicts, lists and tuples, named by their paths, such as ``layers.0.weight``.

Anything else is a leaf. So a list of numbers holds several scalars, and is no vector.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from mpiddl.errors import ConfigurationError

CONTAINERS = Mapping, list, tuple


def is_nested(tree: object) -> bool:
    """Return whether `tree` is a container other than a flat dict, whose keys are its names."""
    if isinstance(tree, Mapping):
        return any(isinstance(child, CONTAINERS) for child in tree.values())
    return isinstance(tree, CONTAINERS)


def flatten(tree: Any) -> dict[str, Any]:
    """Return the leaves of `tree` by path; ConfigurationError if two have the same."""
    leaves: dict[str, Any] = {}
    for path, leaf in _leaves(tree, ""):
        if path in leaves:
            raise ConfigurationError(f"two entries have the path {path!r}: rename one")
        leaves[path] = leaf
    return leaves


def _leaves(tree: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    if not isinstance(tree, CONTAINERS):
        yield prefix.removesuffix("."), tree
        return
    for key, child in tree.items() if isinstance(tree, Mapping) else enumerate(tree):
        yield from _leaves(child, f"{prefix}{key}.")


def rebuild(tree: Any, leaves: Mapping[str, Any], prefix: str = "") -> Any:
    """Return new dicts, lists and tuples in the structure of `tree`, with the `leaves` by path."""
    if not isinstance(tree, CONTAINERS):
        return leaves[prefix.removesuffix(".")]
    if isinstance(tree, Mapping):
        return {key: rebuild(child, leaves, f"{prefix}{key}.") for key, child in tree.items()}

    children = [rebuild(child, leaves, f"{prefix}{key}.") for key, child in enumerate(tree)]
    if isinstance(tree, list):
        return children
    return getattr(tree, "_make", tuple)(children)  # a named tuple has `_make`
