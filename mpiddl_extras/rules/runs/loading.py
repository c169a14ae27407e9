"""Make rules of functions, and find those of a file."""

import ast
import linecache
import sys
from contextlib import suppress
from functools import lru_cache, partial
from inspect import isfunction
from itertools import islice
from pathlib import Path
from types import ModuleType

import numpy as np

from bench.inputs.plugins import REGISTRIES
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError
from mpiddl.rules import survey
from mpiddl.system.inputs.errors import escaped, file_error
from mpiddl.system.lazy import variables_of
from mpiddl.system.signatures import signature
from mpiddl_extras.rules.runs.setting import STEPS, Setting
from mpiddl_extras.rules.runtime.execution import LANGUAGE, SIGNATURE, UserRule, run_directly
from mpiddl_extras.rules.runtime.isolation import RuleFunction, code_of
from mpiddl_extras.rules.runtime.names import Graphs as Graphs
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.state import Finding
from mpiddl_extras.rules.runtime.users_code import global_names, is_library
from theory.curves.algorithm import Channel
lazy from bench.predictions.translate import describe_channel

SURVEY = Path(survey.__file__)
SMALL_STEP = 1e-6  # times the usual step size; a rule that fails here too is at fault
PREDICTED_COMPRESSORS = ("identity", "fp16", "qsgd", "randk", "topk", "sign")


def make_rule(
    name: str, function: RuleFunction, setting: Setting, graphs: Graphs, compressor: str
) -> UserRule:
    """Return a rule whose default compressor is `compressor`."""
    d = setting.problem.layout.size

    @lru_cache
    def channel(text: str) -> Channel:
        parsed = parse_channel(text or compressor)
        described = describe_channel(parsed, setting.problem.workers, d)
        is_independent = "shared" not in described.options.values()
        if described.compressor in PREDICTED_COMPRESSORS and is_independent:
            return described
        raise NotTraceable(f"uses {parsed}, whose moments are not derived")

    return UserRule(function, graphs, channel, d, name=name, default_compressor=compressor)


def bsp_rule(setting: Setting) -> UserRule:
    """Return synchronous SGD, with which a rule is compared on a network."""
    return make_rule("BSP", survey.sgd, setting, Graphs(""), "")


@np.errstate(all="ignore")
def require_valid(rule: UserRule, setting: Setting) -> None:
    """Raise ConfigurationError unless the first rounds take a gradient and assign the model."""
    rule.require_signature()
    try:
        _require_step(rule, setting)
    except ConfigurationError:
        # A default of `getattr` or a broad `except` may have stood in the way of a zero.
        while places := rule.usage.missed_places - rule.usage.zero_places:
            for place in places:
                rule.usage.learn(Finding(zero_at=place))
            with suppress(ConfigurationError):
                return _require_step(rule, setting)
        raise


def _require_step(rule: UserRule, setting: Setting) -> None:
    rounds = run_directly(rule, setting.workload, setting.step_size)
    for result in islice(rounds, max(STEPS, setting.steps)):
        assigns_model = "x" in rule.usage.written or (result.models != setting.workload.x0).any()
        if assigns_model and result.gradients:
            return
    cause = "takes no gradient" if assigns_model else "does not assign state.x"
    raise file_error(*rule.source, f"the rule {cause}; a helper's name starts with _", LANGUAGE)


@np.errstate(all="ignore")
def require_runnable(rule: UserRule, setting: Setting, step_size: float | None) -> None:
    """Like `require_valid`, but also try later rounds. Without a `step_size`, any may do."""
    require_valid(rule, setting)
    steps = min(STEPS, setting.steps)

    def run(lr: float) -> None:
        for result in islice(run_directly(rule, setting.workload, lr), steps):
            if result.gradients >= steps:
                return

    try:
        run(step_size or setting.step_size)
    except ConfigurationError:
        if step_size:
            raise
        run(SMALL_STEP * setting.step_size)


def rules_of(
    module: ModuleType,
    setting: Setting,
    graphs: Graphs,
    compressor: str,
    has_baselines: bool = False,
) -> list[UserRule]:
    """Return the rules of a file, in its order.

    If the command `has_baselines`, the file may only register components, such as their problem.
    """
    variables = variables_of(vars(module))
    functions = {name: value for name, value in variables.items() if _is_own(value, module)}
    helpers = _helper_names(module, functions)
    components = _registered_components()

    rules = []
    for name, function in functions.items():
        if name.startswith("_") or not _takes_three_arguments(function):
            continue
        if any(_unwrapped(function) is component for component in components):
            continue

        rule = make_rule(name, function, setting, graphs, compressor)
        try:
            require_valid(rule, setting)
        except ConfigurationError as error:
            if name in helpers:  # if it is at fault, its caller fails too
                continue
            if _looks_like_rule(function):
                raise
            print(escaped(f"{name} is taken for a helper: {error}"), file=sys.stderr)
            continue
        rules.append(rule)

    registers = any(not is_library(getattr(one, "__module__", "mpiddl")) for one in components)
    if not rules and not (registers and has_baselines):
        remedy = f"{SIGNATURE}, or name shipped rules after --against" if registers else SIGNATURE
        raise file_error(str(module.__file__), None, "no rule was found", remedy)
    return rules


def _is_own(value: object, module: ModuleType) -> bool:
    """Return whether `value` is a function or a callable object that the file has not imported."""
    if not callable(value) or isinstance(value, type):
        return False
    return isinstance(value, partial) or getattr(value, "__module__", "") == module.__name__


def _unwrapped(function: object) -> object:
    return function.func if isinstance(function, partial) else function


def _registered_components() -> list[object]:
    """Return all that is registered so far. Listing a registry would import its built-in ones."""
    return [_unwrapped(one) for registry in REGISTRIES for one in registry._components.values()]


def _helper_names(module: ModuleType, functions: dict[str, RuleFunction]) -> set[str]:
    """Return the names that the file itself uses, and that therefore need not be rules."""
    names: set[str] = set()
    for function in functions.values():
        if code := code_of(function):
            names.update(global_names(code))
        if isinstance(function, partial) and isfunction(function.func):
            names.add(function.func.__name__)

    # Methods and the top level call helpers too, such as those that build a network or load data.
    source = "".join(linecache.getlines(str(module.__file__)))
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            called = functions.get(node.func.id)
            if isfunction(called) and "state" not in signature(called).parameters:
                names.add(node.func.id)
    return names


def _looks_like_rule(function: RuleFunction) -> bool:
    """Return whether it is a plain function of three parameters, or the second one is `state`."""
    is_plain = isfunction(function) and function.__code__.co_argcount >= 3
    return is_plain or [*signature(function).parameters][1:2] == ["state"]


def _takes_three_arguments(function: RuleFunction) -> bool:
    try:
        return len(signature(function).bind_partial("worker", "state", "lr").arguments) == 3
    except TypeError, ValueError:
        return False
