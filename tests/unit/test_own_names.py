"""Former names stay out of the way of a user's own names and tools."""

import copy
import pickle
import pydoc
import subprocess
import sys
from dataclasses import dataclass

import pytest

import mpiddl
from mpiddl._compat import accept_former_names, apply_patches
from mpiddl.compression import BaseCompressor, Compressor
from mpiddl.problems.parts import Layer
from tests.launcher import ROOT, environment

pytestmark = pytest.mark.filterwarnings("error:mpiddl reads")


def in_the_class(base, name, value):
    return type("Mine", (base,), {name: value})()


def in_the_instance(base, name, value):
    instance = type("Mine", (base,), {})()
    setattr(instance, name, value)
    return instance


def in_a_field(base, name, value):
    cls = type("Mine", (base,), {"__annotations__": {name: object}})
    return dataclass(frozen=True)(cls)(value)


def in_a_mixin(base, name, value):
    return type("Mine", (type("Options", (), {name: value}), base), {})()


def assigned_later(base, name, value):
    cls = type("Mine", (base,), {})
    setattr(cls, name, value)
    apply_patches()
    return cls()


PLACES = in_the_class, in_the_instance, in_a_field, in_a_mixin, assigned_later


class OwnCompressor(BaseCompressor):
    encode = decode = wire_format = error_bound = None


class OwnLayer(Layer):
    forward = backward = None


@pytest.mark.parametrize("place", PLACES)
def test_an_option_with_a_former_name_gets_one_warning(place):
    with pytest.warns(UserWarning, match="Mine.linear as `allreducible`") as caught:
        compressor = place(OwnCompressor, "linear", True)
    assert len(caught) == 1
    assert compressor.allreducible
    assert not place(OwnCompressor, "evenly", True).allreducible


def test_a_duck_typed_object_gets_the_warning():
    with pytest.warns(UserWarning, match="Mine.linear as `allreducible`"):
        accept_former_names(in_the_instance(object, "linear", True), Compressor)


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("value", [3, None])
def test_a_value_never_replaces_a_method(place, value):
    original = place(OwnLayer, "begin", value)
    for layer in (original, copy.deepcopy(original)):
        assert layer.begin == value
        assert layer.initialize.__func__ is Layer.initialize


@pytest.mark.parametrize("place", PLACES)
def test_a_function_still_replaces_a_method(place):
    with pytest.warns(UserWarning, match="`initialize`"):
        layer = place(OwnLayer, "begin", lambda *_: "mine")
    assert layer.initialize() == "mine"


def test_completion_omits_former_names_and_help_marks_them():
    variant = mpiddl.Variant.parse("bsp / allreduce / int8 / whole / sgd:0.1")
    job = mpiddl.Run(variant, mpiddl.problem("breast_cancer", workers=2, seed=0), rounds=3)
    assert job.clocks == 3
    assert {"clocks", "rounds"} & set(dir(job)) == {"rounds"}

    text = pydoc.render_doc(Layer, renderer=pydoc.plaintext)
    assert "begin\n |      Former name of `initialize`" in text


def test_modules_with_former_names_are_pickled_by_name():
    import theory.cost

    for module in (mpiddl.problems.parts, theory.cost):
        assert pickle.loads(pickle.dumps(module)) is module


@pytest.mark.slow
@pytest.mark.parametrize("is_installation", [False, True])
@pytest.mark.parametrize("package", ["theory", "bench"])
def test_only_a_projects_own_folder_extends_a_package(tmp_path, package, is_installation):
    (tmp_path / package).mkdir()
    for name in ["__init__", "other", *["_compat"] * is_installation]:
        (tmp_path / package / f"{name}.py").touch()

    program = f"import sys; sys.path.append({str(tmp_path)!r}); import {package}.other"
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, env=environment(), capture_output=True
    )
    assert done.returncode == int(is_installation), done.stderr
