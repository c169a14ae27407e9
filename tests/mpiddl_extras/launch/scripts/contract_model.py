"""What the manual promises, in one process: the weights of all workers after each action.

It is told what the script does, and shares no code with the launcher. Each rule below is a promise
of docs/pytorch.md or of a docstring that it links, in the words of a comment.
"""

from copy import deepcopy
from typing import NamedTuple

import numpy as np

LAYERS = slice(0, 30), slice(30, 70), slice(70, 80)
SIZE = LAYERS[-1].stop
RATE, MOMENTUM = 0.1, 0.5
PATH_WEIGHTS = {2: np.full((2, 2), 1 / 2), 3: np.array([[2, 1, 0], [1, 1, 1], [0, 1, 2]]) / 3}


class Rule(NamedTuple):
    """Gradients are averaged in the first `dense_steps`, and then updates in rounds of `period`."""

    dense_steps: float = 0
    period: int = 4
    architecture: str = "allreduce"
    decay: float = 0  # of the residual; 0 without compression
    outer: float | None = 1  # None if it is adaptive
    tolerance: float = 1e-9  # where gradients are averaged, for their error

    @property
    def averages_exactly(self):
        return not self.decay and self.outer == 1


def signs_of_largest(vector):
    """Keep the signs of the largest tenth of the entries, and their mean magnitude."""
    chosen = [index for index in np.argsort(-abs(vector))[: SIZE // 10] if vector[index]]
    message = np.zeros(SIZE)
    if chosen:
        message[chosen] = np.sign(vector[chosen]) * abs(vector[chosen]).mean()
    return message


class Workers:
    """One model on all workers; each array has a row for each."""

    def __init__(self, rule, weights, workers):
        self.rule = rule
        self.own = np.tile(weights, (workers, 1))
        self.start = self.own.copy()  # of the round
        self.residual = np.zeros_like(self.own)
        self.velocity = np.zeros_like(self.own)
        self.trained = np.ones(weights.size, bool)
        self.steps = 0
        self.shown = None  # the common model, while the script sees it
        self.written = np.full_like(self.own, np.nan)  # since the last step
        self.is_loaded = False  # likewise
        self.writers = np.zeros(workers, bool)  # in this round
        self.unmoved = []  # the layers that a sparse round has just left as they were
        self.late_zeros = np.zeros(self.own.shape, bool)

    @property
    def averages_gradients(self):
        return self.steps < self.rule.dense_steps

    def visible(self):
        """What the script writes is not replaced by the common model."""
        weights = self.own if self.shown is None else self.shown
        return np.where(np.isnan(self.written), weights, self.written)

    def write(self, values):
        """The script sets the entries at which `values` is not NaN, on all workers."""
        before = self.visible()
        is_unwritten = np.isnan(self.written)
        changes = ~np.isnan(values) & (before != values).any(0)
        for layer in LAYERS:
            # A worker gets its own weights back, apart from layers that the script has written.
            if self.shown is not None and changes[layer].any():
                self.written[:, layer] = before[:, layer]
            # A worker that has skipped a round's last step keeps all zeros of a masked layer.
            if changes[layer].any():
                self.written[:, layer][self.late_zeros[:, layer] & is_unwritten[:, layer]] = 0
        if changes.any():
            self.written = np.where(np.isnan(values), self.written, values)

    def load(self, weights):
        """After load_state_dict on all workers, all go on from `weights`, whoever saved them."""
        self.written[:] = weights
        self.is_loaded = True

    def take_writes(self, clamp):
        """Only what a step changes is an update. A write that changes nothing is none."""
        before = self.own
        self.shown = None
        self.own = self.visible()
        for worker, limit in clamp.items():
            self.own[worker, LAYERS[0]] = self.own[worker, LAYERS[0]].clip(-limit, limit)
        changes = self.own != before
        self.writers |= changes.any(1) | (self.is_loaded and changes.any())
        if self.rule.architecture == "allreduce":  # the round starts from the written values
            self.start = np.where(changes, self.own, self.start)
        # A write clears the residuals of its layers. Right after a sparse round it also clears the
        # layers that have not moved, unless it writes only zeros.
        is_written = changes | ~np.isnan(self.written)
        cleared = [layer for layer in LAYERS if changes.any() and is_written[:, layer].any()]
        for layer in cleared + self.unmoved * bool(self.own[changes].any()):
            self.residual[:, layer] = 0
        self.written[:] = np.nan
        self.is_loaded = False
        self.late_zeros[:] = False
        self.unmoved = []

    def step(self, targets, skipping, clamp, repair=None):
        """Step on the mean of |weights - target|^2 / 2 over `targets`, but not the `skipping`.

        In the forward pass, each worker in `clamp` limits its first layer. Where gradients are
        averaged, the script may `repair` the mean.
        """
        self.take_writes(clamp)
        gradient = self.own - targets.mean(0)
        if self.averages_gradients:  # as in DDP: one gradient, and all skip together
            if skipping:
                return
            gradient = repair(gradient.mean(0)) if repair else gradient.mean(0)
        moves = np.outer([worker not in skipping for worker in range(len(self.own))], self.trained)
        self.velocity = np.where(moves, MOMENTUM * self.velocity + gradient, self.velocity)
        self.own -= RATE * self.velocity * moves
        if self.averages_gradients:
            self.start = self.own.copy()
        elif (self.steps + 1) % self.rule.period == 0:  # a skipped step counts toward the round
            for worker in skipping:
                self.late_zeros[worker] = self.own[worker] == 0
            self.exchange()
        self.steps += 1

    def average_exactly(self, layer):
        self.start[:, layer] = self.own[:, layer] = self.own[:, layer].mean(0)

    def exchange(self):
        rule = self.rule
        workers = len(self.own)
        # A layer that the workers wrote differently is averaged exactly. A server restarts from the
        # exact mean if all have written or loaded; otherwise a write is sent with the update.
        for layer in LAYERS:
            is_unequal = rule.architecture == "allreduce" and np.ptp(self.start[:, layer], 0).any()
            if is_unequal or (rule.architecture == "ps" and self.writers.all()):
                self.average_exactly(layer)
        self.writers[:] = False
        messages = self.start - self.own
        if rule.decay:
            for layer in LAYERS:  # one that no worker has changed stays
                self.residual[:, layer] *= rule.decay * messages[:, layer].any()
            self.residual += messages
            messages = np.array([signs_of_largest(row) for row in self.residual])
            self.residual -= messages
        mean = messages.mean(0)
        self.unmoved = [layer for layer in LAYERS if not mean[layer].any()]
        outer = rule.outer
        if outer is None:
            outer = np.sqrt(min(workers, (messages**2).sum(1).mean() / (mean @ mean or 1)))
        if rule.architecture == "gossip":
            self.own = PATH_WEIGHTS[workers] @ self.own
        else:
            self.own = self.start - outer * mean
        self.start = self.own.copy()

    def show(self):
        """Let the script see the model that closing would give."""
        self.late_zeros[:] = False
        closed = deepcopy(self)
        if self.steps % self.rule.period and not self.averages_gradients:
            closed.exchange()
        if self.rule.architecture == "gossip":
            closed.own[:] = closed.own.mean(0)
        self.shown = closed.own
