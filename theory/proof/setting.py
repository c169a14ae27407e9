"""The algorithm (recursion) that a proof analyses, and the value of each name on its runs.

A setting is part of a theorem's statement. `theory.proof.witness` runs its recursion and checks
the side conditions of the proof with these values. `python -m theory show` prints the texts. A
name that the proof defines itself needs no entry.

`NOTATION` is the default, and the other tables extend or override it.
Worker i has the model x_i and takes its gradient at y_i; v is the mean model less pending updates.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from theory._compat import RENAMED
from theory.choices import DISTANCE_BOUND, NUM_WORKERS
from theory.proof.runs import Array, SimulatedRun, deviation, later, mean, sq_norm
from theory.statement import Assumption

Value = Callable[[SimulatedRun], Array]


class Binding(NamedTuple):
    """A name's description and value on a run. An optimality gap evaluates f at `point`."""

    text: str
    value: Value
    point: Value | None = None


def gap_at(text: str, point: Value) -> Binding:
    """Return the binding for f(point) - f*."""
    return Binding(text, lambda r: r.gap(point(r)), point)


@dataclass(frozen=True, eq=False)
class ProofSetting:
    """A recursion of `theory.dynamics` and the notation of a proof about it.

    `trial_fields` select the recursion; synchronous SGD needs none. `parameters` name the symbols
    besides n and gam that it depends on: sigma2 (gradient noise), H, Tp, mom, tau, a, omega
    (DIANA's shifts), gc, m, s (SSP), Pw (a server) and Fd (stale views). The proof may also take
    gradients at `points`.
    """

    notation: Mapping[str, Binding]
    trial_fields: Mapping[str, Any] = field(default_factory=dict)
    parameters: tuple[str, ...] = ()
    points: tuple[Value, ...] = ()

    def __post_init__(self) -> None:
        current = RENAMED["theory.empirical.trial:Trial"]
        vars(self)["trial_fields"] = {current.get(k, k): x for k, x in self.trial_fields.items()}

    @property
    def recursion(self) -> tuple[object, ...]:
        """What identifies the recursion, with or without noise."""
        return dict(self.trial_fields), set(self.parameters) - {"sigma2"}

    @property
    def assumes(self) -> set[Assumption]:
        """What the recursion presupposes: a server that counts single gradients has one f."""
        one_objective = NUM_WORKERS in self.parameters and DISTANCE_BOUND not in self.parameters
        return {Assumption.IDENTICAL_OBJECTIVES} if one_objective else set()

    def extended(
        self, *parameters: str, notation: Mapping[str, Binding] | None = None, **fields: Any
    ) -> ProofSetting:
        """Return this setting with more parameters, and more or other notation and trial fields."""
        notation, fields = {**self.notation, **(notation or {})}, {**self.trial_fields, **fields}
        return ProofSetting(notation, fields, (*self.parameters, *parameters), self.points)


def partial_sums(name: str, text: str, terms: Value) -> dict[str, Binding]:
    """Return the bindings for a sum over j and of its partial sums."""
    return {
        name: Binding(text, lambda r: terms(r).sum(axis=0)),
        f"{name}_j": Binding(
            f"the sum of the first j terms of {name}", lambda r: terms(r).cumsum(axis=0) - terms(r)
        ),
    }


V_ERROR = "zv"
NOTATION = {
    "F": gap_at("f(v) - f*", lambda r: r.v),
    "F'": gap_at("f(v) - f* after the step", lambda r: later(r.v)),
    "f(y) - f*": gap_at(
        "the gap at y = v - (1/L) mean g", lambda r: r.v - mean(r.g_exact) / r.values["L"]
    ),
    "mean_i f(x_i) - f*": gap_at("the mean gap of the workers' models", lambda r: r.y),
    "z": Binding("x_i - x*", lambda r: r.x - r.x_star),
    "z0": Binding("x_0 - x*", lambda r: r.initial(r.v) - r.x_star),
    V_ERROR: Binding("v - x*", lambda r: r.v - r.x_star),
    "x": Binding("the models x_i", lambda r: r.x),
    "x'": Binding("the models after the step", lambda r: later(r.x)),
    "r": Binding("y_i - v", lambda r: r.y - r.v),
    "g": Binding("grad f_i(y_i), the exact gradients", lambda r: r.g_exact),
    "g*": Binding("grad f_i(x*)", lambda r: r.worker_grads(r.x_star)),
    "h": Binding("grad f(v)", lambda r: r.gradient(r.v)),
    "u": Binding("grad f_i(y_i) - grad f_i(v)", lambda r: r.g_exact - r.worker_grads(r.v)),
    "w": Binding("grad f_i(v) - grad f(v)", lambda r: deviation(r.worker_grads(r.v))),
    "xi": Binding("the gradient noise: stochastic minus exact gradient", lambda r: r.noise),
    "noise": Binding("(1/n) sum_i E|xi_i|^2", lambda r: sq_norm(r.noise)),
    "q": Binding("the compression errors", lambda r: r.compression_errors),
    "Var q": Binding("(1/n) sum_i E|q_i|^2", lambda r: sq_norm(r.compression_errors)),
    "e": Binding("the residuals before communication", lambda r: r.e),
    "e'": Binding("the residuals after communication", lambda r: r.round_end(later(r.e))),
    "s": Binding("the models at the start of the round", lambda r: r.round_start(r.x)),
    "s'": Binding("the models at the start of the next round", lambda r: r.round_end(later(r.x))),
    "x_H": Binding(
        "the models after H steps, before communication", lambda r: r.round_end(r.x_local)
    ),
    "W x": Binding("the models after plain gossip", lambda r: r.mix(r.x)),
    "W z": Binding("z after plain gossip", lambda r: r.mix(r.x - r.x_star)),
    "growth": Binding(
        "the asymptotic growth factor per step", lambda r: r.scalar(r.values["growth"])
    ),
}
NOTATION_AT_X = {
    "h": Binding("grad f(x)", lambda r: r.gradient(r.x)),
    "w": Binding("grad f_i(x) - grad f(x)", lambda r: deviation(r.worker_grads(r.x))),
}
STOCHASTIC_NOTATION = {"g": Binding("the stochastic gradients at y_i", lambda r: r.g_sampled)}
LOCAL_UPDATE_NOTATION = STOCHASTIC_NOTATION | {
    "m": Binding("the momentum buffers", lambda r: r.momentum(r.g_sampled)),
    "d": Binding(
        "the local update since the start of the round", lambda r: r.round_start(r.x) - r.x
    ),
    "d_H": Binding(
        "the local update of the whole round", lambda r: r.round_start(r.x) - r.round_end(r.x_local)
    ),
    "F+": gap_at("f(v) - f* after the step, before any communication", lambda r: mean(r.x_local)),
    "F_H": gap_at(
        "f(v) - f* before the round's communication", lambda r: r.round_end(mean(r.x_local))
    ),
    "F''": gap_at("f(v) - f* after the round's communication", lambda r: r.round_end(later(r.v))),
    "h_H": Binding(
        "grad f(v) before the round's communication",
        lambda r: r.gradient(r.round_end(mean(r.x_local))),
    ),
}
DELAY_NOTATION = {
    "tau_t": Binding("the delay of this step's gradient", lambda r: r.scalar(r.delays)),
    "max tau": Binding("the largest delay", lambda r: r.scalar(r.delays.max())),
}
DELAY_DRIFT_NOTATION = {
    **DELAY_NOTATION,
    **STOCHASTIC_NOTATION,
    **partial_sums(
        "w",
        "the change of v since the read",
        lambda r: r.window(later(r.v) - r.v, int(r.values["tau"])),
    ),
    "g_j": Binding(
        "the stochastic gradients of step j since the read",
        lambda r: r.window(r.g_sampled, int(r.values["tau"])),
    ),
    "o_read": Binding("x_i - v at the time of the read", lambda r: r.at_read(r.x - r.v)),
}

TOP_K: dict[str, Any] = {"compressor": "topk", "k": 2}
QSGD: dict[str, Any] = {"compressor": "qsgd", "k": 2, "residual_weight": 0}
SGD = ProofSetting(NOTATION, parameters=("sigma2",))
GOSSIP = SGD.extended(topology="ring")
