"""Free what earlier trials have left, before the next optimizer allocates its buffers.

A closed optimizer goes with its last reference, but a script's own cycles may hold it or its model.
The garbage collector counts objects and not bytes, so it would let dozens of models pile up.
"""

import gc

MIN_ENTRIES = 1 << 18  # 1 MB; less is not worth a collection, which takes about 0.1 s with PyTorch

_uncollected_entries: list[int] = []  # of each model since the last collection


def collect_earlier_models(new_entries: int) -> None:
    """Run the garbage collector if it may free much, and count a new model for the next call."""
    if sum(_uncollected_entries) >= MIN_ENTRIES:
        gc.collect()
        _uncollected_entries.clear()
    _uncollected_entries.append(new_entries)
