"""Bring the checkpoints of earlier releases to today's layout, once, as they are read.

A checkpoint has three parts, and each has its function: the settings in the manifest, the core's
state and the training loop's. Format 1 had many layouts, so these are known by their keys.
PyTorch's state dicts hold the first two parts too; see pytorch/saving/migrate.py.
"""

import re
from typing import Any

from mpiddl.checkpoint.settings import DEFAULT_GAMMA
from mpiddl.checkpoint.state import UNSAVED
from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError
from mpiddl.registry import QUOTED, split_unquoted
from mpiddl.variant import ImpliedLocalAdam, Variant, has_local_adam

# The settings hold hashes of the problem, in which a renamed class keeps its first name.
HASHED_NAMES = {
    "mpiddl.problems.heta.HeterogeneousQuadratics": "Quadratics",
    "mpiddl.problems.network.NeuralNetwork": "Network",
    "mpiddl.problems.parts.Sequential": "Chain",
    "mpiddl.problems.parts.masked.MaskedPrediction": "Asked",
    "mpiddl.problems.parts.norm.LayerNorm": "Norm",
    "mpiddl.problems.parts.pool.AvgPool": "Pool",
    "mpiddl.problems.parts.pool.Reshape": "Shaped",
    "mpiddl.problems.parts.positional.PositionalEmbedding": "Places",
    "mpiddl.problems.parts.tied.TiedEmbedding": "Tied",
    "mpiddl.problems.penalty.NonconvexPenalty": "Valleys",
}

# Settings that early checkpoints lack. They are taken to be those of the job that loads.
ADDED_SETTINGS = ("hash of the layers",)

# The channels that the recipes ecq_sgd and gradiveq had up to version 0.8, and the replies of
# dore's blocks up to 0.19, with those that continue their checkpoints.
CORRECTED_CHANNELS = {
    r"^ef((:[^+]+)?\+qsgd(:\d+)?)$": r"ecq\1",
    r"^(ef\+gradiveq:\d+)$": r"\1,every=10",
    r"^(ef\+gradiveq)$": r"\1:every=10",
    r"^(ps:down=diff):scaled=no(\+terngrad:bucket=\d+)$": r"\1\2",
}
# The same for ecd_psgd up to version 0.9. Its channel keeps nothing between messages.
CORRECTED_ECD_CHANNELS = {
    r"^qsgd:127(,bucket=2048)?$": "int8",
    r"^qsgd:127,bucket=(\d+)$": r"int8:\1",
}

# The option that the recipes with QSGD lacked up to version 0.19. No saved array depends on it.
ADDED_BUCKET = re.compile(r",bucket=512\b")

# Keys of keys.py: the one that every channel's state has, and those that its options determine.
CHANNEL_KEY = "direct"
DERIVED_KEYS = ("factor", "every", "capacity", "share", "alpha")

# Entries that the training loop's state gained, and the values that stand for their absence.
ADDED_TO_LOOPS = {"log": None}
ADDED_UNDER_PYTORCH = {"learning rates": (), "writes": None, "guard": None}
ADDED_TO_GUARDS = {"drops": (False,)}


def hashed_name(cls: type) -> str | None:
    """Return the name of `cls` in the hashes of checkpoints, if that is not its own."""
    return HASHED_NAMES.get(f"{cls.__module__}.{cls.__qualname__}")


def count_workers(settings: dict[str, Any]) -> int:
    """Return the number of workers, which a manifest of format 1 or 2 lacks, from its `settings`.

    The variant is not parsed, since that needs the plugins and graph files of the job.
    """
    architecture = re.sub(QUOTED, "", settings["variant"]).split(" / ")[1]
    servers = re.search(r"[:,]servers=(\d+)", architecture)
    return int(settings["number of ranks"]) - (int(servers[1]) if servers else 0)


def upgrade_settings(
    stored: dict[str, Any], ours: dict[str, Any], variant: Variant, version: int
) -> dict[str, Any]:
    """Return the `stored` settings for a job that has the settings `ours` and runs `variant`.

    Only format `version` 1 has former spellings. In the others, just ``gamma=1`` is optional.
    """
    if version > 1:
        is_same = _without_default_gamma(stored.get("variant")) == _without_default_gamma(variant)
        return stored | {"variant": str(variant)} if is_same else stored

    upgraded = {name: ours[name] for name in ADDED_SETTINGS if name in ours} | stored
    if "variant" in stored:
        upgraded["variant"] = _corrected_variant(str(stored["variant"]), variant)
    return upgraded


def _without_default_gamma(variant: object) -> list[str]:
    return [DEFAULT_GAMMA.sub("", part) for part in split_unquoted(str(variant), " / ")]


def _corrected_variant(stored: str, variant: Variant) -> str:
    """Return the `stored` variant with the parts of `variant` that correct or respell its own."""
    is_ecd = str(variant.architecture).startswith("ecd:")
    corrections = CORRECTED_ECD_CHANNELS if is_ecd else CORRECTED_CHANNELS
    parts = split_unquoted(upgrade_ratios(stored), " / ")
    if has_local_adam(variant) and ">" not in parts[-1]:  # up to 0.19 that went without saying
        parts[-1] += ">sgd:1"

    for index, ours in enumerate(split_unquoted(str(variant), " / ")[: len(parts)]):
        part = parts[index]
        readings = [part, *(re.sub(former, new, part) for former, new in corrections.items())]
        continued = {_flat(ours), ADDED_BUCKET.sub("", _flat(ours))}
        if continued & set(map(_flat, readings)):
            parts[index] = ours
    return " / ".join(parts)


def _flat(part: str) -> str:
    """Return a part of a variant with commas before all options, without quotes or gamma=1."""
    return DEFAULT_GAMMA.sub("", part).replace(":", ",").replace('"', "")


def upgrade_ratios(text: str) -> str:
    """Return a stored variant or compressor with ``topk:1.0`` for the ``topk:1`` of up to 0.19."""

    def upgraded(match: re.Match[str]) -> str:
        name = compressors.resolve(match[1])
        has_ratio = name and hasattr(compressors[name], "_check_unnamed")
        return f"{match[0]}.0" if has_ratio else match[0]

    return re.sub(r"([\w-]+):1(?![\w.%])", upgraded, text)


def upgrade_variant(text: str) -> str:
    """Return a stored variant string in a spelling that has one meaning: the one that it ran."""
    text = upgrade_ratios(text)
    try:
        Variant.parse(text)
    except ImpliedLocalAdam:
        return f"{text}>sgd:1"
    except ConfigurationError:
        pass  # whoever needs the variant reports that
    return text


def upgrade_core(node: Any, stored: dict[str, Any], upgraded: dict[str, Any]) -> Any:
    """Return the core's JSON `node`, which was saved with the settings `stored`, for `upgraded`.

    A corrected channel continues with the saved state, but with its own constants.
    """
    return node if stored["variant"] == upgraded["variant"] else _without_derived_values(node)


def _without_derived_values(node: Any) -> Any:
    if isinstance(node, list):
        return [_without_derived_values(child) for child in node]
    if not isinstance(node, dict):  # only an object's attributes are a dict in the tree
        return node
    derived = DERIVED_KEYS if CHANNEL_KEY in node else ()
    return {
        key: UNSAVED if key in derived else _without_derived_values(child)
        for key, child in node.items()
    }


def upgrade_loop_state(state: dict[str, Any], loop: Any) -> dict[str, Any]:
    """Return the decoded `state` of the training `loop` with all of today's entries."""
    if "parameters" in state:
        state = ADDED_TO_LOOPS | ADDED_UNDER_PYTORCH | state
        return state | {"guard": state["guard"] and ADDED_TO_GUARDS | state["guard"]}
    if "records" in state and "journal" not in state["records"]:
        return state | {"records": _move_to_journal(state["records"], loop.recorder.journal)}
    return ADDED_TO_LOOPS | state


def _move_to_journal(tables: dict[str, Any], journal: Any) -> dict[str, Any]:
    """Append the `tables` of a curve to the `journal`; version 0.2 saved them in the checkpoint."""
    snapshots = [
        entry if isinstance(entry, dict) else journal.snapshots.commit(entry)
        for entry in tables["snapshots"]
    ]
    changed = {
        "due": {0: tables["due"]},
        "snapshots": snapshots,
        "events": tables["events"].tolist(),
    }
    journal.resume(None, {})
    # Its seconds, bytes and messages count from the moment of the save.
    return {"journal": journal.append(tables | changed), "now": (0.0, 0, 0)}
