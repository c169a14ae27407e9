"""Bring the state dicts of earlier releases to today's layout, once, as they are loaded.

Each function returns a new dict, since the loaded one is the script's. A state without a format
number has format 1. A model that was pickled whole names a hook; see rule_optimizer/__init__.py.
"""

import json
from typing import Any

from mpiddl.checkpoint.migrate import (
    ADDED_TO_GUARDS,
    upgrade_core,
    upgrade_ratios,
    upgrade_settings,
)
from mpiddl.variant import Variant

# Entries that were added, and the values that stand for their absence.
ADDED_TO_CHOICES = {"steps": 0, "stepped down": False}


def upgrade_training_state(
    saved: dict[str, Any], ours: dict[str, Any], variant: Variant
) -> dict[str, Any]:
    """Return a rank's `saved` state for a job that has the settings `ours` and runs `variant`."""
    if "settings" not in saved:  # only a count of steps
        return saved
    stored = json.loads(saved["settings"])
    settings = upgrade_settings(stored, ours, variant, saved.get("format", 1))
    tree = json.loads(saved["tree"])
    if "core" in tree:
        tree["core"] = upgrade_core(tree["core"], stored, settings)
    if "guard" in tree:
        tree["guard"] = ADDED_TO_GUARDS | tree["guard"]
    return saved | {"settings": json.dumps(settings), "tree": json.dumps(tree)}


def upgrade_choice(saved: dict[str, Any]) -> dict[str, Any]:
    """Return the `saved` choice of `launch --variant auto` with all of today's entries."""
    return ADDED_TO_CHOICES | saved


def upgrade_rule_state(saved: dict[str, Any]) -> dict[str, Any]:
    """Return the `saved` state of a `RuleOptimizer` in format 2."""
    version, *settings = saved["settings"]
    if version != "format 1":
        return saved
    # Its draws had the seed of the optimizer's arguments.
    seed = next(int(line.removeprefix("seed=")) for line in settings if line.startswith("seed="))
    changed = {
        "settings": ["format 2", *_with_upgraded_ratios(settings)],
        "worker": _with_upgraded_ratios(saved["worker"]),
    }
    return {"frozen": (), "seed": seed} | saved | changed


def _with_upgraded_ratios(node: Any) -> Any:
    """Respell the compressors in a rule's settings, and in its worker's memory of messages."""
    if isinstance(node, dict):  # the other entries of a worker hold the rule's own values
        return node | {"memory": _with_upgraded_ratios(node["memory"])}
    if isinstance(node, list):
        return [_with_upgraded_ratios(child) for child in node]
    return upgrade_ratios(node) if isinstance(node, str) else node
