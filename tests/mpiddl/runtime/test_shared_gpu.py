"""The warning that ranks have been left on one GPU."""

import pytest

from mpiddl.runtime.shared_gpu import RankGpu, warn_of_shared_gpu


def ranks(*places, visible=4, is_selected=False):
    """Return a rank for each place, such as "0a" for GPU a of node 0."""
    return [RankGpu(int(node), gpu, visible, is_selected) for node, gpu in places]


@pytest.mark.parametrize(
    ("gpus", "is_fault"),
    [
        (ranks("0a", "0a"), True),
        (ranks("0a", "0b", "2a", "2a", visible=2), True),
        (ranks("0a", "0b"), False),
        (ranks("0a", "1a"), False),
        (ranks("0a", "0a", visible=1), False),
        (ranks("0a", "0b", "0a", visible=2), False),
        (ranks("0a", "0a", is_selected=True), False),
        ([None, None], False),
    ],
)
def test_only_ranks_that_share_by_oversight_are_warned_of(recwarn, gpus, is_fault):
    warn_of_shared_gpu(gpus)
    assert len(recwarn) == is_fault
