"""Free what earlier optimizers have left, before the next one allocates its buffers.

An optimizer, its hooks and its model refer to each other, so only the garbage collector frees them.
That counts objects and not bytes. Left to itself, it lets a search pile up dozens of models.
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
