"""Tensor fusion: consecutive layers share a bucket until it is full.

Source  Sergeev & Del Balso, "Horovod: fast and easy distributed deep learning in TensorFlow", 2018
        (arXiv:1802.05799);  Li et al., "PyTorch Distributed: experiences on accelerating data
        parallel training", VLDB 2020 (arXiv:2006.15704)
Paper   for layer l = L .. 1, as the backward pass makes them ready:
            if l does not fit into the open bucket:  close it, open the next
            put l into the open bucket
Cost    one exchange per bucket and round: less latency than layerwise, and all buckets except that
        of the first layers overlap the backward pass
Differs from the paper: the plan is computed once, from sizes alone. Horovod fuses whichever tensors
are ready, so its summation order may vary between runs. PyTorch lets a bucket's last layer exceed
the capacity and uses a smaller first bucket. As in both, MB is 1024 * 1024 bytes.
"""

from dataclasses import dataclass, field
from itertools import pairwise, starmap

from mpiddl.arrays import ceil_div
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Bucket, BucketPlan, Layout
from mpiddl.registry import ComponentSpec
from mpiddl.schedule import schedules
from mpiddl.schedule.partitioned import split_evenly
from mpiddl.schedule.sizes import in_bytes
from mpiddl.system.validation import MAX_BUCKETS, require_at_most


@schedules.register("fused")
@dataclass(frozen=True)
class Fused(ComponentSpec):
    """Buckets of whole layers, of at most `size`, such as "25MB", unless one layer is larger.

    With `split`, such a layer is cut into equal buckets, which bounds a compressor's temporaries.
    """

    size: str
    split: bool = field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        in_bytes(self.size, "fused:25MB")
        if not isinstance(self.split, bool):
            raise ConfigurationError(f"fused requires split=yes or split=no, got {self.split!r}")

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return the buckets; only a single-layer bucket can exceed `size`."""
        limit = in_bytes(self.size, "fused:25MB") // itemsize
        filled = 0
        sizes = layout.sizes
        bounds = [len(sizes)]
        for layer, size in reversed([*enumerate(sizes)]):
            if filled and filled + size > limit:
                bounds.append(layer + 1)
                filled = 0
            filled += size
        plan = BucketPlan.from_groups(layout, starmap(range, pairwise([0, *reversed(bounds)])))
        return self._split_buckets(plan, max(limit, 1)) if self.split else plan

    def _split_buckets(self, plan: BucketPlan, longest: int) -> BucketPlan:
        count = sum(ceil_div(bucket.size, longest) or 1 for bucket in plan.buckets)
        require_at_most(count, MAX_BUCKETS, f"buckets of {self.size}", "use fused:25MB,split=yes")
        buckets: list[Bucket] = []
        for whole in plan.buckets:
            for span in split_evenly(whole.span, longest):
                buckets.append(Bucket(len(buckets), span, whole.layers))
        return BucketPlan(tuple(buckets))
