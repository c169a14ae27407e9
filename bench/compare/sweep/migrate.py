"""The saved runs of earlier versions, in today's layout. The store calls `upgrade` on reading.

A run up to version 0.9 has no `origin`, so it is never reused without a witness.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from itertools import takewhile

from bench.compare.sweep.costs import score_rounds
from bench.compare.sweep.reuse import WEIGHTS_HASH
from bench.output.schema import Numbers, StoredRun
from mpiddl.checkpoint.migrate import upgrade_variant


def unknown_factory(settings: Mapping[str, str]) -> str:
    """Return the factory of a run that names none: any whose model has the same shape."""
    return f"any with the buckets {settings.get('buckets')}"


def _setting(run: StoredRun) -> Hashable:
    """Return what determines the data of a run, besides its seed."""
    options = WEIGHTS_HASH.sub("", run.settings.get("options", ""))
    return options, *map(run.settings.get, ("code", "problem", "buckets", "workers"))


def upgrade(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Return all `runs` of a folder with today's settings."""
    # Version 0.9 stored a hash of the data, "contents", which also depends on the seed. Where one
    # seed has two, the data was changed, and each hash counts as a version of the code.
    hashes = {(_setting(run), *map(run.settings.get, ("seed", "contents"))) for run in runs}
    counts = Counter((setting, seed) for setting, seed, _ in hashes)
    changed = {setting for (setting, _), count in counts.items() if count > 1}

    upgraded = []
    for run in runs:
        settings = {"factory": unknown_factory(run.settings), **run.settings}
        if "variant" in settings:
            settings["variant"] = upgrade_variant(settings["variant"])
        contents = settings.pop("contents", None)
        if _setting(run) in changed:
            settings["code"] = f"{settings.get('code')} on the data {contents}"
        fine_curve = run.fine_curve or _start_of_fine_curve(run)
        upgraded.append(replace(run, settings=settings, fine_curve=fine_curve))
    return upgraded


def _start_of_fine_curve(run: StoredRun) -> dict[str, Numbers]:
    """Return the points of a fine curve, as far as the snapshots include them all."""
    index = {clock: position for position, clock in enumerate(run.curve.get("clock", ()))}
    due = takewhile(index.__contains__, score_rounds(int(run.settings.get("rounds", 0))))
    positions = [index[clock] for clock in due]
    return {name: [column[at] for at in positions] for name, column in run.curve.items()}
