"""The exchange of a `DistributedOptimizer`, whose checkpoints hold its model and optimizer."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from mpiddl.arrays import Array
from mpiddl.checkpoint.folder import require_storable
from mpiddl.comm.engine import Task
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.runtime.session import StrPath
from mpiddl.system.validation import warn_at_users_line
from mpiddl_extras.pytorch.conversions import Unconverted
from mpiddl_extras.pytorch.exchange import ExchangeOptions, Handover, ModelExchange
from mpiddl_extras.pytorch.internals import own_buffers
from mpiddl_extras.pytorch.local_steps.step_checks import StepChecks
from mpiddl_extras.pytorch.mean_model import OwnValues, saved_buffers, show_mean
from mpiddl_extras.pytorch.ownership import (
    named_parameters,
    refuse_second_reducer,
    require_available,
)
from mpiddl_extras.pytorch.rates import initial_rates, rescale
from mpiddl_extras.pytorch.saving.state_dicts import STATE_KEY, STEPS_KEY
from mpiddl_extras.pytorch.saving.training_state import ResumeAdvice
from mpiddl_extras.pytorch.state import equalize_state, to_arrays, to_numpy, to_tensors

RESUME_ADVICE = ResumeAdvice("To continue exactly, use save(folder) and load(folder)")


class OptimizerExchange(ModelExchange):
    """The exchange of a `DistributedOptimizer`; construction copies rank 0's optimizer state."""

    _finds_deadlocks = True
    _step_of_load: int | None = None  # after which the script last loaded trained weights

    def __init__(
        self,
        model: nn.Module,
        optimizer: torch.optim.Optimizer,
        broadcast_buffers: bool,
        **arguments: Any,
    ) -> None:
        self.optimizer = optimizer
        options = ExchangeOptions(broadcast_buffers, RESUME_ADVICE)
        super().__init__(model, options=options, **arguments)
        self._in_no_sync = False
        self._in_step = False
        flat = self.flat
        averages = self.algorithm.averages_gradients
        # the steps in a state dict that was loaded before the optimizer was wrapped
        self._loaded_steps = self._comm.allgather(optimizer.param_groups[0].pop(STEPS_KEY, 0))[0]
        with self._arguments.raise_on_all_ranks():
            trainable = dict(zip(flat.layout.names, flat.parameters, strict=True))
            require_storable(self.named.keys() | dict(self.model.named_buffers()).keys())
            require_available(trainable, optimizer, self.algorithm.is_like_ddp)
            if self.rank == 0 and (warning := self.script_check.at_start(optimizer.param_groups)):
                warn_at_users_line(warning)
        self._arguments.require_same("the optimizer", self._describe_groups(options=averages))
        self._base_rates = initial_rates(optimizer)
        has_state = any(parameter in optimizer.state for parameter in flat.parameters)
        holders = sum(self._comm.allgather(has_state))
        if holders and (averages or holders < self.size):
            keeps_own = has_state and not averages
            state = equalize_state([optimizer], flat.parameters, self._uncounted_comm, keeps_own)
            self.driver.wait(state, "the broadcast of the optimizer's state")

    def start(
        self,
        seed: int,
        log: StrPath | None,
        log_every: int | None,
        previous: Handover | None = None,
    ) -> None:
        """Begin with rank 0's weights, and with the steps that the optimizer has loaded."""
        super().start(seed, log, log_every, previous)
        self.checks = StepChecks(self.optimizer, self.rounds) if self.rounds else None
        self.state_dicts.attach(self.optimizer)
        self.state_dicts.call_before_loads(self.model, self.flat.parameters, self._note_load)
        self._frozen_names = {self.named[name]: name for name in self._replica_check.frozen}
        self.state_dicts.call_before_loads(self.model, self._frozen_names, self._note_frozen_load)
        if self._loaded_steps:
            self.state_dicts.load_from(self.optimizer, {STATE_KEY: {"steps": self._loaded_steps}})

    @property
    def syncs(self) -> bool:
        """Whether the running backward pass is to be averaged."""
        model_syncs = getattr(self.model, "require_backward_grad_sync", True)
        return bool(model_syncs) and not self._in_no_sync

    @property
    def in_step(self) -> bool:
        """Whether the optimizer is stepping."""
        return self._in_step

    @contextmanager
    def no_sync(self) -> Iterator[None]:
        """Leave the backward passes in the block unaveraged."""
        previous = self._in_no_sync
        self._in_no_sync = True
        try:
            yield
        finally:
            self._in_no_sync = previous

    def step_optimizer(self, closure: Callable[[], Any] | None) -> Any:
        """Step the wrapped optimizer, and return what it returns."""
        self._in_step = True
        loss = self.optimizer.step(closure) if closure else self.optimizer.step()
        self._in_step = False
        return loss

    def check_script(self) -> None:
        """After a step, warn of a schedule or clipping that does not act as it should."""
        check = self.script_check
        if check.is_watching and (warning := check.after_step(self.optimizer.param_groups)):
            warn_at_users_line(warning)

    def _require_in_step(self, *arguments: object) -> None:
        if not self._in_step:
            raise ConfigurationError(
                "the wrapped optimizer was stepped directly, which bypasses the communication: "
                "call step() on the DistributedOptimizer"
            )

    def _named_parameters(self) -> dict[str, Tensor]:
        return named_parameters(self.model, self.optimizer)

    def _other_hooks(self) -> list[RemovableHandle]:
        return [
            *super()._other_hooks(),
            self.optimizer.register_step_pre_hook(self._require_in_step),
            *refuse_second_reducer(set(self.flat.layer_by_id)),
        ]

    def _note_load(self, values: dict[Tensor, object], assign: bool) -> None:
        self._step_of_load = self.steps

    def _note_frozen_load(self, values: dict[Tensor, object], assign: bool) -> None:
        for parameter, value in values.items():
            if parameter in self._frozen_names and value is not None:
                self._replica_check.loaded_frozen.add(self._frozen_names[parameter])

    def _has_just_loaded(self) -> bool:
        return self._step_of_load == self.steps

    def _on_gradient(self, layer: int) -> None:
        if self.checks and self.active_rounds and not self._in_no_sync:
            self.checks.on_gradient(layer)

    # The mean model

    def _hold_mean(self, undo: ExitStack | None) -> Task[None]:
        workers = self.coordinator.open_workers()
        furthest = self.coordinator.furthest_worker()
        buffers = saved_buffers(self.model)
        own = None if undo is None else self._keep_own_model(undo, buffers)
        yield from show_mean(self._uncounted_comm, self.named | buffers, workers, furthest, own)
        if undo is not None:  # last, so that the worker's values return to its own tensors
            undo.callback(Unconverted(self.model).restore)

    def _keep_own_model(self, undo: ExitStack, buffers: dict[str, Tensor]) -> OwnValues:
        """Let `undo` revert what the mean or the script does to trained parameters and buffers."""
        undo.enter_context(self.training_state.loads.temporary())
        own = OwnValues(undo)
        own.keep_buffers(self.model, buffers)

        copies = {}
        if self.rounds:  # x has the weights, except for the script's pending writes
            copies = dict(enumerate(self.rounds.writes.stepped))
            for layer in self.rounds.writes.pending():
                del copies[layer]

        for layer, parameter in enumerate(self.flat.parameters):
            own.keep(parameter, copies.get(layer))
            own.set_gradient_aside(parameter)
        return own

    def require_own_model(self, call: str) -> None:
        """Raise ConfigurationError if the public method `call` is used within `mean_model`."""
        if self._undo_mean is not None:
            raise ConfigurationError(
                f"{call}() was called inside `with mean_model()`: call it after that block"
            )

    # State dicts and checkpoints

    def optimizer_state_dict(self) -> dict[str, Any]:
        """Return the optimizer's state dict with the training state, also after closing."""
        state_dict: dict[str, Any] = self.optimizer.state_dict()
        if self._closed:  # the hook is gone
            self.state_dicts.add_to(self.optimizer, state_dict)
        return state_dict

    def _describe_groups(self, options: bool) -> list[str]:
        """Return a line for each parameter of the optimizer, and maybe for its `options`."""
        names = {id(parameter): name for name, parameter in self.named.items()}
        lines = [type(self.optimizer).__name__]
        for index, group in enumerate(self.optimizer.param_groups):
            lines += [f"{names.get(id(own))} in group {index}" for own in group["params"]]
            numbers = (item for item in group.items() if isinstance(item[1], int | float | tuple))
            lines += [f"{name}={value} in group {index}" for name, value in numbers if options]
        return lines

    def _checkpoint[T](
        self, call: str, extra: Any, start: Callable[[], Task[T]], optional: bool = False
    ) -> T:
        if call == "save":
            self.state_dicts.apply_loads(call)
            if self.rounds and not self._closed:
                self.rounds.writes.take()
        return super()._checkpoint(call, extra, start, optional)

    def _settings(self) -> dict[str, Any]:
        tensors = self.named.items()
        return {
            "interface": "DistributedOptimizer",
            "tensor": [f"{name} {tuple(tensor.shape)} {tensor.dtype}" for name, tensor in tensors],
            "module": [name for name, module in self.model.named_modules() if own_buffers(module)],
            "optimizer": self._describe_groups(options=False),
        }

    def _is_finite(self) -> bool:
        """Return whether the trained parameters are finite, and no buffer has a NaN."""
        for buffer in self.model.buffers():
            if buffer.layout == torch.strided and buffer.isnan().any():
                return False
        nonempty = (parameter.data for parameter in self.flat.parameters if parameter.numel())
        return all(bound.isfinite() for weights in nonempty for bound in torch.aminmax(weights))

    def _model_arrays(self) -> dict[str, Array]:
        """Return the parameters and buffers on the host, by name."""
        entries = (self.model.state_dict() | self.named).items()
        return {name: to_numpy(value) for name, value in entries if isinstance(value, Tensor)}

    def _extra_state(self) -> Any:
        return to_arrays(super()._extra_state())

    def _get_state(self) -> dict[str, Any]:
        device = self.flat.device
        saved = self.model.state_dict().items()
        with self.state_dicts.suspended():
            optimizer_state = self.optimizer.state_dict()
        gradients = [own.grad if self.has_gradients else None for own in self.flat.parameters]

        state = super()._get_state() | {
            "parameters": self.named,
            "buffers": dict(self.model.named_buffers()),
            "module state": {name: own for name, own in saved if name.endswith("_extra_state")},
            "optimizer": optimizer_state,
            "learning rates": self._base_rates,
            "gradients": gradients,
            "torch random": torch.get_rng_state(),
            "cuda random": torch.cuda.get_rng_state(device) if device.type == "cuda" else None,
            "writes": self.rounds and self.rounds.history.table(),
            "guard": self.guard and self.guard.state_dict(),
            "reduction": (self.has_mean, self.has_gradients, self.reducer.usage),
        }
        return dict(to_arrays(state))

    def _validate(self, state: dict[str, Any]) -> None:
        super()._validate(state)
        if self.ignored and state.get("saved workers", self.workers) != self.workers:
            raise CheckpointError(
                f"{min(self.ignored)} is in _ddp_params_and_buffers_to_ignore, so each worker has "
                f"its own: resume with {state['saved workers']} workers"
            )

    def _restore(self, state: dict[str, Any]) -> None:
        state = to_tensors(state)
        saved_rates = state["learning rates"]  # the script may now start from other ones
        rescale(state["optimizer"], state["extra"], saved_rates, self._base_rates)
        super()._restore(state)
        self.training_state.discard()
        with self.state_dicts.suspended():
            self._restore_script(state)
        self.has_mean, self.has_gradients, self.reducer.usage[...] = state["reduction"]
        if self.guard and state["guard"] and state["saved workers"] in (None, self.workers):
            self.guard.load_state_dict(state["guard"])
        if self.rounds:
            self.rounds.writes.record()
            self.rounds.history.set_table(state["writes"])

    def _after_resize(self) -> None:
        if self.rounds:
            self.flat.update_from(self.rounds.writes.stepped)

    def _restore_script(self, state: dict[str, Any]) -> None:
        device = self.flat.device
        for name, parameter in self.named.items():
            parameter.data.copy_(state["parameters"].pop(name))
        for name, saved in state["buffers"].items():
            _restore_buffer(self.model, name, saved, device)
        for name, saved in state["module state"].items():
            self.model.get_submodule(name.rpartition(".")[0]).set_extra_state(saved)

        self.optimizer.load_state_dict(state["optimizer"])
        for parameter, gradient in zip(self.flat.parameters, state["gradients"], strict=True):
            parameter.grad = None if gradient is None else gradient.to(device)

        if state["torch random"] is not None:
            torch.set_rng_state(state["torch random"])
        if state["cuda random"] is not None and device.type == "cuda":
            torch.cuda.set_rng_state(state["cuda random"], device)


def _restore_buffer(model: nn.Module, name: str, saved: Tensor, device: torch.device) -> None:
    path, _, attribute = name.rpartition(".")
    module = model.get_submodule(path)
    current = getattr(module, attribute, None)
    if current is not None and current.layout != torch.strided:
        setattr(module, attribute, saved.to_sparse(layout=current.layout).to(current.device))
    elif current is not None and current.shape == saved.shape and 0 not in current.stride():
        current.data.copy_(saved)
    else:
        setattr(module, attribute, saved.to(device))
