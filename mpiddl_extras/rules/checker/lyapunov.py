"""The states that a run reaches, and the terms of the Lyapunov function V on them.

V is a sum of *terms*, each with a coefficient that the certificate supplies. A `Template` says what
the terms are. Its content need not be trusted: any function of the state may serve as V, and its
description of the states is checked here. b and D are defined in `facts`, and G in `forms`.
"""

from collections.abc import Sequence
from itertools import combinations_with_replacement
from typing import NamedTuple, Protocol

from mpiddl_extras.rules.checker.algorithm import Algorithm, State
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.facts import Knowledge, Point
from mpiddl_extras.rules.checker.forms import DEVIATION, QuadraticForm, VectorForm, dot


class Viewpoint(Protocol):
    """The losses as seen from a point that the workers share, where their gradients are `b`."""

    b: VectorForm
    parts: list[int]

    def point(self, y: VectorForm) -> Point:
        """Return what belongs to the point y."""


class Coordinate(NamedTuple):
    """One part of a combination of b and the state.

    In `weights`, the unknown 0 stands for b, and 1, 2, ... for the names of the template's state.
    """

    part: int
    weights: VectorForm


class Template(NamedTuple):
    """A description of the states that a run reaches, and of V.

    A state is given by its `coordinates`, and by b. In the forms of the other three fields, the
    unknown 0 stands for b, and 1, 2, ... for the coordinates.

    V has the inner products of the `vectors` and of the gradients at the `anchors`, and D there.
    `mpiddl_extras.rules.prover.template` has a worked example.
    """

    coordinates: list[Coordinate]
    state: State
    vectors: list[VectorForm]
    anchors: list[VectorForm]

    def any_state(self, known: Knowledge) -> State:
        """Return a state of which only this description is known."""
        coordinates = [known.new([coordinate.part]) for coordinate in self.coordinates]
        return self.state_at([known.b, *coordinates])

    def state_at(self, values: Sequence[VectorForm]) -> State:
        """Return the state for the `values` of b and of the coordinates."""
        return {name: substitute(form, values) for name, form in self.state.items()}

    def terms(self, algorithm: Algorithm, state: State, view: Viewpoint) -> list[QuadraticForm]:
        """Return the terms of V at a state, which must be one that the template describes.

        It is called for the first state, and for each successor of a described state. So by
        induction, the template describes all states of a run.
        """
        entries = [view.b, *(state[name] for name in self.state)]
        values = [view.b]
        for coordinate in self.coordinates:
            values.append(substitute(coordinate.weights, entries).part(coordinate.part))
        if state != self.state_at(values):
            raise RejectedError("a run leaves the states for which the certificate is made")

        anchors = [view.point(substitute(anchor, values)) for anchor in self.anchors]
        terms = [anchor.value for anchor in anchors]
        for part in view.parts:
            vectors = [substitute(vector, values) for vector in self.vectors if vector.part(part)]
            vectors += [anchor.gradient for anchor in anchors]
            for u, v in combinations_with_replacement(vectors, 2):
                product = dot(u.part(part), v.part(part))
                terms.append(product)
                if part == DEVIATION and algorithm.gaps:  # the rule d2 needs a term in 1 / G
                    terms.append(product.times_gap(-1))
        return terms


def substitute(form: VectorForm, values: Sequence[VectorForm]) -> VectorForm:
    """Return `form` with values[k] in the place of each unknown k."""
    result = VectorForm()
    for component, coefficient in form.items():
        value = values[component.number].part(component.part)
        if component.part == DEVIATION:
            value = value.times_gap(component.power)
        result += value * coefficient
    return result


def expectation(
    algorithm: Algorithm, outcomes: Sequence[Sequence[QuadraticForm]]
) -> list[QuadraticForm]:
    """Return the expectation of some forms, given their values in each branch of the coins."""
    probabilities = [branch.probability for branch in algorithm.branches]
    return [
        QuadraticForm.total(
            value * probability for value, probability in zip(values, probabilities, strict=True)
        )
        for values in zip(*outcomes, strict=True)
    ]
