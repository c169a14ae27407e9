"""The script's calls that overwrite whole layers: `load_state_dict`, or a broadcast into them."""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import torch
from torch import Tensor

from mpiddl_extras.pytorch.flat import FlatParameters, tensor_checksum


class Loads:
    """The layers that `load_state_dict` or a collective has overwritten since the last step."""

    def __init__(self, flat: FlatParameters) -> None:
        self.flat = flat
        self.counts: Counter[int] = Counter()
        self._checksums: dict[int, int] = {}  # from before the first load
        self._restores: dict[int, bool] = {}  # whether the last load has those values, if known

    def expect(self, layers: Iterable[int]) -> None:
        """Note that `layers` are about to be overwritten."""
        for layer in layers:
            if layer not in self.counts:
                self._checksums[layer] = self.flat.checksum(layer)
            self.counts[layer] += 1
            self._restores.pop(layer, None)

    def expect_value(self, layer: int, value: Tensor) -> None:
        """Note that `layer` is about to be set to `value`."""
        self.expect([layer])
        if value.layout == torch.strided and not value.is_meta:
            incoming = tensor_checksum(value.detach().to(self.flat.parameters[layer]))
            self._restores[layer] = incoming == self._checksums[layer]

    def forget(self, layers: Iterable[int]) -> None:
        """Note that the loads of `layers` have been undone."""
        for layer in layers:
            del self.counts[layer]

    @contextmanager
    def temporary(self) -> Iterator[None]:
        """Forget the loads of a block after which the caller restores the weights."""
        before = self.counts.copy(), self._restores.copy()
        try:
            yield
        finally:
            self.counts, self._restores = before

    def changed(self) -> set[int]:
        """Return the layers that differ from before the loads."""
        layers = (layer for layer in self.counts if not self._restores.get(layer))
        return {layer for layer in layers if self.flat.checksum(layer) != self._checksums[layer]}

    def unpaired(self) -> set[int]:
        """Return the layers with a load beside those of swaps, which come in pairs."""
        return {layer for layer, count in self.counts.items() if count % 2}

    def confirmed(self) -> set[int]:
        """Return the layers that were loaded with their own values, as on the rank that saved."""
        restored = {layer for layer in self.unpaired() if self._restores.get(layer, True)}
        return restored - self.changed()
