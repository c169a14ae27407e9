"""The mechanism of `mpiddl._compat`, on a small package with one former name of each kind."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import pickle
import subprocess
import sys
from importlib import import_module
from types import SimpleNamespace
from unittest import mock

import pytest

from mpiddl._compat import accept_former_names, apply_patches
from tests.launcher import HANG, ROOT, environment

FILES = {
    "__init__.py": """
from mpiddl._compat import install
install(
    {"sample.old": ("sample.tools", {}), "sample.old.first": ("sample.tools.one", {"OLD": "NEW"})},
    {
        "sample.core": {"Word": "Codec", "twice": "double", "FAR": "sample.tools.one:NEW"},
        "sample.core:double": {"lane": "bucket"},
        "sample.core:Codec": {"say": "encode", "share": "ratio", "made": "create"},
        "sample.core:Codec.__init__": {"share": "ratio"},
        "sample.core:Codec.encode": {"word": "message"},
        "sample.core:Codec.reset": {"lane": "bucket"},
        "sample.core:first": {"line": "state"},
        "sample.core:Spec": {"share": "ratio"},
        "sample.core:Pair": {"said": "value"},
    },
)
""",
    "core.py": """
from dataclasses import dataclass
from typing import NamedTuple
__all__ = ["Spec"]

def double(bucket): return 2 * bucket
def first(state, /, other=0): return (lambda: state)()
def quadruple(x): return double(double(x))

class Codec:
    def __init__(self, ratio=1): self.ratio = ratio
    def encode(self, message): return message * self.ratio
    def reset(self, *, bucket): return bucket
    def run(self): return self.encode(1), self.reset(bucket=0)
    @classmethod
    def create(cls): return cls()

class Negated(Codec):
    def encode(self, message): return -super().encode(message)

@dataclass(frozen=True)
class Spec:
    ratio: float = 1.0

class Pair(NamedTuple):
    key: int
    value: int
""",
    "tools/__init__.py": "",
    "tools/__main__.py": "import sys; print(__name__, *sys.argv[1:])",
    "tools/one.py": """
from dataclasses import dataclass
from sample.core import Spec
NEW = 1

@dataclass(frozen=True)
class Seeded(Spec):
    seed: int = 0

if __name__ == "__main__":
    print("one")
""",
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    root = tmp_path_factory.mktemp("former")
    for name, text in FILES.items():
        (root / "sample" / name).parent.mkdir(exist_ok=True)
        (root / "sample" / name).write_text(text, "utf-8")
    sys.path.insert(0, str(root))
    yield root
    sys.path.remove(str(root))


@pytest.fixture
def core(folder):
    return import_module("sample.core")


def test_one_row_covers_a_package_and_its_submodules(core):
    assert import_module("sample.old.one").Seeded is import_module("sample.tools.one").Seeded
    assert import_module("sample.old.first").OLD == import_module("sample.old").one.NEW
    with mock.patch("sample.old.one.NEW", 5):
        assert import_module("sample.tools.one").NEW == 5
    for missing in ("sample.old.two", "sample.old.one.two"):
        with pytest.raises(ModuleNotFoundError, match=missing):
            import_module(missing)


@pytest.mark.parametrize(("module", "printed"), [("old", "__main__ x"), ("old.one", "one")])
def test_a_former_module_runs_as_a_program(folder, module: str, printed: str):
    env = environment() | {"PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", f"sample.{module}", "x"]
    done = subprocess.run(
        command, cwd=folder, env=env, capture_output=True, text=True, timeout=HANG
    )
    assert done.stdout.strip() == printed, done.stderr


def test_former_names_of_a_module_are_imported_and_patched(core):
    namespace: dict = {}
    exec("from sample.core import *", namespace)
    assert (namespace["Word"], namespace["FAR"]) == (core.Codec, 1)
    assert "quadruple" not in namespace
    with mock.patch("sample.core.twice", lambda x: x):
        assert core.quadruple(1) == 1
    assert core.quadruple(1) == 4
    assert not hasattr(core, "thrice")


def test_former_keywords_are_accepted_and_reported(core):
    assert core.twice(lane=1) == core.double(bucket=1) == 2
    assert core.Word(share=2).say(word=3) == core.Codec(ratio=2).encode(message=3) == 6
    assert core.Negated().say(word=3) == -3
    assert core.Codec().reset(lane=4) == 4
    assert list(inspect.signature(core.Codec.say).parameters) == ["self", "message"]
    assert list(inspect.signature(core.Codec).parameters) == ["ratio"]
    assert core.Codec.__init__.__former_keywords__ == {"share": "ratio"}
    with pytest.raises(TypeError):
        core.double(other=1)


def test_the_current_spelling_of_a_method_is_not_wrapped(core):
    assert not hasattr(core.Codec.encode, "__wrapped__")
    assert not hasattr(core.Negated.encode, "__wrapped__")


def test_a_positional_only_parameter_keeps_its_name_and_its_former_keyword(core):
    assert core.first(1) == core.first(line=1, other=2) == 1
    code = core.first.__wrapped__.__code__
    assert set(core.first.__former_keywords__.values()) <= set(code.co_varnames)


def test_former_attributes_are_read_written_and_patched(core):
    codec = core.Negated.made()
    codec.share = 3
    assert vars(codec) == {"ratio": 3}
    assert codec.share == 3
    with mock.patch.object(codec, "say", return_value="patched"):
        assert codec.run()[0] == "patched"
    assert codec.run()[0] == -3


@pytest.mark.parametrize("mixin", [False, True])
@pytest.mark.parametrize("called", ["say", "encode"])
@pytest.mark.parametrize("defined", ["say", "encode"])
def test_subclasses_override_and_call_either_spelling(core, defined: str, called: str, mixin: bool):
    def method(self, word):
        return 10 + getattr(super(holder, self), called)(word)

    holder = type("Holder", () if mixin else (core.Negated,), {defined: method})
    custom = type("Custom", (holder, core.Negated), {})(2)
    assert custom.run()[0] == custom.say(1) == custom.encode(1) == 8


def test_an_override_may_keep_former_keywords(core):
    class Custom(core.Codec):
        def reset(self, *, lane):
            return super().reset(lane=lane + 1)

    assert Custom().run()[1] == Custom().reset(lane=0) == 1


def test_fields_keep_their_former_names(core):
    seeded = import_module("sample.tools.one").Seeded
    assert dataclasses.replace(seeded(share=0.5), share=0.25) == seeded(ratio=0.25)
    assert list(inspect.signature(seeded).parameters) == ["ratio", "seed"]
    assert core.Pair(1, said=2)._replace(said=3).said == core.Pair(1, value=3).value
    with pytest.raises(dataclasses.FrozenInstanceError):
        core.Spec().share = 2


def test_a_dataclass_may_redefine_a_former_field(core):
    @dataclasses.dataclass(frozen=True)
    class Custom(core.Spec):
        share: float = 0.1
        extra: int = 0

    assert (Custom().ratio, Custom(0.2, 1).share, Custom(share=0.3).ratio) == (0.1, 0.2, 0.3)


def test_pickles_with_former_names_load(core):
    for value in (core.Spec(0.5), core.Codec(0.5)):
        stored = pickle.dumps(value, 0).replace(b"ratio", b"share").replace(b"Codec", b"Word")
        assert vars(pickle.loads(stored)) == vars(copy.copy(value)) == {"ratio": 0.5}


def test_duck_typed_objects_are_adopted(core):
    class Duck:
        def __init__(self):
            self.share = 2

        def say(self, word):
            return -word

    assert not hasattr(Duck(), "encode")
    for duck in (Duck(), SimpleNamespace(share=2, say=lambda word: -word)):
        assert accept_former_names(duck, core.Codec) is duck
        assert (duck.encode(1), duck.ratio) == (-1, 2)


@pytest.mark.parametrize("owner", ["Codec", "Inheriting"])
def test_a_class_may_be_patched_under_a_former_name(core, owner: str):
    inheriting = type("Inheriting", (core.Codec,), {})
    cls = inheriting if owner == "Inheriting" else core.Codec
    original, members = cls.say, dict(vars(cls))
    with mock.patch.object(cls, "say", lambda self, word: 5 + original(self, word=word)):
        apply_patches()
        assert cls().run() == (6, 0)
        assert cls().encode(message=2) == cls().say(word=2) == 7
        assert core.Negated().run()[0] == (-6 if owner == "Codec" else -1)
    assert cls().run() == (1, 0)
    assert dict(vars(cls)) == members


def test_a_class_may_be_assigned_to_under_a_former_name(core, monkeypatch):
    monkeypatch.setattr(core.Codec, "made", classmethod(lambda cls: cls(3)))
    apply_patches()
    assert core.Negated.create().run()[0] == -3


def test_a_class_that_defines_both_names_is_not_patched(core):
    class Both(core.Codec):
        def encode(self, message):
            return 7

        def say(self, word):
            return self.encode(word) + 1

    apply_patches()
    assert (Both().encode(0), Both().say(0)) == (7, 8)
