"""The exchange of a launched model, on a worker or a dedicated server."""

from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import gcd, inf
from typing import Protocol

from mpi4py import MPI
from torch import Tensor, nn

from mpiddl.comm.engine import Task
from mpiddl.comm.placement import group_by_host
from mpiddl.runtime.session import watched
from mpiddl_extras.launch import forms
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.preview import Preview
from mpiddl_extras.launch.settings import LaunchSettings
from mpiddl_extras.pytorch.exchange import ExchangeOptions, Handover, ModelExchange
from mpiddl_extras.pytorch.local_steps.loads import Loads
from mpiddl_extras.pytorch.local_steps.rounds import Rounds, average_over_workers
from mpiddl_extras.pytorch.saving.training_state import ResumeAdvice

RESUME_REMEDY = (
    "To continue exactly, use --variant dense, or let each worker save and load its own state "
    "dicts under a deterministic variant without dedicated servers"
)


class PassListener(Protocol):
    """What follows the backward passes of an exchange: the session of its DDP object."""

    gradient_as_bucket_view: bool

    def on_gradient(self, layer: int) -> None:
        """React to a gradient of `layer`."""

    def in_round(self) -> AbstractContextManager[None]:
        """Return the context of a wait for the other workers' gradients."""


class LaunchedExchange(ModelExchange):
    """An exchange that averages the passes for which DDP prepares. A server has no `listener`."""

    _leave_patience = 0.0  # a failure ends the job
    _refuses_unequal_replicas = False  # the result is that of DDP

    def __init__(
        self,
        module: nn.Module,
        settings: LaunchSettings,
        comm: MPI.Intracomm,
        broadcast_buffers: bool,
        listener: PassListener | None,
        has_equal_parameters: bool = False,
    ) -> None:
        options = ExchangeOptions(
            broadcast_buffers=broadcast_buffers,
            resume_advice=ResumeAdvice(RESUME_REMEDY, variant_name=settings.variant),
            gradient_as_bucket_view=listener is not None and listener.gradient_as_bucket_view,
            can_switch_variant=listener is not None and settings.plan is not None,
            has_equal_parameters=has_equal_parameters,
        )
        self.name = settings.variant.strip().lower()
        self.has_forms = forms.has_forms(self.name, settings.outer)
        self.chooses_groups = self.has_forms and not settings.outer
        self.form = settings.form
        super().__init__(module, settings.variant, settings.outer, comm, options)

        self._listener = listener
        self._expects_backward = False
        self._static_graph = False
        self._arrivals: Counter[int] = Counter()  # of gradients in the current pass, by layer
        self._usual_arrivals: Counter[int] = Counter()  # in the previous pass of a static graph

    def _variant_for_hosts(self, variant: str) -> str:
        if not self.has_forms:
            return variant
        self.form = self.form or self.form_for_hosts()
        return self.form

    def form_for_hosts(self) -> str:
        """Return the variant that suits the hosts, if the name `has_forms`."""
        group = group_by_host(self.hosts) if self.chooses_groups else 1
        return forms.in_groups(self.name, group)

    def _open_rounds(self, loads: Loads) -> Rounds:
        rounds = super()._open_rounds(loads)
        self._preview = Preview(rounds, self.broadcast_latest_buffers)
        return rounds

    def show_common_model(self, has_uncounted_step: bool) -> None:
        """Put the common model into the parameters and buffers; collective on the workers."""
        self.run(self._preview.show(has_uncounted_step), "the common model")

    @property
    def common_model_bytes(self) -> int:
        """The bytes that this rank has sent to form the common model, also on closing."""
        return self.core.common_model_bytes + (self._preview.round_bytes if self.rounds else 0)

    def expect_backward(self, static_graph: bool) -> None:
        """Average the next backward pass."""
        self._expects_backward = True
        self._static_graph = static_graph

    @property
    def syncs(self) -> bool:
        """Whether the running backward pass is to be averaged."""
        return self._expects_backward and getattr(self.model, "require_backward_grad_sync", True)

    def _on_gradient(self, layer: int) -> None:
        assert self._listener
        self._listener.on_gradient(layer)

    def _is_complete(self, layer: int, parameter: Tensor) -> bool:
        """In a static graph, a layer in several reentrant checkpoints gets a gradient from each."""
        is_last_hook = super()._is_complete(layer, parameter)
        if not self._static_graph:
            return is_last_hook
        self._arrivals[layer] += 1
        return is_last_hook and self._arrivals[layer] >= self._usual_arrivals.get(layer, inf)

    @contextmanager
    def _around_reduction(self) -> Iterator[None]:
        assert self._listener
        with self._listener.in_round():
            yield
        self._expects_backward = False
        self._usual_arrivals = self._arrivals
        self._arrivals = Counter()

    def _average_models(self) -> Task[None]:
        """Take the mean as a preview does, and count its bytes for the closing line."""
        return average_over_workers(self.core)

    def _break_cycles(self) -> None:
        super()._break_cycles()
        self._listener = None
        if self.rounds:
            del self._preview.broadcast_buffers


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
    listener: PassListener | None = None,
    previous: Handover | None = None,
    has_equal_parameters: bool = False,
) -> LaunchedExchange:
    """Return the exchange of `module`, which may continue a `previous` one; collective."""
    with _trainable(module, previous.parameters) if previous else nullcontext():
        exchange = LaunchedExchange(
            module, settings, comm, broadcast_buffers, listener, has_equal_parameters
        )
        exchange.start(settings.seed, settings.log, settings.log_every, previous)
    needs_groups = exchange.chooses_groups and exchange.name not in forms.HALF_PRECISION
    if needs_groups and settings.form is None:
        _report_missing_groups(exchange.hosts, comm)
    return exchange


def _report_missing_groups(hosts: list[int], workers: MPI.Intracomm) -> None:
    """Tell the user if ranks share a link, but no group size divides the sizes of all hosts."""
    sizes = Counter(hosts).values()
    if 1 < len(sizes) < len(hosts) and gcd(*sizes) == 1:
        listed = " and ".join(map(str, sorted(set(sizes), reverse=True)))
        notify(
            f"no group size fits hosts of {listed} ranks, so every rank sends its own payload "
            "between hosts. To send less, start equally many ranks on each host",
            workers,
        )
