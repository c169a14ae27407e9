"""Propose the states that a run reaches, and the vectors of the Lyapunov function.

A proof for *all* states would fail for most corrected methods. Take D², whose state is the model x
and a correction c. With G = I - W, one round is

    y = x - lr grad(x),    x' = (1 - G) (y + c),    c' = x' - y.

1. Which states does a run reach? The first has x = x0 and c = 0. Its successors add deviations to x
   and to c, but the mean of c stays 0, and D² converges only because it does. So a state has three
   *coordinates*: the mean of x, the deviation of x, and the deviation of c.
2. Does the rule rest at x* if the workers' gradients b there differ? Yes, with c = lr b. So the
   third coordinate is measured from there, as c - lr b, and V does not need b. D-PSGD has no such
   fixed point; its V also reads b, and its bound has a bias.
3. Where does V read the loss? At the *anchors*: the mean model, and the workers' own models, at
   which the next gradient is taken.

The Lyapunov function V is then any combination of the loss at the two anchors (D in
`checker.facts`), and of the inner products of the three coordinates and the two gradients there.

The first two questions are linear algebra. In it the matrix G is replaced by a symbol g for its
eigenvalue, the *gap*, so the entries are rational functions of g.

name     a vector that the rule keeps, such as x or c; a state has a `VectorForm` for each name
part     the MEAN of a vector over the workers, or its DEVIATION from that mean
branch   one outcome of the rule's coin flips in a round
unknown  a numbered placeholder for a vector; in a template, number 0 is b
"""

from collections.abc import Sequence
from fractions import Fraction
from functools import lru_cache
from math import prod
from typing import NamedTuple

from sympy import QQ, Symbol
from sympy.polys.fields import FracElement
from sympy.polys.matrices import DomainMatrix

from mpiddl_extras.rules.checker.algorithm import Algorithm, State
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import AroundOptimum, Assumptions
from mpiddl_extras.rules.checker.forms import DEVIATION, MEAN, Unknown, VectorForm, unknown
from mpiddl_extras.rules.checker.lyapunov import Coordinate, Template, substitute
from mpiddl_extras.rules.checker.reading import Instruction
from mpiddl_extras.rules.runtime.program import Key

FIELD = QQ.frac_field(Symbol("g"))
B = unknown(0, [DEVIATION])  # the workers' gradients at the optimum


class Direction(NamedTuple):
    """A basis vector of the reachable states, with one entry for each name.

    Its entry at `pivot` is 1, and that of the other directions of this `part` is 0. So a state's
    coordinate along this direction is simply its value at `pivot`.
    """

    part: int
    pivot: Key
    entries: dict[Key, FracElement]


def make_template(algorithm: Algorithm, assumptions: Assumptions) -> Template:
    """Return a template whose coordinates are offsets from the fixed point, if there is one."""
    basis = _reachable(algorithm, assumptions)
    sizes = _sizes(algorithm, assumptions)

    # Any reachable state is sum_k size_k offset_k direction_k, where offset_k is the unknown k.
    offsets = []
    scaled_offsets = []
    for number, direction in enumerate(basis, 1):
        offsets.append(unknown(number, [direction.part]))
        scaled_offsets.append(offsets[-1] * sizes[direction.pivot])
    state = _combination(algorithm, basis, scaled_offsets)

    # Measure from the fixed point: offset_k = (state[pivot_k] - shift[pivot_k]) / size_k.
    # In a `Coordinate`, the unknowns 1, 2, ... stand for the names.
    fixed_point = _fixed_point(algorithm, state, len(basis))
    shift = fixed_point or {name: VectorForm() for name in state}
    numbers = {name: number for number, name in enumerate(state, 1)}
    coordinates = []
    for part, pivot, _ in basis:
        offset = unknown(numbers[pivot], [part]) - shift[pivot]
        coordinates.append(Coordinate(part, offset * (1 / sizes[pivot])))
    state = {name: state[name] + shift[name] for name in state}

    # Without a fixed point, the error that remains depends on b, so V needs b too.
    vectors = list(offsets)
    if fixed_point is None:
        vectors.append(B * (1 / assumptions.L))
    return Template(coordinates, state, vectors, _anchors(algorithm, state))


# 1. The states that a run reaches


def _reachable(algorithm: Algorithm, assumptions: Assumptions) -> list[Direction]:
    """Return a basis of the smallest space that holds the first state, and its own successors."""
    basis = _span([algorithm.start(unknown(0, [MEAN]))])
    while True:
        # Run one round from any state of the span. Stop when that adds no direction.
        known = AroundOptimum(assumptions, algorithm.n)
        polynomial = [_without_denominators(direction) for direction in basis]
        vectors = [known.new([direction.part]) for direction in basis]
        state = _combination(algorithm, polynomial, vectors)
        successors = [algorithm.run(branch, state, known.answer) for branch in algorithm.branches]
        larger = _span([state, *successors])
        if len(larger) == len(basis):
            return larger
        basis = larger


def _without_denominators(direction: Direction) -> Direction:
    """Return a multiple of `direction` whose entries are polynomials in g."""
    denominator = prod({entry.denom for entry in direction.entries.values()})
    entries = {name: entry * denominator for name, entry in direction.entries.items()}
    return direction._replace(entries=entries)


def _span(states: list[State]) -> list[Direction]:
    """Return a basis of the states' span; if possible, one without negative powers of g."""
    basis = []
    for part in MEAN, DEVIATION:
        names = list(states[0])
        for _ in states[0]:  # each order of the names gives other pivots
            directions = _directions(states, part, names)
            entries = [entry for direction in directions for entry in direction.entries.values()]
            if all(entry.denom.is_ground for entry in entries):  # no denominator has g
                break
            names = [*names[1:], names[0]]
        basis += directions
    return basis


def _directions(states: list[State], part: int, names: list[Key]) -> list[Direction]:
    """Return a basis of one part. Each unknown in a state contributes one vector to the span."""
    rows = []
    for state in states:
        numbers = {component.number for value in state.values() for component in value.part(part)}
        for number in sorted(numbers):
            rows.append([_coefficient(state[name], Unknown(part, number)) for name in names])
    return [
        Direction(part, names[pivot], dict(zip(names, row, strict=True)))
        for pivot, row in _echelon(rows).items()
    ]


def _combination(
    algorithm: Algorithm, basis: Sequence[Direction], vectors: Sequence[VectorForm]
) -> State:
    """Return the sum of each direction times its vector."""
    state = {name: VectorForm() for name in algorithm.resting}
    for direction, vector in zip(basis, vectors, strict=True):
        for name in state:
            state[name] += _times(direction.entries[name], vector)
    return state


def _sizes(algorithm: Algorithm, assumptions: Assumptions) -> dict[Key, Fraction]:
    """Return about how large each name is beside the model: a gradient is L times as large."""
    known = AroundOptimum(assumptions, algorithm.n)
    state = algorithm.start(known.new([MEAN]))
    sizes: dict[Key, Fraction] = {}

    def fresh_answers(call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        return [known.new(known.parts) * assumptions.L] if call.kind == "grad" else inputs

    # A name's size is its largest coefficient when it first becomes nonzero. Each round can carry
    # a value to one more name.
    for _ in range(len(state) + 1):
        for name, value in state.items():
            if value:
                sizes.setdefault(name, max(map(abs, value.values())))
        for branch in algorithm.branches:
            state = algorithm.run(branch, state, fresh_answers)

    # A name that stayed 0, such as the residual of a compressor, gets the size of an update.
    step = algorithm.lr * assumptions.L
    return {name: _nearby_power_of_two(sizes.get(name, step)) for name in state}


def _nearby_power_of_two(value: Fraction) -> Fraction:
    return Fraction(2) ** (value.numerator.bit_length() - value.denominator.bit_length())


# 2. The fixed point


def _fixed_point(algorithm: Algorithm, state: State, num_coordinates: int) -> State | None:
    """Return the state, in multiples of b, that rests at x* on unequal data; None if none does.

    There the model, the input of every call, and the change of every name are zero.
    """
    zeros = [state["x"]]  # the forms that must be 0; x* is the origin

    def at_optimum(call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        zeros.extend(inputs)
        return [B] if call.kind == "grad" else inputs

    for branch in algorithm.branches:
        after = algorithm.run(branch, state, at_optimum)
        zeros += [after[name] - state[name] for name in state]

    # Solve these linear equations for the coordinates. The last column is that of b.
    columns = [Unknown(DEVIATION, number) for number in (*range(1, num_coordinates + 1), 0)]
    solution = _echelon([[_coefficient(form, column) for column in columns] for form in zeros])
    if num_coordinates in solution:  # a pivot in the last column is the equation b = 0
        return None

    # With the free coordinates at 0, each row says: coordinate + row[-1] b = 0.
    values = [B, *(VectorForm() for _ in range(num_coordinates))]
    for pivot, row in solution.items():
        values[columns[pivot].number] = _times(-row[-1], B)
    return {name: substitute(value, values) for name, value in state.items()}


# 3. The anchors


def _anchors(algorithm: Algorithm, state: State) -> list[VectorForm]:
    """Return the mean model, and the point of a round's first call if that is a gradient."""
    calls: list[tuple[str, VectorForm]] = []

    def record(call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        calls.append((call.kind, inputs[0]))
        return inputs

    algorithm.run(algorithm.branches[0], state, record)
    anchors = [state["x"].part(MEAN)]
    for kind, point in calls[:1]:
        if kind == "grad" and point and point not in anchors:
            anchors.append(point)
    return anchors


# Rational functions of the gap


def _coefficient(form: VectorForm, of: Unknown) -> FracElement:
    """Return the factor of an unknown in a form."""
    factor = FIELD.zero
    for component, value in form.items():
        if Unknown(component.part, component.number) == of:
            factor += _monomial(value, component.power)
    return factor


@lru_cache(maxsize=4096)  # the same few recur, and a product in FIELD costs a polynomial gcd
def _monomial(coefficient: Fraction, power: int) -> FracElement:
    """Return the coefficient times a power of the gap."""
    (g,) = FIELD.gens
    return FIELD(QQ(coefficient.numerator, coefficient.denominator)) * g**power


def _times(factor: FracElement, form: VectorForm) -> VectorForm:
    """Return the product with a factor, whose denominator must be a power of g."""
    if len(factor.denom.terms()) > 1:
        raise NoProofError("an invariant of the state is not a polynomial in the graph's matrix")

    # factor = (sum of coefficient g^power) / (scale g^lowest)
    ((lowest,), scale) = factor.denom.terms()[0]
    product = VectorForm()
    for (power,), coefficient in factor.numer.terms():
        ratio = coefficient / scale
        fraction = Fraction(int(ratio.numerator), int(ratio.denominator))
        product += form.times_gap(power - lowest) * fraction
    return product


def _echelon(rows: list[list[FracElement]]) -> dict[int, list[FracElement]]:
    """Return the rows of the reduced row echelon form, by the column of their pivot."""
    if not rows:
        return {}
    reduced, pivots = DomainMatrix(rows, (len(rows), len(rows[0])), FIELD).rref()
    return dict(zip(pivots, reduced.to_list(), strict=False))
