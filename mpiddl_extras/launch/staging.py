"""Tell a script on a GPU, once, that its messages pass through host memory."""

from mpiddl_extras.launch.messages import notify

PCIE_BANDWIDTH = 25e9  # bytes per second in one direction, assumed for PCIe 4.0 with 16 lanes
MIN_COLLECTIVE_BYTES = 1 << 20  # a smaller collective is a metric, and its copies cost little


class StagingNotice:
    """Prints the first of the causes that it is told of."""

    def __init__(self) -> None:
        self._is_printed = False

    def for_model(self, nbytes: int) -> None:
        """Report that the exchanges of a model of `nbytes` are staged."""
        self._print(
            cause="this MPI library is not CUDA-aware",
            what="a dense exchange",
            nbytes=nbytes,
            remedy="use torchrun or a CUDA-aware MPI. Compressed variants copy only what they "
            "send, but the messages within a group are dense",
        )

    def for_collective(self, name: str, nbytes: int) -> None:
        """Report that the script's collective `name` has `nbytes` on a GPU, unless they are few."""
        if nbytes >= MIN_COLLECTIVE_BYTES:
            self._print(
                cause="the script's own collectives run on the host",
                what=f"this {name}",
                nbytes=nbytes,
                remedy="use torchrun if such calls are frequent",
            )

    def _print(self, cause: str, what: str, nbytes: int, remedy: str) -> None:
        if self._is_printed:
            return
        self._is_printed = True
        seconds = 2 * nbytes / PCIE_BANDWIDTH
        notify(
            f"GPU messages pass through host memory, since {cause}. For {what} of "
            f"{nbytes / 1e6:,.1f} MB, the copies down and up hold the GPU's stream for about "
            f"{seconds * 1e3:,.2f} ms at {PCIE_BANDWIDTH / 1e9:.0f} GB/s; NCCL avoids such copies "
            f"or overlaps them with computation. On one machine or a fast network, {remedy}."
        )
