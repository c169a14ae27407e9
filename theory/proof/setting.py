"""What a proof is about: an update rule (recursion), and the value of each name on its runs.

A setting is part of a theorem's statement. `theory.proof.witness` runs its recursion and checks
the side conditions of the proof with these values. `python -m theory show` prints the texts. A
name that the proof defines itself needs no entry.

`NAMES` is the default notation, and the other tables extend or override it. A read is the step at
which a delayed gradient's model was fetched.

Worker i has the model x_i and takes its gradient at y_i; v is the mean model less pending updates.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from theory._compat import RENAMED
from theory.proof.runs import Array, Run, deviation, later, mean, square
from theory.statement import Assumption

Value = Callable[[Run], Array]


class Binding(NamedTuple):
    """A name in words and on a run. For an optimality gap, `point` is where f is evaluated."""

    text: str
    value: Value
    point: Value | None = None


def gap_at(text: str, point: Value) -> Binding:
    """Return the meaning f(point) - f*."""
    return Binding(text, lambda r: r.gap(point(r)), point)


@dataclass(frozen=True, eq=False)
class Setting:
    """A recursion of `theory.dynamics` and the notation of a proof about it.

    `fields` of `Trial` select the recursion; synchronous SGD needs none. `parameters` are the
    symbols besides n and gam that it depends on: sigma2 (gradient noise), H, Tp, mom, tau, a, omega
    (DIANA's shifts), gc, m, s (SSP), Pw (a server) and Fd (stale views). `points` are auxiliary
    points at which the proof takes gradients.
    """

    names: Mapping[str, Binding]
    fields: Mapping[str, Any] = field(default_factory=dict)
    parameters: tuple[str, ...] = ()
    points: tuple[Value, ...] = ()

    def __post_init__(self) -> None:
        current = RENAMED["theory.empirical.trial:Trial"]
        vars(self)["fields"] = {current.get(name, name): x for name, x in self.fields.items()}

    @property
    def recursion(self) -> tuple[object, ...]:
        """What identifies the recursion, with or without noise."""
        return dict(self.fields), set(self.parameters) - {"sigma2"}

    @property
    def assumes(self) -> set[Assumption]:
        """What the recursion presupposes: a server that counts single gradients has one f."""
        one_objective = "Pw" in self.parameters and "Fd" not in self.parameters
        return {Assumption.IDENTICAL_OBJECTIVES} if one_objective else set()

    def extended(
        self, *parameters: str, names: Mapping[str, Binding] | None = None, **fields: Any
    ) -> Setting:
        """Return this setting with more parameters, and more or other names and fields."""
        names, fields = {**self.names, **(names or {})}, {**self.fields, **fields}
        return Setting(names, fields, (*self.parameters, *parameters), self.points)


def partial_sums(name: str, text: str, terms: Value) -> dict[str, Binding]:
    """Return the meanings of a sum over j and of its partial sums."""
    return {
        name: Binding(text, lambda r: terms(r).sum(axis=0)),
        f"{name}_j": Binding(
            f"the sum of the first j terms of {name}", lambda r: terms(r).cumsum(axis=0) - terms(r)
        ),
    }


NAMES = {
    "F": gap_at("f(v) - f*", lambda r: r.v),
    "F'": gap_at("f(v) - f* after the step", lambda r: later(r.v)),
    "f(y) - f*": gap_at(
        "the gap at y = v - (1/L) mean g", lambda r: r.v - mean(r.exact) / r.values["L"]
    ),
    "mean_i f(x_i) - f*": gap_at("the mean gap of the workers' models", lambda r: r.y),
    "z": Binding("x_i - x*", lambda r: r.x - r.star),
    "z0": Binding("x_0 - x*", lambda r: r.initial(r.v) - r.star),
    "zv": Binding("v - x*", lambda r: r.v - r.star),
    "x": Binding("the models x_i", lambda r: r.x),
    "x'": Binding("the models after the step", lambda r: later(r.x)),
    "r": Binding("y_i - v", lambda r: r.y - r.v),
    "g": Binding("grad f_i(y_i), the exact gradients", lambda r: r.exact),
    "g*": Binding("grad f_i(x*)", lambda r: r.gradients(r.star)),
    "h": Binding("grad f(v)", lambda r: r.gradient(r.v)),
    "u": Binding("grad f_i(y_i) - grad f_i(v)", lambda r: r.exact - r.gradients(r.v)),
    "w": Binding("grad f_i(v) - grad f(v)", lambda r: deviation(r.gradients(r.v))),
    "xi": Binding("the gradient noise: stochastic minus exact gradient", lambda r: r.noise),
    "noise": Binding("(1/n) sum_i E|xi_i|^2", lambda r: square(r.noise)),
    "q": Binding("the compression errors", lambda r: r.errors),
    "Var q": Binding("(1/n) sum_i E|q_i|^2", lambda r: square(r.errors)),
    "e": Binding("the residuals before communication", lambda r: r.e),
    "e'": Binding("the residuals after communication", lambda r: r.end(later(r.e))),
    "s": Binding("the models at the start of the round", lambda r: r.start(r.x)),
    "s'": Binding("the models at the start of the next round", lambda r: r.end(later(r.x))),
    "x_H": Binding("the models after H steps, before communication", lambda r: r.end(r.local)),
    "W x": Binding("the models after plain gossip", lambda r: r.mix(r.x)),
    "W z": Binding("z after plain gossip", lambda r: r.mix(r.x - r.star)),
    "growth": Binding(
        "the asymptotic growth factor per step", lambda r: r.scalar(r.values["growth"])
    ),
}
NAMES_AT_X = {
    "h": Binding("grad f(x)", lambda r: r.gradient(r.x)),
    "w": Binding("grad f_i(x) - grad f(x)", lambda r: deviation(r.gradients(r.x))),
}
STOCHASTIC_NAMES = {"g": Binding("the stochastic gradients at y_i", lambda r: r.sampled)}
LOCAL_UPDATE_NAMES = STOCHASTIC_NAMES | {
    "m": Binding("the momentum buffers", lambda r: r.momentum(r.sampled)),
    "d": Binding("the local update since the start of the round", lambda r: r.start(r.x) - r.x),
    "d_H": Binding("the local update of the whole round", lambda r: r.start(r.x) - r.end(r.local)),
    "F+": gap_at("f(v) - f* after the step, before any communication", lambda r: mean(r.local)),
    "F_H": gap_at("f(v) - f* before the round's communication", lambda r: r.end(mean(r.local))),
    "F''": gap_at("f(v) - f* after the round's communication", lambda r: r.end(later(r.v))),
    "h_H": Binding(
        "grad f(v) before the round's communication", lambda r: r.gradient(r.end(mean(r.local)))
    ),
}
DELAY_NAMES = {
    "tau_t": Binding("the delay of this step's gradient", lambda r: r.scalar(r.delays)),
    "max tau": Binding("the largest delay", lambda r: r.scalar(r.delays.max())),
}
DELAY_DRIFT_NAMES = {
    **DELAY_NAMES,
    **STOCHASTIC_NAMES,
    **partial_sums(
        "w",
        "the change of v since the read",
        lambda r: r.window(later(r.v) - r.v, int(r.values["tau"])),
    ),
    "g_j": Binding(
        "the stochastic gradients of step j since the read",
        lambda r: r.window(r.sampled, int(r.values["tau"])),
    ),
    "o_read": Binding("x_i - v at the time of the read", lambda r: r.read(r.x - r.v)),
}

TOP_K: dict[str, Any] = {"compressor": "topk", "k": 2}
QSGD: dict[str, Any] = {"compressor": "qsgd", "k": 2, "feedback": 0}
SGD = Setting(NAMES, parameters=("sigma2",))
GOSSIP = SGD.extended(topology="ring")
