"""Arrays in nested dicts, lists and tuples, named by their paths, such as ``layers.0.weight``.

Anything else is a leaf. So a list of numbers holds several scalars, and is no vector.
"""

from collections.abc import Mapping
from typing import Any

from numpy import ndarray

from mpiddl.errors import ConfigurationError

CONTAINERS = Mapping, list, tuple


def is_nested(tree: object) -> bool:
    """Return whether `tree` is a container other than a flat dict, whose keys are its names."""
    if isinstance(tree, Mapping):
        return any(isinstance(child, CONTAINERS) for child in tree.values())
    return isinstance(tree, CONTAINERS)


def flatten(tree: Any) -> dict[str, Any]:
    """Return the leaves of `tree` by path; ConfigurationError if two have the same."""
    if not isinstance(tree, CONTAINERS):
        return {"": tree}
    leaves: dict[str, Any] = {}
    _add_leaves(tree, "", leaves)
    return leaves


def _add_leaves(tree: Any, prefix: str, leaves: dict[str, Any]) -> None:
    """Add the leaves of a container. This runs in every step, so it makes no call for a leaf."""
    is_mapping = type(tree) is dict or isinstance(tree, Mapping)
    for key, child in tree.items() if is_mapping else enumerate(tree):
        path = f"{prefix}{key}"
        # The test for a Mapping is slow, so the usual types come first.
        if type(child) is dict or (type(child) is not ndarray and isinstance(child, CONTAINERS)):
            _add_leaves(child, f"{path}.", leaves)
        elif path in leaves:
            raise ConfigurationError(f"two entries have the path {path!r}: rename one")
        else:
            leaves[path] = child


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
