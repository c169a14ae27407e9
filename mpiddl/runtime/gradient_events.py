"""Run a problem's `gradient` for one worker, with all that `Problem.gradient` allows it.

The loop overlaps communication with a gradient that has paused. Three things could then reach into
the problem's computation, and each is prevented here:

- A layer that the problem never requests would be pushed without its pull. So it is requested on
  the problem's behalf.
- An exchange may still use the replica's g while the problem writes the next gradient, or change it
  while the problem reads it. So a user's problem gets an array of its own.
- Simulated workers share one problem, and would overwrite each other's attributes at each pause.
  So a user's problem computes its gradient without a pause, and its events are replayed.

Cost    for a user's problem, one more vector (d,) and a copy of each gradient
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from operator import itemgetter

from mpiddl.arrays import is_builtin, namespace
from mpiddl.comm.once import is_simulating
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event, Problem
from mpiddl.problems.parts import Layer
from mpiddl.problems.placement import OnDevice
from mpiddl.replica import Replica

type LayerEvent = tuple[Event, int]


class GradientEvents:
    """The gradients of `worker`. A layer of each is in `replica.g` at its GRAD_READY."""

    def __init__(self, problem: Problem, worker: int, replica: Replica) -> None:
        self.problem = problem
        self.worker = worker
        self.replica = replica
        self._unrequested: set[int] = set()  # the layers that the problem has ever left out

        has_users_code = _has_users_code(problem)
        self._replays = has_users_code and is_simulating()
        self._forward_pass: list[LayerEvent] = []  # the first events of the last gradient

        # An inner optimizer only reads g, and at once. An update that is kept stays as it is, and
        # has arrived before the next gradient begins.
        has_inner_optimizer = replica.x is not replica.synced_x
        is_kept_update = replica.keeps_update and replica.g is replica.delta
        self._out = replica.g
        if has_users_code and not (has_inner_optimizer or is_kept_update):
            self._out = namespace(replica.g).zeros_like(replica.g)

    def of_step(self, step: int) -> Iterator[LayerEvent]:
        """Return the events of the gradient of `step`, which is computed as they are consumed."""
        events = self._replayed(step) if self._replays else self._computed(step)
        return events if self._out is self.replica.g else self._copying_layers(events)

    def _computed(self, step: int) -> Iterator[LayerEvent]:
        """Load the batch now, while the last round may be in flight, and return its events."""
        batch = self.problem.batch(self.worker, step)
        return self._with_all_requests(self.problem.gradient(self.replica.x, batch, self._out))

    def _with_all_requests(self, events: Iterable[LayerEvent]) -> Iterator[LayerEvent]:
        """Yield `events`, and PARAMS_NEEDED for each layer that would be ready without one."""
        requested: set[int] = set()
        if self._unrequested:
            yield from self._known_requests(0, requested)

        for event, layer in events:
            if event is GRAD_READY and layer not in requested:
                self._unrequested.add(layer)
                yield PARAMS_NEEDED, layer
            requested.add(layer)
            yield event, layer
            if self._unrequested and event is PARAMS_NEEDED:
                yield from self._known_requests(layer + 1, requested)

    def _known_requests(self, layer: int, requested: set[int]) -> Iterator[LayerEvent]:
        """Request `layer` and the next ones, as far as the problem has left them out before."""
        while layer in self._unrequested and layer not in requested:
            requested.add(layer)
            yield PARAMS_NEEDED, layer
            layer += 1

    def _replayed(self, step: int) -> Iterator[LayerEvent]:
        """Request all layers as the last gradient did, compute this one, and yield the rest.

        The first gradient needs no requests beforehand, since no update is in flight.
        """
        is_first = not self._forward_pass
        yield from self._forward_pass

        events = list(self._computed(step))
        forward_pass = list(takewhile(lambda pair: pair[0] is PARAMS_NEEDED, events))
        yield from events if is_first else events[len(forward_pass) :]

        left_out = {(PARAMS_NEEDED, layer) for layer in self._unrequested}.difference(forward_pass)
        forward_pass += sorted(left_out, key=itemgetter(1))
        if len(set(forward_pass)) == len(self.problem.layout.names):
            self._forward_pass = forward_pass
        else:  # it finishes one layer before it requests another, which takes a real pause
            self._replays = False

    def _copying_layers(self, events: Iterable[LayerEvent]) -> Iterator[LayerEvent]:
        for event, layer in events:
            if event is GRAD_READY:
                span = self.problem.layout.span(layer)
                self.replica.g[span] = self._out[span]
            yield event, layer


def _has_users_code(problem: object) -> bool:
    """Return whether a user has written `problem`, replaced a method of it or added a layer."""
    if isinstance(problem, OnDevice):
        return _has_users_code(problem.host)
    if getattr(problem, "_counts_as_builtin", False):  # the bench's own problems
        return False
    if not is_builtin(problem):
        return True

    attributes = vars(problem)
    has_replaced_method = "gradient" in attributes or "batch" in attributes
    return has_replaced_method or _has_users_layer(attributes.values())


def _has_users_layer(values: Iterable[object]) -> bool:
    """Return whether one of `values` is a user's layer, or a layer or sequence that holds one."""
    for value in values:
        if isinstance(value, Layer):
            if not is_builtin(value) or _has_users_layer(vars(value).values()):
                return True
        elif isinstance(value, list | tuple) and _has_users_layer(value):
            return True
    return False
