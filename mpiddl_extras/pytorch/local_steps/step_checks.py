"""What `DistributedOptimizer` checks around a local step; see also launch/optimizers.py.

Local steps assume that each worker steps on its own, equally often, and goes on from the weights
that an exchange leaves in the model. A script can break that without an error, in three ways:

- It drops a gradient without a step, so the workers' counts of steps may differ. This shows when a
  layer gets a new gradient tensor before the optimizer has used the last one (`on_gradient`).
- Its optimizer communicates within `step()`, so the updates may no longer be local. Collectives are
  counted during the step, leaving out those of the script's closure (`sample_update`).
- Its optimizer keeps weights in its state, and would restore them after an exchange. A copy that
  equals the weights is updated with them (`after_round`). One that runs ahead of them is
  refused (`after_step`).
"""

from collections.abc import Callable
from typing import Any
from weakref import ref

from torch import Tensor
from torch.optim import Optimizer

from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch.internals import collective_calls
from mpiddl_extras.pytorch.local_steps.rounds import Rounds
from mpiddl_extras.pytorch.local_steps.weight_copies import update_copies, watch_copies


class StepChecks:
    """Finds what would defeat the exchange of the updates of `optimizer` in `rounds`."""

    def __init__(self, optimizer: Optimizer, rounds: Rounds) -> None:
        self.optimizer = optimizer
        self.rounds = rounds
        self.workers = rounds.core.workers
        self._copies = watch_copies(optimizer, set(rounds.flat.layer_by_id))
        self._other_calls = 0  # of collectives, before the current step or in its closure
        self._gradients: dict[int, ref[Tensor]] = {}  # the first since the last step, by its layer

    def on_gradient(self, layer: int) -> None:
        """Tell the rounds if the script has dropped the previous gradient without a step."""
        gradient = self.rounds.flat.parameters[layer].grad
        if gradient is None or gradient.is_sparse:  # a sparse one is replaced when it accumulates
            return
        if layer in self._gradients and self._gradients[layer]() is not gradient:
            self.rounds.dropped_gradients += 1
            self._gradients.clear()
        if not self._gradients:
            self._gradients[layer] = ref(gradient)

    def before_step(self) -> None:
        """Sample the optimizer's state."""
        self._other_calls = collective_calls(self.workers)
        for watcher in self._copies:
            watcher.before_step(self.optimizer)

    def run_closure(self, closure: Callable[[], Any]) -> Any:
        """Call the `closure` of a step, whose writes and collectives are not the optimizer's."""
        self._gradients.clear()  # a line search drops gradients within its step
        before = collective_calls(self.workers)
        result = self.rounds.writes.run_closure(closure)
        self._other_calls += collective_calls(self.workers) - before
        return result

    def sample_update(self) -> None:
        """Sample the optimizer's update if the default group has been used during its step."""
        calls = collective_calls(self.workers) - self._other_calls
        self.rounds.update_check.sample(self.optimizer, calls)

    def after_step(self) -> None:
        """Refuse an optimizer whose own copy of the weights would undo each exchange."""
        self._gradients.clear()
        for watcher in self._copies:
            watcher.after_step(self.optimizer)
            if watcher.leading_keys and self.workers > 1:
                raise ConfigurationError(
                    f"{type(self.optimizer).__name__} keeps its own weights in state"
                    f"[{min(watcher.leading_keys)!r}], which undoes each exchange of "
                    f'{self.rounds.algorithm.text}: use "bsp / allreduce:auto" without `outer`, or '
                    "python -m mpiddl launch, which averages them under plain local steps"
                )

    def after_round(self) -> None:
        """Make the optimizer's copies of the weights follow an exchange."""
        for watcher in self._copies:
            update_copies(self.optimizer, watcher.equal_keys)
