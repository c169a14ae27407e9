"""Made-up files of rules. Each has a rule `written`, and the same algorithm as the rule `plain`.

`written` keeps its momentum, counter and options in the ways that people do. `plain` uses only
assigned names of the state, so its run is the right answer.
"""

import random
from textwrap import indent
from typing import NamedTuple

IMPORTS = """\
import collections, dataclasses, enum, functools, itertools, math, sys, threading, types
import numpy as np
from scipy.linalg import blas
"""


class Spelling(NamedTuple):
    """Statements that change the gradient `g`, and the definitions that they need."""

    body: str
    definitions: str = ""


def momentum_object(init="", after="", head="class Momentum:", members=""):
    definitions = f"""\
{head}
    {members}
    def __init__(self):
        super().__init__()
        self.m = 0
        {init}
    def step(self, g):
        self.m = 0.5 * self.m + g
        return self.m
MOMENTUM = Momentum()
{after}"""
    return Spelling("g = MOMENTUM.step(g)", definitions)


def large_array(write, shape="10_000"):
    """`write` adds `g` to the view `m` of the array."""
    body = f"m = BUFFER.ravel('K')[: len(g)]\ng = g - 0.5 * m\n{write}\ng = m.copy()"
    return Spelling(body, f"BUFFER = np.zeros({shape})")


def optional_argument(helper, read="state.h", keep="state.h = 0.5 * h + 0.25 * new"):
    body = f"h = {read}\nnew = _corrected(g, h)\n{keep}\ng = new"
    return Spelling(body, f"def _corrected(g, h=None):\n{indent(helper, '    ')}")


def first_round(test, before=""):
    return Spelling(f"{before}\nstate.v = g if {test} else 0.75 * state.v + 0.25 * g\ng = state.v")


def counter(expression, definitions):
    return Spelling(f"g = g * (1 + 1 / {expression})", definitions)


def option(expression, definitions=""):
    return Spelling(f"g = g * {expression}", definitions)


IF_GIVEN = "if h is not None:\n    g = g - h\nreturn g"
MODE = "(0.5 if Settings.mode is MODE else 9)"
SETTINGS = "\nclass Settings:\n    mode = MODE"

# By feature; its first spelling is the plain one.
FEATURES = {
    "momentum": {
        "plain": Spelling("state.m = g if worker.round == 0 else 0.5 * state.m + g\ng = state.m"),
        "from zero": Spelling("state.m = 0.5 * state.m + g\ng = state.m"),
        "on the worker": Spelling("g = worker.m = 0.5 * getattr(worker, 'm', 0) + g"),
        "global": Spelling("global M\ng = M = 0.5 * M + g", "M = 0"),
        "dict": Spelling("g = KEPT['m'] = 0.5 * KEPT['m'] + g", "KEPT = {'m': 0}"),
        "dict with a file": Spelling(
            "g = KEPT['m'] = 0.5 * KEPT['m'] + g", "KEPT = {'m': 0, 'log': sys.stderr}"
        ),
        "object": momentum_object(),
        "object in its class's list": momentum_object(
            init="Momentum.instances.append(self)", members="instances = []"
        ),
        "object as its class's default": momentum_object(after="Momentum.default = MOMENTUM"),
        "object that a method names": momentum_object(members="def reset(self): MOMENTUM.m = 0"),
        "object with slots": momentum_object(
            members="__slots__ = ('m',)", after="Momentum.default = MOMENTUM"
        ),
        "object of a class of C": momentum_object(
            head="class Momentum(collections.deque):", after="Momentum.default = MOMENTUM"
        ),
        "object with a lock": momentum_object(init="self.lock = threading.Lock()"),
        "object with a module": momentum_object(init="self.xp = np"),
        "object by both names": Spelling(
            "MOMENTUM.step(g)\nworker.mean(g)\ng = Momentum.default.m",
            momentum_object(after="Momentum.default = MOMENTUM").definitions,
        ),
        "large array": large_array("m += g"),
        "large matrix by columns": large_array("m[:] = m + g", "(100, 100), order='F'"),
        "large array and BLAS": large_array("blas.daxpy(np.asarray(g), m)"),
        "large array and except": large_array("try:\n    m += g\nexcept Exception:\n    pass"),
        "large array and add.at": large_array("np.add.at(m, np.arange(len(g)), g)"),
        "large array and copyto": large_array("np.copyto(m, m + g)"),
    },
    "first round": {
        "plain": first_round("worker.round == 0"),
        "is None": first_round("state.v is None"),
        "flag": first_round("first", "first = state.v is None"),
        "negated flag": first_round("not later", "later = state.v is not None"),
        "variable": first_round("v is None", "v = state.v"),
        "flag of a variable": first_round("first", "v = state.v; first = v is None"),
        "assignment expression": first_round("(v := state.v) is None"),
        "closure": first_round("(lambda: v is None)()", "v = state.v"),
        "comprehension": first_round("all([v is None for v in [state.v]])"),
        "generator": first_round("any(v is None for v in (state.v,))"),
        "argument": first_round("(lambda v: v is None)(state.v)"),
        "match": first_round(
            "first", "match state.v:\n    case None: first = True\n    case _: first = False"
        ),
        "and": first_round("first", "first = lr > 0 and state.v is None"),
        "hasattr": first_round("not hasattr(state, 'v')"),
        "getattr": first_round("getattr(state, 'v', None) is None"),
        "in": first_round("'v' not in state"),
    },
    "correction": {
        "plain": Spelling(
            "h = state.h if worker.round else 0\ng = g - h\nstate.h = 0.5 * h + 0.25 * g"
        ),
        "if given": optional_argument(IF_GIVEN),
        "early return": optional_argument("if h is None:\n    return g\nreturn g - h"),
        "default": optional_argument("h = 0 if h is None else h\nreturn g - h"),
        "asserted": optional_argument("assert h is not None\nreturn g - h"),
        "required": optional_argument("if h is None:\n    raise ValueError('no h')\nreturn g - h"),
        "read twice": optional_argument(IF_GIVEN, keep="state.h = 0.5 * state.h + 0.25 * new"),
        "averaged": optional_argument(
            IF_GIVEN, keep="worker.mean(h)\nstate.h = 0.5 * h + 0.25 * new"
        ),
        "used a round later": Spelling(
            "if worker.round:\n    state.h = 0.5 * state.old + 0.25 * state.new\n"
            "state.old = h = state.h\ng = state.new = _corrected(g, h)",
            optional_argument(IF_GIVEN).definitions,
        ),
    },
    "counter": {
        "plain": counter("(worker.round + 1)", ""),
        "state": Spelling("state.t += 1\ng = g * (1 + 1 / state.t)"),
        "default argument": counter("_tick()", "def _tick(t=[0]):\n    t[0] += 1\n    return t[0]"),
        "count": counter("next(COUNT)", "COUNT = itertools.count(1)"),
        "map of count": counter("next(COUNT)", "COUNT = map(float, itertools.count(1))"),
        "count in a dict": counter("next(TOOLS['t'])", "TOOLS = {'t': itertools.count(1)}"),
        "large table": counter("TABLE[worker.round]", "TABLE = np.arange(1.0, 20_000)"),
    },
    "option": {
        "plain": option("0.5"),
        "dataclass": option(
            "OPTIONS.share",
            "@dataclasses.dataclass\nclass Options:\n    share: float = 0.5\nOPTIONS = Options()",
        ),
        "frozen dataclass": option(
            "Options().share",
            "@dataclasses.dataclass(frozen=True)\nclass Options:\n    share: float = 0.5",
        ),
        "annotated class": option("Options.share", "class Options:\n    share: float = 0.5"),
        "annotated helper": Spelling("def half(v: float) -> float: return v / 2\ng = half(g)"),
        "namespace": option("OPTIONS.share", "OPTIONS = types.SimpleNamespace(share=0.5)"),
        "integer functions": option("math.isqrt(4) / math.comb(4, 1) * math.gcd(3, 2)"),
        "partial": option("HALF(1)", "HALF = functools.partial(np.multiply, 0.5)"),
        "enum": option(MODE, "MODE = enum.Enum('Mode', 'HALF').HALF" + SETTINGS),
        "marker": option(MODE, "MODE = object()" + SETTINGS),
        "named marker": option(
            MODE, "class Mode:\n    pass\nMODE = Mode()\nMODE.name = 'half'" + SETTINGS
        ),
    },
}
UPDATES = [
    "state.x = state.x - lr * worker.mean(g)",
    "state.x = worker.mean(state.x - lr * g)",
    "state.x = worker.mix(state.x - lr * g)",
    "state.x -= lr * worker.mean(worker.compress(g, 'randk:0.5'))",
]


def rule_file(choices, update):
    """Return the source with one spelling, by name, for each feature in `choices`."""
    written = [FEATURES[feature][name] for feature, name in choices.items()]
    plain = [FEATURES[feature]["plain"] for feature in choices]
    parts = [IMPORTS, *(spelling.definitions for spelling in written)]
    for name, spellings in ("written", written), ("plain", plain):
        lines = ["g = worker.grad(state.x)", *(spelling.body for spelling in spellings), update]
        parts.append(f"def {name}(worker, state, lr):\n" + indent("\n".join(lines), "    "))
    return "\n".join(parts) + "\n"


def rule_files(mixtures, seed=0):
    """Return sources by name: each spelling alone, and then random mixtures of them."""
    rng = random.Random(seed)
    cases = [{feature: name} for feature in FEATURES for name in FEATURES[feature]]
    for _ in range(mixtures):
        features = rng.sample(list(FEATURES), rng.randint(2, len(FEATURES)))
        cases.append({feature: rng.choice(list(FEATURES[feature])) for feature in features})
    sources = {}
    for choices in cases:
        name = ", ".join(map(": ".join, choices.items()))
        sources[name] = rule_file(choices, random.Random(f"{seed} {name}").choice(UPDATES))
    return sources
