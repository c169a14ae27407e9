"""Open the exchange of a launched model, on a worker or a dedicated server."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from mpi4py import MPI
from torch import Tensor, nn

from mpiddl.launch.preview import Preview
from mpiddl.launch.settings import LaunchSettings
from mpiddl.pytorch.exchange import Handover, ModelExchange
from mpiddl.runtime.session import watched


@contextmanager
def _trainable(module: nn.Module, parameters: list[Tensor]) -> Iterator[None]:
    """Make exactly `parameters` trainable within the block, whatever the script has frozen."""
    before = {parameter: parameter.requires_grad for parameter in module.parameters()}
    chosen = set(parameters)
    for parameter in before:
        parameter.requires_grad_(parameter in chosen)
    try:
        yield
    finally:
        for parameter, requires_grad in before.items():
            parameter.requires_grad_(requires_grad)


@watched
def open_exchange(
    module: nn.Module,
    settings: LaunchSettings,
    comm: MPI.Intracomm,
    broadcast_buffers: bool,
    previous: Handover | None = None,
) -> ModelExchange:
    """Return the exchange of `module`, which may continue a `previous` one; collective."""
    with _trainable(module, previous.parameters) if previous else nullcontext():
        exchange = ModelExchange(module, settings.variant, settings.outer, comm, broadcast_buffers)
        exchange.start(settings.seed, settings.log, settings.log_every, previous)
    exchange.syncs = False  # until DDP prepares for a backward pass
    exchange.averages_on_closing = True
    exchange.training_state.variant_name = settings.variant
    exchange.training_state.remedy = (
        "To continue exactly, use --variant dense, or let each worker save and load its own state "
        "dicts under a deterministic variant without dedicated servers"
    )
    if exchange.rounds:
        Preview(exchange.rounds, exchange.broadcast_buffers)  # the coordinator holds its tasks
    return exchange
