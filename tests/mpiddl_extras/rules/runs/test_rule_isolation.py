"""Workers share no state, a name without a value is read as meant, and a new Python is tested."""

import pickle
import sys
from functools import partial

import numpy as np
import pytest

from bench.inputs import plugins
from mpiddl.errors import ConfigurationError
from mpiddl.rules import survey
from mpiddl_extras.rules.checker import purity
from mpiddl_extras.rules.prover import NoProofError
from mpiddl_extras.rules.runs.prove import prove_rule
from mpiddl_extras.rules.runs.training import train
from mpiddl_extras.rules.runtime import private_arrays, self_test, users_code
from mpiddl_extras.rules.runtime.copying import copy_of
from mpiddl_extras.rules.runtime.private_arrays import PrivateArrays
from tests.mpiddl_extras.rules.runs.rule_files import FEATURES, UPDATES, rule_file
from tests.mpiddl_extras.rules.runs.rule_results import proof_result
from tests.mpiddl_extras.rules.runs.written_rules import SETTING, rules_in, source_of, trained


def module_with(feature, spelling):
    return plugins.execute("mine.py", rule_file({feature: spelling}, UPDATES[0]))


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("m = state.m; state.m = typo if m is None else m", "NameError"),
        ("m = state.m; state.m = g + g[:3] if m is None else m", "broadcast"),
        ("m = state.m; state.m = g if m is None else m; g = g + None", "NoneType"),
        ("m = state.m; state.m = g if m is None else m; assert lr < 0", "AssertionError"),
    ],
)
def test_an_error_that_none_did_not_cause_is_reported(body, message):
    with pytest.raises(ConfigurationError, match=f"line 4: .*{message}"):
        trained(body)


def test_a_later_error_does_not_turn_none_into_zero():
    module = plugins.execute(
        "mine.py",
        "def mine(worker, state, lr):\n"
        "    m = state.m\n"
        "    if lr > 1: raise ValueError('too large')\n"
        "    state.m = worker.grad(state.x) if m is None else 0.5 * m\n"
        "    state.x -= lr * state.m\n",
    )
    rule = rules_in(module)["mine"]
    before = train(rule, SETTING).x
    with pytest.raises(ConfigurationError, match="too large"):
        train(rule, type(SETTING)(SETTING.problem, 2.0, 4))
    assert np.array_equal(train(rule, SETTING).x, before)
    assert before.any()


def test_a_run_leaves_an_object_that_its_class_lists_as_it_was():
    module = module_with("momentum", "object in its class's list")
    train(rules_in(module)["written"], SETTING)
    assert vars(module.MOMENTUM) == {"m": 0}
    assert module.Momentum.instances == [module.MOMENTUM]


COUNTS_IN_LISTED_OBJECT = """\
class Box:
    pass
class Clock:
    pass
CLOCK = Clock.current = Clock()
CLOCK.box = Box()
CLOCK.box.t = 0
CLOCK.box.not_pickled = lambda: 0
def written(worker, state, lr):
    CLOCK.box.t += 1
    state.x -= lr * (1 if CLOCK.box.t < 10**6 else -1) * worker.mean(worker.grad(state.x))
"""


def test_a_proof_sees_a_counter_in_an_object_that_its_class_lists():
    with pytest.raises(NoProofError, match="outside its state"):
        proof_result(plugins.execute("mine.py", COUNTS_IN_LISTED_OBJECT))


@pytest.mark.parametrize("spelling", ["dict", "object", "object in its class's list"])
def test_a_proof_names_a_vector_outside_the_state(spelling):
    with pytest.raises(NoProofError, match="keeps a vector outside its state"):
        proof_result(module_with("momentum", spelling))


@pytest.mark.parametrize(
    "spelling", [name for name in FEATURES["option"] if name not in ("enum", "marker")]
)
def test_a_proof_covers_constant_options(spelling):
    assert proof_result(module_with("option", spelling))


def test_a_failed_copy_leaves_no_half_built_object():
    class Log:
        def __init__(self):
            self.file = sys.stderr

        def __del__(self):
            pass

    log = Log()
    memo = {}
    assert copy_of(log, memo) is log
    assert copy_of([log], memo) == [log]


@pytest.mark.parametrize(
    "array",
    [
        np.arange(30_000.0).reshape(100, 300),
        np.arange(30_000.0).reshape(100, 300).T,
        np.arange(90_000, dtype=np.int32).reshape(30, 30, 100).transpose(1, 2, 0)[::-2],
        np.ones(10_001, [("a", "f4"), ("b", "i8")]),
    ],
)
def test_a_mapped_copy_equals_its_array_and_is_private(array):
    arrays = PrivateArrays()
    before = array.copy()
    first, second = (arrays.copies_of([np.ones(9_001), array])[id(array)] for _ in range(2))
    first[...] = 0
    assert np.array_equal(second, before)
    assert np.array_equal(array, before)
    assert not np.array_equal(first, before)
    assert second.strides == array.copy("K").strides
    assert len(pickle.dumps(arrays)) < 1000


@pytest.mark.parametrize("page_map", [private_arrays.PAGE_MAP, "missing"])
@pytest.mark.parametrize(("statement", "equal_from"), [("pass", 0), ("LARGE[-1] += 1", None)])
def test_a_trace_sees_a_counter_in_a_large_array(monkeypatch, page_map, statement, equal_from):
    monkeypatch.setattr(private_arrays, "PAGE_MAP", page_map)
    source = source_of(f"{statement}; g = g * float(LARGE[0])") + "LARGE = np.ones(9_000)"
    assert rules_in(source)["mine"].equal_from(5, 0.1) == equal_from


def test_large_arrays_are_copied_in_memory_if_the_disk_is_full(monkeypatch):
    monkeypatch.setattr(private_arrays, "TemporaryFile", partial(open, "/dev/full", "r+b"))
    written, plain = rules_in(module_with("momentum", "large array and BLAS")).values()
    assert np.allclose(train(written, SETTING).models, train(plain, SETTING).models)


@pytest.fixture
def new_python():
    """Forget what was read and tested, before and after a test that changes the reading."""
    caches = (
        users_code._tests,
        users_code.global_names,
        self_test._reads_bytecode_rightly,
        purity._refuses_impure_examples,
    )
    for cache in caches:
        cache.cache_clear()
    yield
    for cache in caches:
        cache.cache_clear()


def renaming(instructions, opname):
    """Return `instructions` as on a Python that has another name for `opname`."""

    def renamed(code):
        steps = instructions(code)
        return [step._replace(opname="NEW") if opname in step.opname else step for step in steps]

    return renamed


@pytest.mark.parametrize("opname", "CONST IS_OP _NONE LOAD_FAST STORE_FAST DEREF GLOBAL".split())
def test_no_rule_runs_on_a_python_whose_bytecode_is_misread(new_python, monkeypatch, opname):
    monkeypatch.setattr(users_code, "_instructions", renaming(users_code._instructions, opname))
    with pytest.raises(ConfigurationError, match="cannot read rules"):
        trained("pass")


@pytest.mark.parametrize(
    "opname",
    "PUSH_EXC_INFO STORE_GLOBAL DELETE_GLOBAL DELETE_ATTR IMPORT_NAME LOAD_DEREF LOAD_GLOBAL "
    "LOAD_NAME LOAD_ATTR".split(),
)
def test_nothing_is_proved_on_a_python_whose_bytecode_is_misread(new_python, monkeypatch, opname):
    monkeypatch.setattr(purity, "_instructions", renaming(purity._instructions, opname))
    proof = prove_rule(survey.sgd, lr=0.1)
    assert proof.certificate is None
    assert "cannot inspect functions on Python" in proof.reason


def test_a_rule_is_read_alike_inside_a_debugger(new_python):
    results = []

    def at_prompt(frame, event, argument):
        written, plain = rules_in(module_with("first round", "variable")).values()
        results.append(np.allclose(train(written, SETTING).x, train(plain, SETTING).x))

    previous = sys.gettrace()
    sys.settrace(at_prompt)
    try:
        (lambda: None)()
    finally:
        sys.settrace(previous)
    assert results == [True]
