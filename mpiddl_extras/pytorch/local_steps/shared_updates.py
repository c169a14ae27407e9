"""Find an optimizer that shares its work among the workers, by the outcome of a step.

Such an optimizer expects averaged gradients. Given local ones, each weight learns from the one
worker that computes its update. Whichever collective carries that update, the workers then change
the weight alike although their gradients differ. A shared norm or flag does not have this effect.

Signs can agree by chance, as in Lion or the first step of Adam. So a few equal entries count only
if the optimizer has communicated as many, and they are much of the model or differ in magnitude.

A worker only samples its steps. Its collectives may have been another thread's, as in `async_save`,
so the samples are compared at the next round, and only if all workers turn out to have some.
"""

from collections import defaultdict
from functools import partial
from typing import NamedTuple

import torch
from torch import Tensor
from torch.optim import Optimizer

from mpiddl.comm.engine import Task
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.runtime.coordinator import CHECK, Coordinator
from mpiddl_extras.pytorch.local_steps.weight_copies import CHECKED_STEPS
from mpiddl_extras.pytorch.local_steps.writes import Writes
from mpiddl_extras.pytorch.ownership import parameter_ids
from mpiddl_extras.pytorch.state import broadcast_dict

SAMPLE_SIZE = 64  # entries of a layer; so many equal updates are no coincidence
ROUNDING = 4  # units in the last place by which equal updates of different weights may differ
SIGN_SPREAD = 2  # the ratio of magnitudes that weight decay may give to an update of signs
MIN_UPDATE = 32  # such units; smaller updates cannot be compared


class Sample(NamedTuple):
    """Some entries of one layer around a step, in its dtype; the layer has `size` in all."""

    size: int
    before: Tensor
    after: Tensor
    gradient: Tensor | None

    @classmethod
    def of(cls, parameter: Tensor, before: Tensor) -> Sample:
        """Return the sample of `parameter`, which has stepped from the weights `before`."""
        size = parameter.numel()
        indices = torch.linspace(0, size - 1, min(size, SAMPLE_SIZE), dtype=torch.float64).long()

        def pick(tensor: Tensor) -> Tensor:
            return (
                tensor.detach()
                .to_dense()
                .take(indices.to(tensor.device))
                .to("cpu", parameter.dtype)
            )

        gradient = None if parameter.grad is None else pick(parameter.grad)
        return cls(size, pick(before), pick(parameter), gradient)

    @property
    def update(self) -> Tensor:
        """What the step added."""
        return self.after.double() - self.before.double()

    def moved_like(self, other: Sample) -> bool:
        """Return whether both have the same new weights, or the same update."""
        if torch.equal(self.after, other.after):
            return True
        weights = torch.stack([self.before, self.after, other.before, other.after])
        unit = torch.finfo(weights.dtype).eps * weights.double().abs().amax(0)
        is_close = (self.update - other.update).abs() <= ROUNDING * unit
        return bool(is_close.all() and (self.update.abs() > MIN_UPDATE * unit).any())


class SharedUpdates:
    """Follows the `layers` that two workers have changed alike in all steps so far."""

    def __init__(self, layout: Layout) -> None:
        self.layers = set(range(len(layout.names)))
        self.size = layout.size  # their entries, at the start
        self.steps = 0

    def are_found(self, first: dict[int, Sample], second: dict[int, Sample], traffic: int) -> bool:
        """Return whether a step that communicated `traffic` entries shows shared updates."""
        self.steps += 1
        self.layers = {layer for layer in self.layers if first[layer].moved_like(second[layer])}

        shared = 0.0  # entries
        opposed = 0  # sampled entries whose gradients have opposite signs
        has_magnitudes = False
        for layer in self.layers:
            own = first[layer]
            other = second[layer]
            is_telling = own.update != 0
            if own.gradient is not None and other.gradient is not None:
                is_telling &= own.gradient != other.gradient
                opposed += int((is_telling & (own.gradient.sign() != other.gradient.sign())).sum())

            if is_telling.any():
                shared += own.size * int(is_telling.sum()) / is_telling.numel()
                smallest, largest = own.update[is_telling].abs().aminmax()
                has_magnitudes |= bool(largest > SIGN_SPREAD * smallest)

        if shared > traffic:  # as for the factors of a matrix
            return opposed >= SAMPLE_SIZE // 4
        is_no_coincidence = has_magnitudes or shared >= min(SAMPLE_SIZE, self.size / 4)
        return is_no_coincidence and (opposed > 0 or self.steps > 1)


class StepKind(NamedTuple):
    """Steps of one kind are followed together. With other calls, a step may do something else."""

    optimizer: str
    layers: frozenset[int]
    calls: int


class UpdateCheck:
    """Looks for shared updates in the steps that `writes` records."""

    def __init__(self, writes: Writes, coordinator: Coordinator, refuses: bool) -> None:
        self.writes = writes
        self.coordinator = coordinator
        self.refuses = refuses  # otherwise its owner must act on the finding
        self.finding = ""  # the same on all ranks
        self.shared_layers: set[int] = set()
        self._updates: dict[StepKind, SharedUpdates]
        self._updates = defaultdict(partial(SharedUpdates, writes.flat.layout))
        # by step and kind: the entries that were communicated, and the samples by layer
        self._samples: dict[tuple[int, StepKind], tuple[int, dict[int, Sample]]] = {}
        coordinator.tasks_by_action[CHECK] = self._compare

    def sample(self, optimizer: Optimizer, calls: int, entries: int = SAMPLE_SIZE) -> None:
        """Sample a step that has yet to be recorded, and made `calls` with so many `entries`."""
        core = self.coordinator.core
        if not calls or core.workers == 1 or len(self._samples) == CHECKED_STEPS:
            return
        flat = self.writes.flat
        ids = parameter_ids(optimizer)
        layers = frozenset(layer for key, layer in flat.layer_by_id.items() if key in ids)
        kind = StepKind(type(optimizer).__name__, layers, calls)
        updates = self._updates[kind]
        if updates.layers and updates.steps < CHECKED_STEPS:
            before = self.writes.stepped
            samples = {own: Sample.of(flat.parameters[own], before[own]) for own in updates.layers}
            self._samples[core.step, kind] = entries, samples

    def before_round(self) -> Task[None]:
        """Compare the samples of this round, if all workers have some."""
        if self._samples:
            yield from self.coordinator.run_if_all_request(CHECK)
            self._samples = {}

    def _compare(self) -> Task[None]:
        comm = self.coordinator.comm
        of_worker_0 = yield from broadcast_dict(self._samples, comm, root=0)
        of_worker_1 = yield from broadcast_dict(self._samples, comm, root=1)
        for (step, kind), (entries, first) in of_worker_0.items():
            other_entries, second = of_worker_1.get((step, kind), (0, None))
            updates = self._updates[kind]
            if second and updates.are_found(first, second, max(entries, other_entries)):
                self.shared_layers |= {own for own in updates.layers if first[own].update.any()}
                self.finding = f"{kind.optimizer}, which communicates weights in step(),"
        if self.finding and self.refuses:
            raise needs_averaged_gradients(self.finding)


def needs_averaged_gradients(subject: str) -> ConfigurationError:
    """Return the error for an optimizer that would defeat the exchange of updates."""
    return ConfigurationError(
        f"a variant that sends updates does not support {subject} since gradients stay local: use "
        'one that averages them, such as "bsp / allreduce:auto" or int8, without an outer optimizer'
    )
