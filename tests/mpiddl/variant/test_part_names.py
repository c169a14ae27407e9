"""A name's meaning must not depend on which components happen to be loaded."""

from collections import Counter

from mpiddl.compression import channel_types
from mpiddl.recipes import recipes
from mpiddl.registry import fold_name
from mpiddl.variant.spelling import REGISTRIES


def test_a_name_of_two_kinds_is_found_without_a_scan():
    counts = Counter(fold_name(name) for registry in REGISTRIES for name in registry)
    shared = [(kind, name) for kind in REGISTRIES for name in kind if counts[fold_name(name)] > 1]
    assert shared  # signs is a compressor and an optimizer
    for registry, name in shared:
        assert registry[name].__module__ == f"{registry.package}.{fold_name(name)}"


def test_no_two_names_of_one_kind_differ_only_in_spelling():
    for registry in (*REGISTRIES, channel_types, recipes):
        assert len(set(map(fold_name, registry))) == len(list(registry)), registry.kind
