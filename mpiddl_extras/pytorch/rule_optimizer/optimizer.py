"""`RuleOptimizer`, and the hook by which a forward pass starts its round."""

import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import zip_longest
from typing import Any, NoReturn, Self

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer

from mpiddl.arrays import Array, all_finite
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged, MpiddlError, PeerFailed
from mpiddl.runtime import shutdown
from mpiddl.runtime.arguments import ArgumentChecks
from mpiddl.runtime.session import watched
from mpiddl.system.validation import require_integer, require_number
from mpiddl_extras.pytorch.conversions import Unconverted
from mpiddl_extras.pytorch.garbage import collect_earlier_models
from mpiddl_extras.pytorch.internals import in_backward, in_ddp_forward
from mpiddl_extras.pytorch.rule_optimizer.arguments import (
    checked_rule,
    compressor_option,
    never_uses_default,
)
from mpiddl_extras.pytorch.rule_optimizer.loop_warnings import LoopWarnings
from mpiddl_extras.pytorch.rule_optimizer.modes import TorchWorker
from mpiddl_extras.pytorch.rule_optimizer.rule_model import (
    INSIDE_DDP,
    GradientOrigins,
    RuleModel,
    overwrite,
)
from mpiddl_extras.pytorch.rule_optimizer.rule_state import load_worker, save_worker
from mpiddl_extras.pytorch.saving.migrate import upgrade_rule_state
from mpiddl_extras.pytorch.versions import with_version_note
from mpiddl_extras.rules.runtime.arrays import Vector
from mpiddl_extras.rules.runtime.execution import UNEQUAL_SHARDS
from mpiddl_extras.rules.runtime.isolation import RuleFunction, digest_of_variables
from mpiddl_extras.rules.runtime.session import RuleSession, WatchedProcesses
from mpiddl_extras.rules.runtime.suspending import SuspendingWorker

FORMAT = 2  # of the state dict
WRONG_POINT = (
    "the rule wants its gradient at another point than state.x, but the parameters were used when "
    "no forward pass of the whole model had started the round: compute the loss in step(closure)"
)

# By the id of the model. The hook holds no optimizer, so a model can be copied and pickled.
_optimizers: dict[int, RuleOptimizer] = {}
_streams_taken = Counter[int]()  # by the seed, in this process
_resumed_streams: set[int] = set()  # the seeds of those that state dicts have brought


def _next_stream(seed: int) -> int:
    """Return the seed of the next unused stream of random numbers. The first is `seed` itself."""
    while True:
        number = _streams_taken[seed]
        _streams_taken[seed] += 1
        if number == 0:
            return seed
        stream = int(np.random.SeedSequence([seed, number]).generate_state(1)[0])
        if stream not in _resumed_streams:
            return stream


@torch.compiler.disable  # type: ignore[untyped-decorator]
def _before_forward(model: nn.Module, inputs: tuple[object, ...]) -> None:
    optimizer = _optimizers.get(id(model))
    if optimizer and optimizer._is_training and torch.is_grad_enabled():
        if in_ddp_forward():
            optimizer._refuse(INSIDE_DDP)
        optimizer._check_rate()
        optimizer._began_in_forward |= optimizer._between_rounds
        has_moved = optimizer._ensure_round()
        if has_moved and in_backward():  # a reentrant checkpoint has computed the loss already
            optimizer._refuse(WRONG_POINT)


class RuleOptimizer(Optimizer):  # type: ignore[misc]
    """Train a model with a rule, with one worker on each MPI rank. Construction is collective.

    Each `step` gives one gradient to the rule, so a round can take several steps.

    >>> model = torch.nn.Linear(1, 1, bias=False)
    >>> optimizer = mpiddl.pytorch.RuleOptimizer(model, "scaffold", lr=0.25)
    >>> for _ in range(16):
    ...     optimizer.zero_grad()
    ...     (model(torch.ones(1)) - 3).square().backward()
    ...     optimizer.step()
    >>> optimizer.close()
    >>> optimizer.round, round(model.weight.item(), 2)
    (2, 3.0)

    A round starts at the first ``model(...)`` with autograd on, or else in `step`. Until then the
    parameters are `state.x`, and a write to them becomes this worker's `state.x`.
    `worker.layers(v)` gives views with the shapes of the trainable parameters, in the order of
    ``model.parameters()``. Send compressed layers one by one: written back into one vector, they
    may travel dense.

    - Schedulers work, but only `lr` reaches the rule. Start a warm-up above 0, and pass
      ``cycle_momentum=False`` to cyclic schedulers. All ranks must have the same rate.
    - To accumulate, call `backward` several times before `step`.
    - If steps differ by worker, count `round`, and make collective calls only between rounds. A
      worker that takes no gradient in a round still takes one step, unless none does.
    - With `torch.compile`, pass the compiled model.
    - Tied parameters count once, frozen ones are left out, and sparse gradients become dense. For
      16-bit parameters the rule computes in float32. A GPU's gradients are copied to the host.
    - ``diloco``, ``majority_vote`` and ``one_bit_adam`` step at ``scale * lr``, and require their
      option `scale`.
    - A `GradScaler`, a second parameter group, DDP, and writes to parameters within a round are
      refused. So is freezing, unfreezing or replacing a parameter.
    - If the rule moves the parameters when a round starts, use none of them before ``model(...)``,
      or compute the loss in a closure.

    A state dict resumes bitwise on the same rank of equally many, with the same rule, graph,
    compressor, seed and layers. The rule's options are neither saved nor compared. Its state may
    hold arrays, CPU tensors, numbers, strings and NumPy generators, also in plain containers. Save
    frozen parameters, the scheduler, global variables and global random generators yourself, and
    construct the scheduler before you load.

    Lightning and Hugging Face's Trainer must save and stop at multiples of the period, with a
    folder for each rank. Avoid their DDP: pass ``devices=1`` to Lightning, and no `use_cpu` to the
    Trainer.

    If one rank fails, the others raise at their next exchange. If they do not get there within 10
    s, it raises alone, and aborts the job when it exits.

    Parameters
    ----------
    model : torch.nn.Module
        On its final device. Rank 0's parameters and buffers are copied to all ranks.
    rule : callable or str
        A function ``rule(worker, state, lr)``, or a name from `mpiddl.rules`. Set its options with
        `functools.partial`.
    lr : float
        The step size. A scheduler may change it; a round keeps the one with which it began.
    graph : str
        For calls of `worker.mix` that name none. It may be a matrix.
    compressor : str or None
        For calls of `worker.compress` that name none; by default "topk:0.25". It also sets a rule's
        option `compressor`. A shipped rule refuses one that it does not use. For your own rule,
        `close` warns if the run has not used it.
    comm : mpi4py.MPI.Intracomm or None
        Defaults to COMM_WORLD.
    seed : int
        Of the rule's coins, samples, delays and compressors; the same on all ranks. The k-th
        optimizer with this seed in rank 0's process takes the seed's k-th stream, so each draws
        anew. The first draws as `bench rule` does. A loaded state dict resumes its own stream,
        which later optimizers skip.
    timeout : float or None
        Seconds of waiting for the other ranks, after which `Timeout` is raised.

    Attributes
    ----------
    rank, workers : int
        This worker's number, and the number of all.
    steps : int
        The steps that this worker has taken, including those of a loaded state dict.

    Raises
    ------
    ConfigurationError
        On all ranks, if an argument is invalid or differs between ranks.
    """

    _step_supports_amp_scaling = True  # so that a GradScaler shows itself to `step`

    @watched
    @with_version_note
    def __init__(
        self,
        model: nn.Module,
        rule: RuleFunction | str,
        lr: float,
        graph: Array = "ring,gamma=0.5",
        compressor: str | None = None,
        comm: Any = None,
        seed: int = 0,
        *,
        timeout: float | None = None,
    ) -> None:
        from mpiddl.comm.mpi import MPICommunicator  # lazy import: it initializes MPI

        own_comm = comm.duplicate() if isinstance(comm, MPICommunicator) else MPICommunicator(comm)
        self.rank = own_comm.rank
        self.workers = own_comm.size

        # Check the arguments on each rank, and then between the ranks.
        checks = ArgumentChecks(own_comm)
        with checks.raise_on_all_ranks():
            self._model = RuleModel(model, own_comm)
            flat = self._model.flat
            checked = checked_rule(rule, graph, compressor, self.workers, flat.layout.size)
            lr = float(require_number("lr", lr))
            seed = require_integer("seed", seed, 0)
            processes = WatchedProcesses(own_comm, timeout)
        compressor_setting = f"compressor={checked.default_compressor}"
        self._settings = [
            f"the rule {checked.name}",
            f"graph={np.asarray(graph).tolist()}",
            compressor_setting,
            f"seed={seed}",
            *self._model.describe(),
        ]
        checks.require_same("the arguments of RuleOptimizer", [f"lr={lr}", *self._settings])
        collect_earlier_models(flat.layout.size)

        # A run should use a given compressor. One that has no effect need not match a state dict's.
        self._should_compress = compressor not in (None, compressor_option(checked.function))
        has_no_effect = compressor is None and never_uses_default(checked.function)
        self._idle_settings = [compressor_setting] if has_no_effect else []

        # Start all workers at the same model.
        super().__init__(flat.parameters, {"lr": lr})
        overwritten = self._model.copy_from_rank_0()
        self._new_worker = partial(
            TorchWorker,
            checked,
            shapes=flat.layout.shapes,
            lr=lr,
            processes=processes,
        )
        weights = self._model.flattened(flat.parameters)
        self._seed = own_comm.allgather(_next_stream(seed))[0]
        worker = self._new_worker(weights, seed=self._seed)
        self._session = RuleSession(own_comm, worker)
        self._initial_variables = digest_of_variables(checked.function)
        self._warnings = LoopWarnings(model, self._session)
        self._session.after_round = self._warnings.check_updates

        self.steps = 0
        self._steps_in_round = 0
        self._last_point: Array = None  # of the last gradient, if its round is unfinished
        self._sent_before = 0  # bytes of the runs that this one continues
        self._shows_mean = False
        self._began_in_forward = False  # of a round that has had no step yet

        # Learn of the model's forward and backward passes, and of the script's end.
        self._origins = GradientOrigins(flat.parameters)
        _optimizers[id(model)] = self
        self._hook = None
        if not isinstance(model, torch.jit.ScriptModule):  # which takes no hooks
            self._hook = model.register_forward_pre_hook(_before_forward, prepend=True)
        shutdown.register_communicator(own_comm, self.close)
        self._warnings.after_construction(overwritten)

    @property
    def round(self) -> int:
        """The number of completed rounds."""
        session = self._session
        return session.rounds - 1 if session.sits_out else session.rounds

    @property
    def between_rounds(self) -> bool:
        """Whether the parameters are `state.x`, and `state_dict` may be called."""
        if self._has_only_forward_passes:
            self._warnings.started_early("between_rounds is false")
        return self._between_rounds

    @property
    def bytes_sent(self) -> int:
        """The bytes that this rank has sent for the rule, counted as in `bench rule`."""
        return self._sent_before + int(self._session.comm.traffic.sent.bytes)

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Give `.grad` to the rule, and run it up to its next gradient or the end of its round.

        `worker.grads` needs a `closure` that computes the loss and calls `backward`. It is called
        at each point with the same random numbers. Its value at the first point is returned.

        Raises Diverged if a gradient or the model is not finite, and ConfigurationError if the rule
        fails or a rank has run out of data. The other ranks raise the same at their next exchange.
        """
        self._prepare_step(has_closure=closure is not None)
        if closure:
            self._check_rate()
        self._began_in_forward = False
        session = self._session
        loss, session.worker.reply = self._gradients(closure)
        self._warnings.before_update(self._lr)
        if session.sits_out:
            session.worker.reply = None
            session.sits_out = False
        else:
            session.proceed()

        self.steps += 1
        if self._between_rounds:
            self._steps_in_round = 0
            self._last_point = None
        else:
            self._steps_in_round += 1
            self._last_point = self._model.flattened(self._model.flat.parameters)
        self._require_finite(self._shown, "model")
        self._model.show(self._shown)
        return loss

    @contextmanager
    def mean_model(self) -> Iterator[None]:
        """Hold the mean of the workers' `state.x` and buffers in the model; collective.

        Use it to evaluate or save the model, at any step. Autograd is off inside, and training
        continues unchanged afterwards.
        """
        self._require_training("mean_model")
        self._take_writes()
        self._session.meet("mean_model()")
        self._warnings.check_frozen()

        with self._model.restoring(self._shown), torch.no_grad():
            self._model.show_mean(self._session.worker.state.x, self.steps)
            self._shows_mean = True
            unconverted = Unconverted(self._model.module)
            try:
                yield
            finally:
                if unconverted.restore():  # autograd has new nodes for the parameters
                    self._origins.moved()
                self._shows_mean = False
                self._origins.clear()  # an evaluation may take gradients of its own

    def state_dict(self) -> dict[str, Any]:
        """Return a copy of this rank's state, with its own parameters and buffers; not collective.

        Raises CheckpointError unless `between_rounds`, or if the rule keeps an unsupported object.
        """
        self._require_training("state_dict")
        if not self._between_rounds:
            raise CheckpointError(
                f"round {self.round} is under way: save when optimizer.between_rounds is true. A "
                "forward pass starts a round, unless it runs under torch.no_grad()"
            )
        self._take_writes()
        worker = self._session.worker
        if digest_of_variables(worker.rule.function) != self._initial_variables:
            warnings.warn(
                f"variables of {worker.rule.name} outside its state have changed, and are not "
                "saved: keep whatever the algorithm needs in `state`",
                stacklevel=2,
            )

        saved: dict[str, Any] = super().state_dict()
        saved["param_groups"][0]["lr"] = self._lr  # a scheduler may have left a NumPy number
        saved["rule"] = {
            "settings": self._saved_settings,
            "seed": self._seed,
            "round": self.round,
            "steps": self.steps,
            "bytes_sent": self.bytes_sent,
            "buffers": [buffer.detach().cpu().clone() for buffer in self._model.buffers()],
            "worker": save_worker(worker),
            "frozen": list(self._warnings.frozen.checksums().values()),
        }
        return saved

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Continue from what this rank saved, and write its model into the module; collective.

        Raises CheckpointError on all ranks, with nothing changed, if a state dict is from another
        rank, round, rule or model.
        """
        self._require_training("load_state_dict")
        session = self._session
        session.meet("load_state_dict()")
        worker, saved = self._loaded_worker(state_dict)

        super().load_state_dict({key: state_dict[key] for key in ("state", "param_groups")})
        session.worker.close()
        session.worker = worker
        session.rounds = saved["round"]
        session.sits_out = False
        self._seed = saved["seed"]
        _resumed_streams.add(self._seed)
        self._should_compress = False  # the saved run may have done so
        self.steps = saved["steps"]
        self._steps_in_round = 0
        self._last_point = None
        self._began_in_forward = False
        self._sent_before += saved["bytes_sent"] - self.bytes_sent

        self._origins.clear()
        self._model.show(worker.state.x)
        for buffer, values in zip(self._model.buffers(), saved["buffers"], strict=True):
            overwrite(buffer, values)
        self._warnings.after_load(saved["frozen"])

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """Raise ConfigurationError, since a rule has one vector and one step size."""
        if self.param_groups:
            self._require_training("add_param_group")
            self._refuse(
                "a rule has one parameter group: scale the parts of worker.layers(v) in it"
            )
        super().add_param_group(param_group)

    def close(self) -> None:
        """Leave the workers' mean model on all ranks; collective.

        Between rounds, that is the mean of `state.x`. Within a round, it is the mean of the weights
        at which the workers computed their last gradients. Those can be a probe, as in SAM.

        Raises ConfigurationError if a rank has run out of data early. The model holds the mean all
        the same. Later calls do nothing.
        """
        session = self._session
        if session.is_open:
            self._require_training("close")
        is_current = self._detach()
        if session.lone_error and self.workers > 1:  # at exit, this aborts the job
            raise PeerFailed(f"rank {self.rank} left training after {session.lone_error!r}")
        if not session.is_open:
            return

        if is_current:
            self._take_writes()
        session.meet("close()")
        worker = session.worker
        has_compressed = worker.log.used_default_compressor
        own = self.steps, self._steps_in_round, self._warnings.may_have_moved(), has_compressed
        steps, unfinished, moved, compressed = zip(*session.comm.allgather(own), strict=True)
        if is_current:
            reached = self._last_point if self._steps_in_round else worker.state.x
            self._model.show_mean(np.asarray(reached), self.steps)
            self._model.note_common(self._model.flat.parameters)
        self._last_point = None
        session.close()

        if len(set(steps)) > 1 and len(set(unfinished)) > 1:  # whole rounds may differ in steps
            raise ConfigurationError(
                f"rank {steps.index(min(steps))} ran out of data after {min(steps)} steps, and "
                f"another took {max(steps)}: give all ranks equally many batches. {UNEQUAL_SHARDS}"
            )
        if self._should_compress and session.rounds and not any(compressed):
            self._warnings.unused_compressor()
        self._warnings.after_close(any(moved))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is None:
            self.close()
            return
        self._detach()
        if self._session.is_open:
            with suppress(MpiddlError):  # this rank goes on with its own error
                self._session.fail(PeerFailed(f"rank {self.rank} raised {error!r}"))

    def __getstate__(self) -> NoReturn:
        raise TypeError("a RuleOptimizer cannot be pickled or copied: use state_dict()")

    @property
    def _lr(self) -> float:
        return float(self.param_groups[0]["lr"])

    @property
    def _between_rounds(self) -> bool:
        return not (self._session.worker.points or self._session.sits_out)

    @property
    def _has_only_forward_passes(self) -> bool:
        """Whether the round under way may have been started by an evaluation."""
        return self._began_in_forward and not self._origins.has_any()

    @property
    def _is_training(self) -> bool:
        return self._session.is_open and not self._shows_mean

    @property
    def _shown(self) -> Array:
        """The vector that belongs in the parameters."""
        worker = self._session.worker
        return worker.points[0] if worker.points else worker.state.x

    @property
    def _saved_settings(self) -> list[str]:
        return [f"format {FORMAT}", f"rank {self.rank} of {self.workers}", *self._settings]

    def _ensure_round(self) -> bool:
        """Start a round unless one is under way; return whether that has moved the parameters."""
        if not self._between_rounds:
            return False
        self._take_writes()
        self._warnings.require_frozen()
        self._session.start_round(self._lr)
        self._warnings.after_round_start()

        has_moved = bool(self._model.changed_layers(self._shown))
        if has_moved:
            self._require_finite(self._shown, "model")
            self._model.show(self._shown)
            self._origins.moved()
        return has_moved

    def _check_rate(self) -> None:
        if self._has_only_forward_passes and self._lr != self._session.worker.lr:
            self._warnings.started_early("it misses the new lr")

    def _take_writes(self) -> None:
        """Pass the script's changes of the parameters to `state.x`, or refuse them in a round."""
        if not self._model.has_same_parameters():
            self._refuse(
                "a parameter was frozen, unfrozen or replaced: close() the RuleOptimizer before "
                "that, and construct a new one"
            )

        layers = self._model.changed_layers(self._shown)
        if layers and not self._between_rounds:
            self._refuse(
                f"parameter {self._model.flat.layout.names[layers[0]]} was written to within a "
                "round: do that in the rule, or when optimizer.between_rounds is true"
            )
        if layers:
            state = self._session.worker.state
            state.x = self._model.with_layers(state.x, layers)

    def _prepare_step(self, has_closure: bool) -> None:
        """Make sure that the step's gradients are those for which the rule waits."""
        self._require_training("step")
        if hasattr(self, "found_inf"):
            self._refuse("a rule cannot skip steps for a GradScaler: use bfloat16 without one")
        if self._ensure_round() and not (has_closure or self._session.sits_out):
            self._refuse(WRONG_POINT)
        if len(self._session.worker.points) > 1 and not has_closure:
            self._refuse("worker.grads repeats a batch at several points: use step(closure)")

    def _gradients(self, closure: Callable[[], Any] | None) -> tuple[Any, list[Array]]:
        """Return the closure's value at the rule's first point, and the gradients at all."""
        first = self._shown
        others = self._session.worker.points[1:]
        device = self._model.flat.device
        gpus = [device] if device.type == "cuda" else []

        # The first point comes last, so that it alone advances the buffers and random numbers.
        gradients = []
        for point in others:
            assert closure is not None
            self._take_writes()
            with self._model.restoring(first), torch.random.fork_rng(gpus), torch.enable_grad():
                self._model.show(point)
                self.zero_grad()
                closure()
                gradients.append(self._flat_gradient())
                self.zero_grad()

        with torch.enable_grad():
            loss = closure() if closure else None
        self._take_writes()
        return loss, [self._flat_gradient(), *gradients]

    def _flat_gradient(self) -> Array:
        grads = [parameter.grad for parameter in self._model.flat.parameters]
        if all(grad is None for grad in grads):
            self._refuse("no parameter has a gradient: call backward() before step()")
        if self._origins.has_outdated() and not self._session.sits_out:
            self._refuse(WRONG_POINT)
        self._origins.clear()

        gradient = self._model.flattened(grads)
        self._require_finite(gradient, "gradient")
        return gradient.view(Vector)

    def _loaded_worker(self, state_dict: dict[str, Any]) -> tuple[SuspendingWorker, Any]:
        """Return a new worker and the rule's part of `state_dict`, or raise on all ranks."""
        worker = None
        fault = ""
        try:
            saved = upgrade_rule_state(state_dict["rule"])
            for theirs, ours in zip_longest(saved["settings"], self._saved_settings):
                if theirs != ours and ours not in self._idle_settings:
                    raise CheckpointError(f"it is for {theirs}, and this optimizer has {ours}")
            worker = self._new_worker(self._session.worker.state.x, seed=saved["seed"])
            load_worker(worker, saved["worker"])
            worker.log.rounds = saved["round"]
        except CheckpointError as error:
            fault = str(error)
        except Exception as error:
            fault = f"it is damaged or not from a RuleOptimizer ({error!r})"

        everyone = self._session.comm.allgather((fault, worker.log.rounds if worker else 0))
        _, first_round = everyone[0]
        for rank, (fault, number) in enumerate(everyone):
            if fault or number != first_round:
                if worker:
                    worker.close()
                cause = fault or f"it is from round {number}, and rank 0's from round {first_round}"
                raise CheckpointError(
                    f"rank {rank} cannot load its state dict: {cause}. Save one file on each rank "
                    "after the same round, and load it there with the same arguments"
                )
        assert worker
        return worker, saved

    def _detach(self) -> bool:
        """Leave the model alone; return False if it already was, or has a newer optimizer."""
        if self._hook:
            self._hook.remove()
        is_current = _optimizers.get(id(self._model.module)) is self
        if is_current:
            del _optimizers[id(self._model.module)]
        return is_current

    def _require_training(self, call: str) -> None:
        if self._shows_mean:
            raise ConfigurationError(f"call {call}() outside of `with optimizer.mean_model()`")
        if not self._session.is_open:
            raise ConfigurationError(
                f"this RuleOptimizer has closed or failed: call {call}() before close()"
            )

    @np.errstate(all="ignore")
    def _require_finite(self, v: Array, what: str) -> None:
        if not all_finite(np.asarray(v)):
            remedy = "Keep lr above 0" if self._warnings.had_zero_rate else "Lower lr"
            self._session.fail(
                Diverged(
                    f"rank {self.rank} diverged after {self.steps} steps, at lr={self._lr:g}: its "
                    f"{what} is not finite. {remedy}, or look for a division by zero in the rule"
                )
            )

    def _refuse(self, text: str) -> NoReturn:
        self._session.fail(ConfigurationError(f"on rank {self.rank}, {text}"))
