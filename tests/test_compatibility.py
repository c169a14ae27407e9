"""Programs that were written against any release keep working.

`released/api.json` has the releases' names, flags, tables, results and losses.
`released/0.1.0/objects.pickle` has variants and a straggler model, by the strings they were parsed
from. Neither may be regenerated.
"""

from __future__ import annotations

import inspect
import json
import pickle
import pkgutil
import pydoc
import re
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from enum import EnumType
from functools import wraps
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import CellType, FunctionType
from unittest import mock

import numpy as np
import pytest

import bench._compat
import mpiddl
import mpiddl._compat
import theory._compat
from bench.rules.result import RuleAnalysis
from mpiddl import stragglers
from mpiddl.architecture import architectures
from mpiddl.architecture.allreduce import AllReduce, AllReduceExchange
from mpiddl.architecture.pairwise import PairwiseExchange
from mpiddl.compression import ChannelState, compressors
from mpiddl.errors import ConfigurationError
from mpiddl.optim import optimizers
from mpiddl.optim.options import BaseOptimizerConfig
from mpiddl.problems.logistic import Logistic
from mpiddl.problems.parts import Sequential, run_to_completion
from mpiddl.problems.parts.masked import MaskedPrediction
from mpiddl.problems.parts.tanh import Tanh
from mpiddl.problems.penalty import NonconvexPenalty
from mpiddl.recipes import recipes
from mpiddl.runtime.agreement import digests
from mpiddl.short_names import NAMED_VARIANTS
from mpiddl.synchronization import synchronizations
from tests.launcher import ROOT, environment
from tests.released import api, samples, vocabulary
from theory.proof.axioms import AXIOMS

RELEASE = Path(__file__).parent / "released" / "0.1.0"
API = api.load()
MOVED = mpiddl._compat.MOVED | theory._compat.MOVED | bench._compat.MOVED
PACKAGES = ("mpiddl.", "theory.", "bench.")
RENAMED = mpiddl._compat.RENAMED | theory._compat.RENAMED | bench._compat.RENAMED


def python(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *map(str, arguments)]
    env = environment()
    return subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=300)


def accepts(function, recorded: str) -> bool:
    """Whether every call that fitted the `recorded` parameters fits `function`."""
    old = recorded.split()
    new = inspect.signature(function).parameters.values()
    new = [p for p in new if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    for owner in (function.__init__, function.__new__) if inspect.isclass(function) else [function]:
        current = getattr(owner, "__former_keywords__", {})
        old = [re.sub(r"\w+", lambda name, to=current: to.get(name[0], name[0]), p) for p in old]
    positional = [p.strip("=") for p in old if not p.startswith("*")]
    required = {p.strip("*") for p in old if not p.endswith("=")}
    return (
        [p.name for p in new if p.kind is not p.KEYWORD_ONLY][: len(positional)] == positional
        and {p.strip("*=") for p in old} <= {p.name for p in new}
        and {p.name for p in new if p.default is p.empty} <= required
    )


def resolve(module: str, name: str) -> object:
    """Return what a name stands for. A dataclass lacks an attribute for a required field."""
    owner, _, member = name.rpartition(".")
    if owner and member in getattr(resolve(module, owner), "__dataclass_fields__", ()):
        return getattr(resolve(module, owner), member, None)
    return pkgutil.resolve_name(f"{module}:{name}")


def broken(modules: dict[str, dict[str, list[str]]]) -> list[str]:
    """Return the names that are gone or whose parameters changed; PyTorch is optional."""
    found = []
    for module, names in modules.items():
        for name, signatures in names.items():
            try:
                value = resolve(module, name)
            except Exception as error:
                if getattr(error.__cause__ or error, "name", None) not in ("torch", "transformers"):
                    found.append(f"{module}:{name}: {error}")
                continue
            if isinstance(value, EnumType):  # its signature is Python's, and differs by version
                continue
            for recorded in signatures:
                if not accepts(value, recorded):
                    found.append(f"{module}:{name} no longer accepts ({recorded})")
    return found


def test_every_released_name_exists_and_accepts_its_parameters():
    assert broken(API["names"]) == []


def test_a_lost_attribute_of_a_result_is_reported(monkeypatch):
    fields = dict(RuleAnalysis.__dataclass_fields__)
    del fields["curve_confirmed"]
    monkeypatch.setattr(RuleAnalysis, "__dataclass_fields__", fields)
    (report,) = broken({"bench.rules.result": API["names"]["bench.rules.result"]})
    assert "RuleAnalysis.curve_confirmed" in report


def untypable(recorded: dict[str, dict[str, list[str]]]) -> list[str]:
    """Return the names that their table has lost, or whose options changed."""
    tables = vocabulary.tables()
    found = []
    for kind, names in recorded.items():
        for name, signatures in names.items():
            if name not in tables[kind]:
                found.append(f"the {kind} {name} is gone")
            elif not all(accepts(tables[kind][name], options) for options in signatures):
                found.append(f"the {kind} {name} no longer accepts {signatures}")
    return found


def test_every_released_recipe_theorem_and_other_typed_name_exists_with_its_options():
    assert untypable(API["tables"]) == []


def test_a_lost_recipe_short_name_or_option_is_reported(monkeypatch):
    remaining = {name: recipes[name] for name in recipes if name != "bmuf"}
    remaining["slowmo"] = lambda rate=0.1: None
    monkeypatch.setattr(recipes, "_components", remaining)
    monkeypatch.delitem(NAMED_VARIANTS, "local-16")
    lost, changed, short = untypable(API["tables"])
    assert (lost, short) == ("the recipe bmuf is gone", "the short name local-16 is gone")
    assert changed.startswith("the recipe slowmo no longer accepts")


def test_every_registry_is_among_the_recorded_tables():
    files = [file for package in vocabulary.PACKAGES for file in (ROOT / package).rglob("*.py")]
    source = "\n".join(file.read_text("utf-8") for file in files)
    registries = set(re.findall(r"^(\w+)\b.* = \w*Registry\(", source, re.MULTILINE))
    assert "recipes" in registries
    assert registries <= {path.partition(":")[2] for path in vocabulary.TABLES.values()}


# These run in a process of their own, since a trainer initializes MPI.
PRINT_UNREADABLE = """
from tests.released import api, vocabulary
invented = {"compare_rules": ["no_attribute"], "simulate.curve": ["no_key"], "no_call": ["x"]}
print(*vocabulary.unreadable(api.merged(api.load()["results"], invented)), sep="\\n")
"""
PRINT_SNAPSHOT = "import json; from tests.released import api; print(json.dumps(api.current()))"


@pytest.mark.slow
def test_every_released_attribute_and_key_of_a_result_can_be_read():
    done = python("-c", PRINT_UNREADABLE)
    assert done.returncode == 0, done.stderr
    controls = ["compare_rules: no_attribute", "no_call: x", "simulate.curve: no_key"]
    assert sorted(done.stdout.splitlines()) == controls


@pytest.mark.slow
def test_the_names_that_would_be_recorded_are_public_and_pass_the_check():
    pytest.importorskip("torch")
    done = python("-c", PRINT_SNAPSHOT)
    assert done.returncode == 0, done.stderr
    snapshot = json.loads(done.stdout)

    names = snapshot["names"]
    assert names["mpiddl"]["Trainer.step"][0].startswith("self ")
    assert "RuleAnalysis.curve_confirmed" in names["bench.rules.result"]
    assert "mpiddl.kernels" not in names
    assert broken(names) == []

    assert snapshot["tables"].keys() >= API["tables"].keys()
    assert untypable(snapshot["tables"]) == []
    assert snapshot["results"].keys() >= API["results"].keys()
    assert "--loss=softmax" in snapshot["flags"]["mpiddl.bench run"]


def test_recording_adds_to_the_snapshot_and_replaces_nothing():
    earlier = {"names": {"gone": [], "run": ["a"]}, "losses": {"bsp": 1.0}}
    later = {"names": {"new": [], "run": ["a", "a b="]}, "losses": {"bsp": 2.0}}
    names = {"gone": [], "new": [], "run": ["a", "a b="]}
    assert api.merged(earlier, later) == {"names": names, "losses": {"bsp": 1.0}}


def test_the_snapshot_and_the_list_of_commits_have_every_earlier_release():
    versions = re.findall(r"^## ([\d.]+) ", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.M)
    guide = (ROOT / "docs/maintain/releases.md").read_text("utf-8")
    earlier = set(versions) - {mpiddl.__version__}
    assert "0.1.0" in earlier
    assert earlier <= set(API["releases"])
    assert earlier <= set(re.findall(r"([\d.]+) `[0-9a-f]{8}`", guide))


@pytest.mark.slow
def test_importing_everything_gives_the_released_names_and_none_of_the_modules_imports():
    for module, released in API["names"].items():
        optional = "torch" in module or "gpt2" in module or "peers" in module
        if optional and not (find_spec("torch") and find_spec("transformers")):
            continue
        if module == "mpiddl.theory":  # its one name is an import, which no release passed on
            continue
        taken = {}
        exec(f"from {module} import *", taken)
        assert {name for name in released if "." not in name} <= taken.keys(), module
    for module in ("theory.catalogue.bsp", "bench.curves.study", "mpiddl.compression.topk"):
        taken = {}
        exec(f"from {module} import *", taken)
        assert not {"n", "np", "sp", "annotations"} & taken.keys(), module


@pytest.mark.slow
def test_importing_all_symbols_replaces_no_further_name_of_the_users():
    own = dict.fromkeys(["gc", "skew", "neg", "ss", "s1", "L1"], "the user's")
    taken = dict(own)
    exec("from theory.symbols import *", taken)

    assert own.items() <= taken.items()
    assert len(taken.keys() - {"__builtins__", *own}) == 73  # as in 0.14.0


def test_a_missing_module_a_missing_name_and_changed_parameters_are_reported():
    assert broken({"mpiddl.nowhere": {"Word": []}})
    assert broken({"mpiddl.compression.word": {"Nothing": []}})
    assert broken({"mpiddl": {"simulate": [*API["names"]["mpiddl"]["simulate"], "renamed"]}})


@pytest.mark.parametrize(
    ("function", "compatible"),
    [
        (lambda a, b=0, c=0, new=0: None, True),
        (lambda b, a=0, *, c=0: None, False),
        (lambda a, b, *, c=0: None, False),
        (lambda a, *, b=0, c=0: None, False),
        (lambda a, b=0: None, False),
        (lambda a, b=0, *, c=0, new: None, False),
    ],
)
def test_only_compatible_signatures_are_accepted(function, compatible: bool):
    assert accepts(function, "a b= *c=") == compatible


def lost_flags(released: list[str], current: list[str]) -> list[str]:
    """Return the flags that are gone, and the choices that a flag with choices has lost."""
    with_choices = {flag.partition("=")[0] for flag in current if "=" in flag}
    lost = [flag for flag in released if flag not in current]
    return [flag for flag in lost if "=" not in flag or flag.partition("=")[0] in with_choices]


@pytest.fixture(scope="module")
def flags() -> dict[str, list[str]]:
    return api.flags_of(API["flags"])


@pytest.mark.slow
@pytest.mark.parametrize("command", API["flags"])
def test_every_released_flag_exists(flags, command: str):
    released = [*API["flags"][command], "--never-existed"]
    assert lost_flags(released, flags[command]) == ["--never-existed"]


def test_a_lost_choice_is_reported_unless_its_flag_takes_any_text():
    released = ["--loss", "--loss=logistic", "--loss=softmax"]
    assert lost_flags(released, ["--loss", "--loss=logistic"]) == ["--loss=softmax"]
    assert lost_flags(released, ["--loss"]) == []


@pytest.mark.slow
@pytest.mark.parametrize("variant", API["losses"])
def test_training_reaches_the_recorded_loss(variant: str):
    def loss(seed: int) -> float:
        problem = mpiddl.problem("breast_cancer", workers=4, seed=seed)
        job = mpiddl.Run(mpiddl.Variant.parse(variant), problem, clocks=20)
        return mpiddl.simulate(job)[0].curve["loss"][-1]

    recorded = pytest.approx(API["losses"][variant], abs=1e-9)  # BLAS kernels round differently
    assert loss(seed=0) == recorded
    assert loss(seed=1) != recorded


@pytest.fixture
def results(tmp_path: Path) -> Path:
    return samples.unpack("0.1.0/results", tmp_path)


@pytest.mark.slow
def test_report_opens_released_results(results: Path):
    done = python("-m", "mpiddl.bench", "report", results)
    assert done.returncode == 0, done.stderr
    assert "breast_cancer" in (results / "report.html").read_text("utf-8")


@pytest.mark.slow
def test_replay_opens_released_results(results: Path):
    done = python("-m", "mpiddl.bench", "replay", results)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "asp" in done.stdout
    assert "Traceback" not in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "file"), [("report", "table.json"), ("replay", "replays/asp--breast_cancer.json")]
)
def test_damaged_results_are_rejected(results: Path, command: str, file: str):
    (results / file).write_text('{"other": 1}', "utf-8")
    done = python("-m", "mpiddl.bench", command, results)
    assert done.returncode == 2
    assert Path(file).name in done.stderr


@pytest.mark.slow
def test_every_former_path_imports_and_hides_no_file():
    for former, (_, renamed) in MOVED.items():
        path = ROOT / former.replace(".", "/")
        assert not path.with_suffix(".py").exists()
        assert not (path / "__init__.py").exists()
        needs_torch = former.startswith(("bench.peers", "mpiddl.pytorch"))
        if needs_torch and not find_spec("torch"):
            continue
        module = import_module(former)
        assert [name for name in [*module.__all__, *renamed] if not hasattr(module, name)] == []


@pytest.mark.slow
def test_every_former_name_leads_to_a_current_one_and_hides_none():
    # Import the subclasses that the rows of a base class cover.
    assert [*architectures, *compressors, *synchronizations]
    wrong = []
    for path, names in RENAMED.items():
        module, _, inner = path.partition(":")
        name, _, method = inner.partition(".")
        try:
            owner = pkgutil.resolve_name(f"{module}:{name}")
        except (ImportError, ConfigurationError):
            assert "torch" in path or "peers" in path
            continue
        if inspect.ismodule(owner):
            known = {old for old in names if hasattr(owner, old) and old not in vars(owner)}
        else:
            related = [*owner.__mro__, *owner.__subclasses__()] if inspect.isclass(owner) else []
            sources = [owner, *(cls for cls in related if cls.__module__.startswith(PACKAGES))]
            used = set(re.findall(r"\w+", "".join(map(inspect.getsource, sources))))
            known = {old for old in names if names[old] in used}
            if inspect.isclass(owner) and not method:
                known = {old for old in known if hasattr(vars(owner).get(old), "target")}
        wrong += [f"{path}: {old}" for old in names if old not in known]
    assert wrong == []


def test_a_former_path_needs_its_row_in_the_table(monkeypatch):
    monkeypatch.delitem(sys.modules, "mpiddl.ledger", raising=False)
    monkeypatch.delitem(mpiddl._compat.MOVED, "mpiddl.ledger")
    with pytest.raises(ModuleNotFoundError):
        import_module("mpiddl.ledger")


@pytest.mark.slow
def test_former_paths_work_as_the_first_imports_of_a_program():
    done = python(
        "-c",
        "import theory.events, bench.step.lane\n"
        "from mpiddl.compression.word import *\n"
        "print(theory.events.schedule.__module__, bench.step.lane.step.__module__, Word.__name__)",
    )
    assert done.stdout.split() == [
        "theory.testbed.recursions.events",
        "bench.perfmodel.step",
        "BaseCompressor",
    ], done.stderr


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("mpiddl.architecture.arrivals:Arrivals", "mpiddl.architecture.server:AsyncServer"),
        ("mpiddl.compression.word:Memory", "mpiddl.compression:BaseChannel"),
        ("theory.sharing:run", "theory.testbed.recursions.decentralized:run_push_sum"),
        ("theory.trials.bsp:trials", "theory.catalogue.bsp:trials"),
        ("bench.step.lane:step", "bench.perfmodel.step:predict_step"),
    ],
)
def test_patching_a_former_path_patches_the_current_object(former: str, current: str):
    original = pkgutil.resolve_name(current)
    assert pkgutil.resolve_name(former) is original
    with mock.patch(former.replace(":", ".")) as patched:
        assert pkgutil.resolve_name(current) is patched
    assert pkgutil.resolve_name(current) is original
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(former.replace(":", "."), patched)
        assert pkgutil.resolve_name(current) is patched
    assert pkgutil.resolve_name(current) is original


def test_a_merged_module_keeps_its_own_table():
    from theory.catalogue.ef_convex import THEOREMS

    assert [theorem.name for theorem in THEOREMS] == ["ef-sgd-convex", "ef-sgd-sc"]


def test_released_pickles_load(monkeypatch):
    stored = (RELEASE / "objects.pickle").read_bytes()
    objects = pickle.loads(stored)
    assert objects.pop("slow:0.001") == stragglers.parse("slow:0.001", 0)
    assert len(objects) == 6
    assert objects == {text: mpiddl.Variant.parse(text) for text in objects}
    monkeypatch.delattr("mpiddl.optim.Seats")
    with pytest.raises(AttributeError, match="Seats"):
        pickle.loads(stored)


@pytest.mark.parametrize("names", [("ahead", "behind"), ("forward", "backward")])
def test_a_layer_may_override_either_pair_of_methods(names: tuple[str, str]):
    def forward(self, w, a):
        return getattr(Tanh, names[0])(self, w, 2 * a)

    def backward(self, w, kept, e, g):
        return getattr(Tanh, names[1])(self, w, kept, 2 * e, g)

    model = Sequential(type("Steeper", (Tanh,), {names[0]: forward, names[1]: backward})())
    x = np.array([[0.3]])
    y, kept = run_to_completion(model.ahead([], x))
    assert y == pytest.approx(np.tanh(2 * x))
    assert run_to_completion(model.behind([], kept, np.ones_like(x), [])) == pytest.approx(
        2 / np.cosh(2 * x) ** 2
    )


@pytest.mark.parametrize(
    ("name", "part", "recorded", "renamed"),
    [
        ("logistic_nonconvex", "the penalty", "334153e05f4bb567", NonconvexPenalty),
        ("hamlet_encoder", "the model", "1ebde71cbd1ee5b7", MaskedPrediction),
        ("hamlet_encoder", "the layers", "853241d74519ac8e", MaskedPrediction),
    ],
)
def test_a_renamed_class_keeps_the_hash_in_checkpoints(monkeypatch, name, part, recorded, renamed):
    problem = mpiddl.problem(name, workers=3, seed=0)
    assert digests(problem)[part] == recorded
    monkeypatch.delattr(renamed, "stored_name")
    assert digests(problem)[part] != recorded


def test_a_problem_and_a_penalty_may_define_their_gradients_as_slopes():
    class Penalty:
        def slope(self, x):
            return 3 * x

    class Flat(Logistic):
        def _slope(self, v, x, scale, out):
            out[...] = 1

    problem = Flat(np.ones((4, 2)), 1, 0, penalty=Penalty())
    assert problem.full_gradient(np.array([1.0, 2.0])).tolist() == [4, 7]


def test_a_proxy_may_delegate_former_names_to_a_duck():
    class Duck:
        def send(self, v):
            return 2 * v

    class Proxy:
        def __getattr__(self, name):
            return getattr(Duck(), name)

    assert mpiddl._compat.accept_former_names(Proxy(), ChannelState).encode_message(3) == 6


def test_a_hot_method_runs_with_the_names_of_its_source():
    assert "through_round" in inspect.unwrap(AllReduceExchange.pull).__code__.co_varnames
    assert "at_least" in AllReduceExchange.pull.__code__.co_varnames  # no slow **kwargs
    assert "through_round" in inspect.signature(AllReduceExchange.pull).parameters


def test_help_shows_the_current_names_and_the_former_keywords_work():
    shown = pydoc.render_doc(mpiddl.Run, renderer=pydoc.plaintext)
    in_one_line = re.sub(r"\n \| {6}", " ", shown)  # newer Pythons wrap a long signature
    assert re.search(r"__init__\( ?self, variant.* rounds:.* eval_every:", in_one_line)
    assert re.search(r"clocks\s+\|\s+Former name of `rounds`", shown)
    assert not re.search(r"\b(clocks|every|script|ends): ", shown)
    arguments = (
        mpiddl.Variant.parse("bsp / allreduce / identity / whole / sgd:0.5"),
        mpiddl.problem("least_squares", 2),
    )
    assert mpiddl.Run(*arguments, clocks=7, every=2) == mpiddl.Run(*arguments, 7, eval_every=2)


def test_every_declared_former_keyword_reaches_its_parameter():
    """Call a copy of each wrapper, whose wrapped function only returns the keywords it gets."""
    called = 0
    members = []
    for module in {path.partition(":")[0] for path in RENAMED}:
        with suppress(ImportError, ConfigurationError):  # PyTorch is optional
            members += vars(import_module(module)).values()
    members += [value for cls in members if inspect.isclass(cls) for value in vars(cls).values()]
    for wrapper in {member for member in members if type(member) is FunctionType}:
        if "_plain" not in vars(wrapper):
            continue
        if "protocols" in wrapper.__code__.co_freevars:  # an entry point has a second wrapper
            wrapper = wrapper.__wrapped__
        cells = dict(zip(wrapper.__code__.co_freevars, wrapper.__closure__, strict=True))
        cells["function"] = CellType(dict)
        copy = FunctionType(wrapper.__code__, wrapper.__globals__, closure=tuple(cells.values()))
        for former, current in wrapper.__former_keywords__.items():
            assert copy(**{former: 1}) == {current: 1}, wrapper
            called += 1
    assert called > 300


def test_the_exchanges_keep_their_released_attributes(monkeypatch):
    exchanges = []
    for cls in (AllReduceExchange, PairwiseExchange):

        def push(self, *arguments, original=cls.push):
            exchanges.append(self)
            return original(self, *arguments)

        monkeypatch.setattr(cls, "push", push)
    for variant in ("bsp", "asp / pairwise:ring"):
        mpiddl.simulate(mpiddl.Run(mpiddl.Variant.parse(variant), mpiddl.problem("iso", 3), 7))
    allreduce, pairwise = exchanges[0], exchanges[-1]
    assert (allreduce.dense, pairwise.end) == (None, 7)
    allreduce.dense = mean = object()
    assert allreduce.averager.persistent is mean


def test_the_falling_step_size_keeps_its_released_attributes():
    from bench.verify.server import Falling

    falling = Falling(mpiddl.problem("iso", 3), first=0.5, workers=2)
    assert (falling.first, falling.taking) == (0.5, 2)


def test_a_former_axiom_is_found_by_every_kind_of_lookup():
    assert "apart" in AXIOMS
    assert AXIOMS.get("apart") is AXIOMS["apart"] is AXIOMS["view_error"]
    assert AXIOMS.get("no such axiom", 0) == 0


def test_a_subclass_of_an_optimizer_may_lack_an_optional_member():
    class Mine(optimizers["clipped"]):
        pass

    config = mpiddl._compat.accept_former_names(Mine(0.1), BaseOptimizerConfig)
    assert not getattr(config, "outer_is_identity", False)
    assert "outer_is_identity" not in vars(Mine)


def test_an_override_that_wraps_a_method_with_former_keywords_is_called():
    calls = []

    class Logged(AllReduce):
        @wraps(AllReduce.open)
        def open(self, *args, **kwargs):
            calls.append(self)
            return super().open(*args, **kwargs)

    variant = replace(mpiddl.Variant.parse("bsp"), architecture=Logged())
    mpiddl.simulate(mpiddl.Run(variant, mpiddl.problem("iso", 2), rounds=1))
    assert len(calls) == 2
