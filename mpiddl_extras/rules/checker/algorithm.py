"""The one round that a rule repeats, and the state from which it starts.

A proof measures all vectors from the optimum x*, and it has one inequality for all rounds. This
module checks that both are allowed:

1. There is a *resting state*, made of multiples of one vector x0. If all gradients vanish at x0, a
   round leaves it as it is. Since the rule is linear, moving the losses and the model by x0 then
   only adds this state to every run. So x* = 0 may be assumed.
2. The rule's first rounds, in which its state is still incomplete, do the same as the repeated
   round does from the resting state.

Momentum rests at x = x0 and m = 0. Written with the previous model in place of m, it rests at
x = previous = x0; so its first round must set `previous` to the model, and not leave it at zero.

For most rules, the step size s lr on f gives the same models as the step size lr on s f. This is
tested by giving each value of the rule a unit, and such a rule is *scalable*. For 0 < s <= 1 and
strongly convex losses, s f is L-smooth and (s mu)-strongly convex. So one certificate with a
smaller mu covers a range of step sizes. `levels` treats the other losses.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from math import ceil, log

from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.forms import DEVIATION, MEAN, Component, VectorForm, unknown
from mpiddl_extras.rules.checker.positivity import PIECE_RATIO
from mpiddl_extras.rules.checker.reading import Branch, Compressor, Instruction, Reading
from mpiddl_extras.rules.checker.stand_ins import Monomial
from mpiddl_extras.rules.runtime.program import Key
from mpiddl_extras.rules.runtime.tracing import Rule

State = dict[Key, VectorForm]
# Answers a call, given its inputs.
Oracle = Callable[[Instruction, list[VectorForm]], list[VectorForm]]
Round = tuple[Branch, ...]

X0 = unknown(0, [MEAN])
MAX_HISTORIES = 256  # outcomes of the coins in the first rounds
MAX_CALLS = 24  # in a round; the time of a proof grows with their sixth power
# The cost of a stale rule's proof is the cube of its number of unknown vectors. This one takes from
# half a minute to a minute. Gossip multiplies the cost, for each piece of the interval of gaps.
MAX_STALE_COST = 35**3
COST_PER_PIECE = 3


@dataclass(frozen=True)
class Algorithm:
    """A rule on n workers at the step size `lr`.

    `resting` has the multiple of x0 for each name of the state that affects the model.
    `gaps` is an interval around the nonzero eigenvalues of I - W, or None without gossip.
    `units` has the unit of each name if the rule is scalable, which is explained at `_units`.
    """

    n: int
    lr: Fraction
    branches: Round
    resting: dict[Key, Fraction]
    gaps: tuple[Fraction, Fraction] | None
    units: dict[Hashable, int] | None
    reading: Reading

    @property
    def is_scalable(self) -> bool:
        """Whether the rule with the step size s lr on f is the rule with lr on s f."""
        return self.units is not None

    @property
    def instructions(self) -> list[Instruction]:
        """The instructions of all branches."""
        return [instruction for branch in self.branches for instruction in branch.instructions]

    @property
    def compressors(self) -> list[Compressor]:
        """The compressors that the rule uses."""
        return sorted({call.compressor for call in self.instructions if call.compressor})

    @property
    def delay_limits(self) -> list[int]:
        """The limit of each stale read that affects the model in some branch."""
        reads = {call.number: call for call in self.instructions if call.kind == "missed"}
        return [len(reads[number].inputs) for number in sorted(reads)]

    def start(self, x0: VectorForm) -> State:
        """Return the state before the first round."""
        return {name: x0 * multiple for name, multiple in self.resting.items()}

    def run(self, branch: Branch, state: State, oracle: Oracle) -> State:
        """Return the state after a round."""
        after = _run(branch, self.lr, state, oracle)
        return {name: after[name] for name in self.resting}


def read_algorithm(rule: Rule, n: int, step_size: float) -> Algorithm:
    """Return what a rule does at one step size, or raise NoProofError."""
    lr = exact(step_size)
    try:
        reading = Reading(rule, n, Monomial(1, 1))  # lr as a symbol
        units = _units(reading.rounds)
    except NoProofError:  # perhaps the rule compares lr with something, or takes its root
        reading = Reading(rule, n, step_size)
        units = None

    # The round that is repeated for ever, and those before it that differ.
    *first_rounds, repeated = reading.rounds
    while first_rounds and first_rounds[-1] == repeated:
        first_rounds.pop()
    names, branches = _without_unused_values(repeated)
    if len({call.number for branch in branches for call in branch.instructions}) > MAX_CALLS:
        raise NoProofError(f"a round has more than {MAX_CALLS} gradients, compressions and samples")

    state: State = {"x": X0}  # a guess of the resting state, which is checked below
    for first_round in first_rounds:
        state = _run(first_round[0], lr, state, lambda _, inputs: [VectorForm() for _ in inputs])
    resting = {name: _multiple_of_x0(state.get(name, VectorForm())) for name in names}
    resting["x"] = Fraction(1)

    algorithm = Algorithm(n, lr, branches, resting, reading.gaps(), units, reading)
    _require_short_delays(algorithm)
    _require_rest(algorithm)
    _require_same_start(algorithm, first_rounds)
    return algorithm


def _multiple_of_x0(v: VectorForm) -> Fraction:
    return v.get(Component(MEAN, 0), Fraction(0))


def _run(branch: Branch, lr: Fraction, state: State, oracle: Oracle) -> State:
    """Return the values that a round computes, among them the new state."""
    values = dict(state)
    for instruction in branch.instructions:
        inputs = []
        for terms in instruction.inputs:
            summands = [values[term.source] * (term.factor * lr**term.power) for term in terms]
            inputs.append(VectorForm.total(summands))

        if instruction.kind == "sum":
            results = inputs
        elif instruction.kind == "mean":
            results = [v.part(MEAN) for v in inputs]
        elif instruction.kind == "mix":  # W v = v - G v, and G is 0 on the mean
            results = [v - v.part(DEVIATION).times_gap() for v in inputs]
        else:
            results = oracle(instruction, inputs)
        values.update(zip(instruction.targets, results, strict=True))
    return values


def _without_unused_values(branches: Round) -> tuple[list[Key], Round]:
    """Return the names that affect the model, and the instructions that compute them."""
    names: set[Key] = {"x"}
    while True:
        read = set(names)
        pruned = []
        for branch in branches:
            shorter, inputs = _needed_for(names, branch)
            pruned.append(shorter)
            read |= inputs

        # A name that a round reads must be computed too, for the next round.
        if read == names:
            return ["x", *sorted(names - {"x"}, key=str)], tuple(pruned)
        names = read


def _needed_for(names: set[Key], branch: Branch) -> tuple[Branch, set[Key]]:
    """Return the part of a branch that computes `names`, and the names that this part reads."""
    needed = set(names)
    kept = []
    for instruction in reversed(branch.instructions):
        if needed.intersection(instruction.targets):
            needed.difference_update(instruction.targets)
            needed.update(term.source for terms in instruction.inputs for term in terms)
            kept.append(instruction)
    return branch._replace(instructions=tuple(reversed(kept))), needed


def _require_short_delays(algorithm: Algorithm) -> None:
    """Refuse a stale rule whose proof would take over a minute. Soundness does not need this."""
    delay = sum(algorithm.delay_limits)
    if not delay:
        return

    # A gradient has two unknowns, as has each round of a delay: a change, and its missed part.
    linear = "sum", "mean", "mix"
    calls = {call for call in algorithm.instructions if call.kind not in linear}
    unknowns = len(algorithm.resting)
    unknowns += sum(2 if call.kind == "grad" else len(call.targets) for call in calls)
    factor = 1
    if algorithm.gaps:
        low, high = algorithm.gaps
        factor += COST_PER_PIECE * ceil(log(high / low, PIECE_RATIO))

    affordable = delay
    while affordable and factor * (unknowns - 2 * (delay - affordable)) ** 3 > MAX_STALE_COST:
        affordable -= 1
    if affordable < delay:
        remedy = f"lower that to {affordable}" if affordable else "take fewer steps in a round"
        raise NoProofError(
            f"the limits of worker.stale add up to {delay}, and this rule's proof would take too "
            f"long; {remedy}"
        )


def _require_rest(algorithm: Algorithm) -> None:
    """Check point 1 of the module's docstring."""
    moves = NoProofError(
        "the rule depends on where the origin is: it moves at an optimum, as with weight decay, or "
        "compresses a model instead of a change"
    )

    def at_rest(call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        """Answer a call at the optimum x0: a gradient must be at x0, a compression of 0."""
        if call.kind == "sample" and not any(v.part(DEVIATION) for v in inputs):
            # Exactly m of the n workers keep x0, so only the deviation is random.
            share = Fraction(call.sample_size, algorithm.n)
            random = unknown(1 + call.number, [DEVIATION] if share < 1 else [])
            return [v * share + random * _multiple_of_x0(v) for v in inputs]
        # "missed" is the part of a value's last changes that a stale read lacks. At rest it is 0.
        if call.kind == "missed" and not any(inputs):
            return inputs
        if inputs != [X0 if call.kind == "grad" else VectorForm()]:
            raise moves
        return [VectorForm()]

    state = algorithm.start(X0)
    if any(algorithm.run(branch, state, at_rest) != state for branch in algorithm.branches):
        raise moves


def _require_same_start(algorithm: Algorithm, first_rounds: Sequence[Round]) -> None:
    """Check point 2 by running both side by side, with the same coins and random numbers."""
    differ = NoProofError("the first rounds are another algorithm than the later ones")
    unknowns: dict[Hashable, int] = {}

    def answer(round_number: int, call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        """Return unknown vectors, the same ones for equal calls in the same round."""
        question = round_number, identity_of(call, inputs)
        parts = [MEAN] if call.is_shared or algorithm.n == 1 else [MEAN, DEVIATION]
        answers = []
        for position in range(len(inputs)):
            number = unknowns.setdefault((question, position), 1 + len(unknowns))
            answers.append(unknown(number, parts))
        return answers

    # For each history of the coins: the actual state, and the one that the proof assumes.
    pairs: list[tuple[State, State]] = [({"x": X0}, algorithm.start(X0))]
    for round_number, branches in enumerate(first_rounds):
        probabilities = [branch.probability for branch in branches]
        if probabilities != [branch.probability for branch in algorithm.branches]:
            raise differ

        same_answers = partial(answer, round_number)
        earlier = pairs
        pairs = []
        for actual, assumed in earlier:
            for first, repeated in zip(branches, algorithm.branches, strict=True):
                next_actual = _run(first, algorithm.lr, actual, same_answers)
                next_assumed = algorithm.run(repeated, assumed, same_answers)
                pairs.append((next_actual, next_assumed))
        if any(one["x"] != other["x"] for one, other in pairs):
            raise differ
        if len(pairs) > MAX_HISTORIES:
            raise NoProofError(
                f"the coins of the first rounds have more than {MAX_HISTORIES} outcomes, too many "
                "to compare those rounds with the later ones"
            )

    # So far only the models had to agree. From now on, all names must.
    for actual, assumed in pairs:
        if any(actual.get(name) != value for name, value in assumed.items()):
            raise differ


def identity_of(call: Instruction, inputs: list[VectorForm]) -> Hashable:
    """Return what two calls have in common if, with the same random numbers, they are equal."""
    return call._replace(targets=(), inputs=()), tuple(v.frozen() for v in inputs)


def _units(rounds: Sequence[Round]) -> dict[Hashable, int] | None:
    """Return the units, if the rule with the step size s lr on f is the rule with lr on s f.

    That is so if every value has a *unit* k: from the one run to the other, it changes by the
    factor s^k. The model has the unit 0, a gradient -1, and lr itself 1. In momentum, m has the
    unit -1, so x - lr m is consistent. In FedProx, gradient + mu (y - x) adds the units -1 and 0.
    """
    neighbours = defaultdict(list)
    for first, second, difference in _unit_equations(rounds):
        neighbours[first].append((second, difference))
        neighbours[second].append((first, -difference))

    # Spread the units along the equations, from the model first. A contradiction ends it.
    units: dict[Hashable, int] = {}
    pending: list[tuple[Hashable, int | None]] = [(value, None) for value in neighbours]
    pending.append(("x", 0))
    while pending:
        value, unit = pending.pop()  # None: any unit will do, unless it has one by now
        if value not in units:
            units[value] = unit or 0
            pending += [(other, units[value] + step) for other, step in neighbours[value]]
        elif unit not in (None, units[value]):
            return None
    return units


def _unit_equations(rounds: Sequence[Round]) -> Iterator[tuple[Hashable, Hashable, int]]:
    """Yield (a, b, k) wherever the unit of b must be that of a, plus k."""
    for place, branch in enumerate(branch for branches in rounds for branch in branches):
        for instruction in branch.instructions:
            for target, terms in zip(instruction.targets, instruction.inputs, strict=True):
                result: Hashable = _value(target, place)
                if instruction.kind == "grad":
                    yield "x", result, -1
                    result = "x"  # the input must have the model's unit
                for source, _, power in terms:
                    yield _value(source, place), result, power


def _value(key: Key, place: int) -> Hashable:
    """A name of the state is the same in all rounds and branches; a number is not."""
    return key if isinstance(key, str) else (place, key)
