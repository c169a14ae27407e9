"""The files of earlier result folders, in today's layout. Readers call `upgrade` once per file.

Only replays have a format number, so a layout is recognised by its keys.
"""

from collections.abc import Callable
from typing import Any

from mpiddl.checkpoint.migrate import upgrade_variant

Entry = dict[str, Any]

RENAMED_METHODS = {
    "SSP, one server": "SSP",
    "ASP, one server": "ASP",
    "Asynchronous servers": "ASP",
    "Matrices of rank 2": "PowerSGD",
}


def _rename(entry: Entry, **former_keys: str) -> None:
    for key, former in former_keys.items():
        if former in entry:
            entry.setdefault(key, entry.pop(former))


def _row(entry: Entry) -> None:
    _rename(
        entry,
        synchronization="when",
        architecture="with_whom",
        compressor="words",
        rounds="clocks",
        at_grid_edge="edge",
        identical="same",
        is_best="best",
        wait_fractions="exposed",
        simulated_seconds="virtual_seconds",
        bytes_per_round="bytes_per_clock",
    )


def _curve(entry: Entry) -> None:
    _rename(entry, backend="world")


def _timeline(entry: Entry) -> None:
    _rename(
        entry, backend="world", schedule_text="line", step_seconds="step", wait_fraction="exposed"
    )


def _replay(entry: Entry) -> None:
    _rename(
        entry, rounds="clocks", eval_every="every", event_log="services", rounding_ids="arithmetic"
    )
    if isinstance(variant := entry.get("variant"), str):
        entry["variant"] = upgrade_variant(variant)
    if entry.get("format") == 2:
        entry["format"] = 3


def _verdict(entry: Entry) -> None:
    if listed_name := entry.pop("listed_name", None):
        entry["name"] = listed_name


def _method(entry: Entry) -> None:
    if isinstance(method := entry.get("method"), str):
        entry["method"] = RENAMED_METHODS.get(method, method)


def _exponent(entry: Entry) -> None:
    _method(entry)
    if "library_backend" not in entry:  # the library ran only the first rounds
        entry["library_backend"] = entry.get("backend")
        entry["backend"] = "recursion"


STEPS: dict[str, Callable[[Entry], None]] = {
    "table": _row,
    "curves": _curve,
    "timelines": _timeline,
    "replay": _replay,
    "verdicts": _verdict,
    "fastest": _method,
    "rates": _exponent,
    "convex_rates": _exponent,
}


def upgrade(kind: str, content: Any) -> Any:
    """Change the JSON `content` of the file `kind`.json, or of a "replay", and return it.

    Whatever is malformed is left for `schema.build` to refuse.
    """
    for entry in content if isinstance(content, list) else [content]:
        if kind in STEPS and isinstance(entry, dict):
            STEPS[kind](entry)
    return content
