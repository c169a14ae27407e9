"""Warn if a script has left several ranks on one GPU, usually CUDA's default, GPU 0."""

import warnings
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from mpiddl.arrays import Array
from mpiddl.devices import Cuda, device_of, gpu_count


class RankGpu(NamedTuple):
    """The GPU on which a rank trains."""

    node: int  # the first rank of its node
    pci_address: str
    visible: int  # GPUs that the rank could use
    is_selected: bool


def gpu_of(model: Array, node: int) -> RankGpu | None:
    """Describe the GPU that holds `model`; None if it is not on one."""
    gpu = device_of(model)
    if not isinstance(gpu, Cuda):
        return None
    return RankGpu(node, gpu.pci_address, gpu_count(), gpu.is_selected)


def warn_of_shared_gpu(ranks: Sequence[RankGpu | None]) -> None:
    """Warn once if a rank shares a GPU that it has not selected, and sees one that no rank uses."""
    gpus = [gpu for gpu in ranks if gpu is not None]
    ranks_on_gpu = Counter((gpu.node, gpu.pci_address) for gpu in gpus)
    used_on_node = Counter(node for node, _ in ranks_on_gpu)

    for gpu in gpus:
        sharing = ranks_on_gpu[gpu.node, gpu.pci_address]
        if sharing > 1 and used_on_node[gpu.node] < gpu.visible and not gpu.is_selected:
            warnings.warn(
                f"{sharing} ranks train on the same GPU, although {gpu.visible} are visible: call "
                'mpiddl.devices.select("cuda") before you create the model, and put the model on '
                'the GPU that it returns. To share GPU N on purpose, select "cuda:N"',
                stacklevel=1,
            )
            return
