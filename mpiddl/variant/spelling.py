"""Variant strings as people type them, rewritten in the spelling that the library prints.

    BSP/All-Reduce / EF + Top-K: 1% / fused:25 MiB / SGD:LR=0.1
    bsp / allreduce / ef+topk:0.01 / fused:25MB / sgd:rate=0.1

No file is opened, so every rank gets the same result. Paths and the text options of users' own
components keep their spelling. Unknown names are left for the parsers to report.
"""

import re
from typing import Any

from mpiddl.architecture import architectures
from mpiddl.architecture.topology import is_path, topologies
from mpiddl.comm.collectives import allreduces
from mpiddl.compression import channel_types, compressors
from mpiddl.compression.channels import split_channel
from mpiddl.optim import optimizers
from mpiddl.optim.rates import normalized_factor
from mpiddl.registry import Registry, split_unquoted
from mpiddl.schedule import schedules
from mpiddl.schedule.sizes import normalized_size
from mpiddl.synchronization import synchronizations
from mpiddl.system.validation import require_at_most

DEFAULT_PARTS = ("bsp", "allreduce", "identity", "whole")
MAX_LENGTH = 2_000
MAX_NESTING = 16
# the positions of parts in a variant string, and in REGISTRIES
CHANNEL = 2
OPTIMIZER = 4
REGISTRIES = (synchronizations, architectures, compressors, schedules, optimizers)


def normalized_parts(text: str) -> list[str]:
    """Return the parts of a variant string in standard spelling.

    Skipped parts get their defaults, so ``bsp / ps / sgd:0.1`` has five parts. Parts omitted at
    the end stay omitted.
    """
    require_at_most(len(text), MAX_LENGTH, "characters in a variant", "shorten its paths")
    require_at_most(text.count("*"), MAX_NESTING, "asterisks in a variant")

    given = split(text)
    parts: list[str] = []
    for part in map(str.strip, given):
        if len(given) < len(REGISTRIES):
            position = part_position(part, len(parts)) or 0
            parts += DEFAULT_PARTS[len(parts) : position]  # for the parts that were left out
        parts.append(_part(part, len(parts)))
    return parts


def split(text: str) -> list[str]:
    """Split a variant string at the slashes that do not belong to a path."""
    parts = split_unquoted(text, r"\s/\s")
    if len(parts) == len(REGISTRIES) or not any("/" in part for part in parts):
        return parts
    pieces = split_unquoted(text, "/")
    parts = []
    while pieces:
        count = _pieces_in_part(pieces)
        parts.append("/".join(pieces[:count]))
        del pieces[:count]
    return parts


def _pieces_in_part(pieces: list[str]) -> int:
    """Return how many of the texts between slashes form the next part; several if it has a path."""
    if len(pieces) == 1:  # without a lookup, which would import a whole package if it failed
        return 1

    name, colon, arguments = pieces[0].partition(":")
    if colon and "graph" in architectures.parameters(name):
        following = CHANNEL
    elif colon and "backward" in schedules.parameters(name):
        following = OPTIMIZER
    else:
        return 1

    for count in range(1, len(pieces)):
        before = pieces[count - 1]
        after = pieces[count]
        if before.rstrip().endswith((":", "=")):  # an absolute path begins
            continue
        if before[-1:].isspace() or after[:1].isspace():
            return count

        rest = "/".join(pieces[count:])
        spaced = re.search(r"\s/|/\s", rest)
        named = count == 1 and topologies.resolve(re.split("[:,]", arguments)[0])
        if part_position(after, following) is None:
            if named and not spaced and "." not in after.partition(":")[0]:  # a misspelled part
                return count
        elif named or re.search(r"\w\.\w+$|[,=]", before):  # after a file extension or an option
            return count
        elif count > 1 and not spaced:
            if all(part_position(piece, following) for piece in pieces[count : count + 2]):
                return count
    return len(pieces)


def part_position(part: str, first: int = 0) -> int | None:
    """Return the first position from `first` on at which the name of `part` is known."""
    name = re.split("[:+*>]", part)[0].strip()
    if name.lower() == "none":
        return OPTIMIZER if ">" in part else first
    if name.lower() == "signs" and ":" in part:  # the compressor of this name takes no argument
        return OPTIMIZER

    registries: list[Registry[Any]] = list(REGISTRIES)
    if split_channel(part)[1]:
        registries[CHANNEL] = channel_types
    # A failed `resolve` imports a whole package, so it comes second.
    for has_name in Registry.has_without_scan, Registry.resolve:
        for position in range(first, len(registries)):
            if has_name(registries[position], name):
                return position
    return None


def _part(text: str, position: int) -> str:
    if position == CHANNEL:
        return _channel(text)
    if position == OPTIMIZER:
        return ">".join(
            "none" if stage.strip().lower() == "none" else optimizers.normalized(stage, _option)
            for stage in text.split(">")
        )
    return REGISTRIES[position].normalized(text, _option) if position < OPTIMIZER else text


def _channel(text: str) -> str:
    channel_type, plus, compressor = split_channel(text)
    channel_type = channel_types.normalized(channel_type, _option, given=1) if plus else ""
    return channel_type + plus + compressors.normalized(compressor, _option)


def _option(name: str, value: str) -> str:
    """Return the standard spelling of a built-in component's option that is not a number."""
    if value.startswith('"'):  # a path, which stays as it is, or a channel with several options
        return f'"{_channel(value[1:-1])}"' if name == "down" else value
    if name == "backward" or name == "graph" and is_path(value):
        return value
    if name == "graph":
        return topologies.normalized(value.replace(";", ",")).replace(",", ";")
    if name == "down":
        return _channel(value)
    if name == "collective":
        return allreduces.normalized(value)
    if name in ("size", "credit"):
        return normalized_size(value)
    if name == "rate":
        base, *rest = value.split("@")
        return "@".join([base.strip(), *map(normalized_factor, rest)])
    return value.lower()
