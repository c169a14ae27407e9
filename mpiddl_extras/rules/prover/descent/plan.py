"""Propose the virtual iterate z, the template as seen from it, and the order of the floor in lr.

The virtual iterate is the mean model, plus what the state has yet to add to it. Momentum has

    m' = beta m + g,    x' = x - lr m',    z = x - lr beta / (1 - beta) m,

so z' = z - lr / (1 - beta) g: it moves by plain gradient steps, whatever m is. The coordinates of
a state are then z and m. In error feedback, z is the model less the mean residual.

The *floor* is the part of a bound that does not fall with the rounds. `prover.template` defines
names, coordinates and anchors, and how the unknowns are numbered.
"""

from fractions import Fraction
from typing import NamedTuple

from sympy import Matrix

from mpiddl_extras.rules.checker.algorithm import Algorithm, State
from mpiddl_extras.rules.checker.facts import Assumptions
from mpiddl_extras.rules.checker.forms import DEVIATION, MEAN, Component, VectorForm, unknown
from mpiddl_extras.rules.checker.lyapunov import Coordinate, Template, substitute
from mpiddl_extras.rules.checker.reading import Instruction
from mpiddl_extras.rules.checker.smooth import AroundCentre
from mpiddl_extras.rules.prover.template import make_template

B = unknown(0, [MEAN, DEVIATION])  # the workers' gradients at z
FIRST = unknown(1, [MEAN])  # the mean of the first name, x; or the first coordinate


class VirtualIterate(NamedTuple):
    """z has the `weights` of a coordinate. A round moves it by about -`speed` times the gradient.

    `order` is the power of lr that the floor should have, apart from the noise of the mean: 2 if
    only gradients move z, 1 if errors with mean zero do too, and otherwise 0.
    """

    weights: VectorForm
    speed: Fraction
    order: int


class Plan(NamedTuple):
    """What a proof tries. A rule `is_biased` if it does not rest at an optimum of unequal data."""

    template: Template
    z: VirtualIterate
    is_biased: bool


def make_plan(algorithm: Algorithm, assumptions: Assumptions) -> Plan:
    """Return a template whose first coordinate is z. The others do not depend on the origin."""
    from_optimum = make_template(algorithm, assumptions)
    from_mean = _from_mean_model(algorithm, assumptions, from_optimum)
    z = _virtual_iterate(algorithm, assumptions, from_mean)

    # z is the mean model plus `ahead`, so the mean model is the new first coordinate less that.
    ahead = substitute(z.weights, _entries(from_mean.state)) - FIRST
    values = [B, FIRST - ahead, *from_mean.vectors]
    anchors = [substitute(anchor, values) for anchor in from_mean.anchors]
    template = Template(
        coordinates=[Coordinate(MEAN, z.weights), *from_mean.coordinates[1:]],
        state=from_mean.state_at(values),
        vectors=[*from_mean.vectors, B.part(MEAN) * (1 / assumptions.L)],
        anchors=[anchor for anchor in anchors if anchor != FIRST and not _reads_b(anchor)],
    )
    return Plan(template, z, is_biased=any(map(_reads_b, from_optimum.vectors)))


def _reads_b(form: VectorForm) -> bool:
    return any(component.number == 0 for component in form)


def _entries(state: State) -> list[VectorForm]:
    """Return what to substitute in a coordinate's weights: 0 for b, and then each name's value."""
    return [VectorForm(), *state.values()]


def _from_mean_model(
    algorithm: Algorithm, assumptions: Assumptions, template: Template
) -> Template:
    """Return the template with the mean model as its first coordinate, and offsets from it.

    Its vectors are these offsets. That of a copy of the model is measured in lengths of a step.
    """
    names = list(template.state)
    at_rest = _entries(algorithm.start(unknown(0, [MEAN])))
    step = min(algorithm.lr * assumptions.L, Fraction(1))

    first, *others = template.coordinates
    coordinates = [Coordinate(MEAN, FIRST)]
    offsets = []
    values = [B, FIRST * first.weights[Component(MEAN, 1)]]  # of the former coordinates
    for number, (part, weights) in enumerate(others, 2):
        share_of_model = substitute(weights, at_rest).get(Component(MEAN, 0), Fraction(0))
        name = names[max(component.number for component in weights) - 1]
        size = step if algorithm.resting[name] else Fraction(1)

        # offset = (former - share_of_model * mean x) / size, which is 0 at rest.
        coordinates.append(Coordinate(part, (weights - FIRST * share_of_model) * (1 / size)))
        offsets.append(unknown(number, [part]))
        values.append(offsets[-1] * size + FIRST * share_of_model)

    anchors = [substitute(anchor, values) for anchor in template.anchors]
    return Template(coordinates, template.state_at(values), offsets, anchors)


class _Round:
    """One round from any state of a template. It sorts the unknowns by where they come from."""

    def __init__(self, algorithm: Algorithm, assumptions: Assumptions, template: Template) -> None:
        self._branches = algorithm.branches
        self._known = AroundCentre(assumptions, algorithm.n, algorithm.lr)
        coordinates = [self._known.new([part]) for part, _ in template.coordinates]
        self._state = template.state_at([self._known.b, *coordinates])
        self._known.centre_at(self._state["x"].part(MEAN))
        (self.gradient,) = self._known.b.part(MEAN)
        self.of_state = {component for form in coordinates for component in form}
        self.biased_errors: set[Component] = set()
        self.unbiased_errors: set[Component] = set()
        self._successors = [
            algorithm.run(branch, self._state, self._answer) for branch in algorithm.branches
        ]

    def _answer(self, call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        results = self._known.answer(call, inputs)
        errors = {key for v in results for key in v} - {key for v in inputs for key in v}
        if call.kind == "missed" or call.compressor and not call.compressor.is_unbiased:
            self.biased_errors |= errors
        elif call.kind != "grad":
            self.unbiased_errors |= errors
        return results

    def changes(self, weights: VectorForm) -> list[VectorForm]:
        """Return how a combination of the names changes, in each branch of the coins."""
        now = substitute(weights, _entries(self._state))
        return [substitute(weights, _entries(state)) - now for state in self._successors]

    def drift(self, weights: VectorForm) -> VectorForm:
        """Return the mean of these changes."""
        pairs = zip(self.changes(weights), self._branches, strict=True)
        return VectorForm.total(change * branch.probability for change, branch in pairs)


def _virtual_iterate(
    algorithm: Algorithm, assumptions: Assumptions, template: Template
) -> VirtualIterate:
    """Return the mean model plus other means, such that the state does not affect its drift.

    That is a left eigenvector of the eigenvalue 1. If possible, biased errors cancel too.
    """
    one_round = _Round(algorithm, assumptions, template)
    z, *others = [weights for part, weights in template.coordinates if part == MEAN]
    drifts = [one_round.drift(weights) for weights in (*others, z)]

    # Solve for the multiples of the other means that cancel the unwanted part of z's drift.
    systematic = one_round.of_state | one_round.biased_errors
    for unwanted in systematic, one_round.of_state:
        rows = [[drift.get(component, 0) for drift in drifts] for component in sorted(unwanted)]
        solution, pivots = Matrix(rows).rref()
        if len(others) not in pivots:  # else an equation reads 0 = 1
            for row, pivot in enumerate(pivots):
                z -= others[pivot] * Fraction(str(solution[row, -1]))
            break

    drift = one_round.drift(z)
    moved_by = {component for change in one_round.changes(z) for component in change}
    if systematic & drift.keys():
        order = 0
    elif (systematic | one_round.unbiased_errors) & moved_by:
        order = 1
    else:
        order = 2
    speed = -drift.get(one_round.gradient, Fraction(0)) / assumptions.L
    return VirtualIterate(z, speed, order)
