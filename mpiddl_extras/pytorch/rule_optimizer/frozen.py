"""Checksums of the frozen parameters, which a state dict leaves out."""

from torch import Tensor, nn

from mpiddl_extras.pytorch.flat import tensor_checksum
from mpiddl_extras.pytorch.internals import tensor_version

SAMPLED_ENTRIES = 256  # of each parameter; they show writes through `.data`, which has no version


def _stamp(tensor: Tensor) -> tuple[int, ...]:
    """Return something that changes with `tensor`, in a time that is independent of its size."""
    memory_order = sorted(range(tensor.ndim), key=tensor.stride, reverse=True)
    entries = tensor.detach().permute(memory_order).reshape(-1)
    stride = tensor.numel() // SAMPLED_ENTRIES | 1  # an even one might meet only one column
    version = 0 if tensor.is_inference() else tensor_version(tensor)
    return tensor.data_ptr(), version, tensor_checksum(entries[::stride].cpu())


class FrozenParameters:
    """Those of `module`. Each is read whole once, and again only after it has changed."""

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self.stamps: dict[str, tuple[int, ...]] = {}  # as of the last `checksums`
        self._checksums: dict[str, int] = {}

    def checksums(self) -> dict[str, int]:
        """Return the checksums by name, in the order of the parameters."""
        for name, tensor in self._module.named_parameters():
            if tensor.requires_grad or not tensor.numel():
                continue
            stamp = _stamp(tensor)
            if stamp != self.stamps.get(name):
                self.stamps[name] = stamp
                self._checksums[name] = tensor_checksum(tensor.cpu())
        return dict(self._checksums)
