"""Find the steps that a script skips, by the gradients that it discards.

Under DDP all ranks see one gradient, and skip a bad one together. Where updates are sent, one
worker may skip alone, so a skipped step must count toward the round like any other.

Not every discarded gradient is a skipped step: a GAN always discards the discriminator's gradient
of the generator's loss. So gradients are told apart by their *site*, the place in the script that
ran the forward pass. A discard is a skipped step in two cases:

- The script steps on other gradients from that site, before or afterwards.
- There is a single model, and it is the first discard from that site, after the first steps.
"""

from collections import Counter
from typing import NamedTuple
from weakref import ref

from torch import Tensor

from mpiddl_extras.pytorch import internals

FIRST_STEPS = 2  # after so many, a site whose gradient is discarded in every step has been seen


class _WatchedGradient(NamedTuple):
    """One parameter's gradient as the backward pass left it."""

    parameter: Tensor
    gradient: ref[Tensor]
    version: int


class SkippedSteps:
    """The skipped steps of a model with these trained `parameters`."""

    def __init__(self, parameters: list[Tensor]) -> None:
        self.parameters = parameters
        self.uncounted = 0  # skipped steps that have yet to count toward the round
        self.is_only_model = True

        # The gradient that awaits a step.
        self._site: int | None = None
        self._watched: _WatchedGradient | None = None

        # What the script has done with earlier gradients.
        self._steps = 0
        self._stepping_sites: set[int] = set()
        self._discarding_sites: set[int] = set()
        self._undecided_discards: Counter[int] = Counter()  # by site, until it has a step

    @property
    def awaits_step(self) -> bool:
        """Whether the other workers may have taken a step that this one has not counted."""
        return self._site is not None or self.uncounted > 0

    def await_step(self, site: int, layer: int) -> None:
        """Note a new gradient from `site`, and watch its `layer`."""
        self._site = site
        parameter = self.parameters[layer]
        if (gradient := parameter.grad) is not None:
            version = internals.tensor_version(gradient)
            self._watched = _WatchedGradient(parameter, ref(gradient), version)

    def note_discard(self) -> None:
        """Note if the script has discarded the gradient that awaited a step."""
        if self._site is None or self._watched is None or not self._is_discarded(self._watched):
            return

        is_new = self._site not in self._discarding_sites and self._steps >= FIRST_STEPS
        if self._site in self._stepping_sites or (is_new and self.is_only_model):
            self.uncounted += 1
        else:
            self._undecided_discards[self._site] += 1

        self._discarding_sites.add(self._site)
        self._site = None

    def _is_discarded(self, watched: _WatchedGradient) -> bool:
        """Return whether the script has set the gradient to None, or all of it to zero."""
        current = watched.parameter.grad
        if current is None:
            return True
        if current is watched.gradient() and internals.tensor_version(current) == watched.version:
            return False  # it is untouched, so the script accumulates

        gradients = (parameter.grad for parameter in self.parameters)
        return not any(other is not None and other.to_dense().any() for other in gradients)

    def on_step(self) -> None:
        """Note that an optimizer takes the gradient, so earlier discards of its site were skips."""
        if self._site is not None:
            self._steps += 1
            self._stepping_sites.add(self._site)
            self.uncounted += self._undecided_discards.pop(self._site, 0)
        self._site = None

    def note_all_counted(self) -> None:
        """Note that all steps so far are counted."""
        self.uncounted = 0
        self._site = None
        self._undecided_discards.clear()

    def note_counted(self) -> None:
        """Note that the earliest skipped step has been counted, as another worker reports."""
        if self.uncounted:
            self.uncounted -= 1
        elif self._undecided_discards:
            self._undecided_discards -= Counter(self._undecided_discards.keys())  # one of each site
        else:
            self._site = None
