"""What users type and read besides the names that they import. api.py records it.

They type the keys of tables, such as a recipe's name and options, and they read the attributes and
keys of what public calls return.
"""

import pkgutil
import re
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path

import numpy as np

import mpiddl

ROOT = Path(mpiddl.__file__).parents[1]
PACKAGES = ("mpiddl", "theory", "bench")
TABLES = {  # the snapshot has the kinds, so a table may move
    "all-gather": "mpiddl.comm.collectives:allgathers",
    "all-reduce": "mpiddl.comm.collectives:allreduces",
    "architecture": "mpiddl.architecture:architectures",
    "claim": "bench.claims:claims",
    "compressor": "mpiddl.compression:compressors",
    "graph": "mpiddl.architecture.topology:topologies",
    "memory": "mpiddl.compression:channel_types",
    "model": "bench.perfmodel.models:MODELS",
    "network": "bench.perfmodel.cluster:NETWORKS",
    "optimizer": "mpiddl.optim:optimizers",
    "part of links": "bench.commands.links.command:RUNNERS",
    "problem": "mpiddl.problems:problems",
    "recipe": "mpiddl.recipes:recipes",
    "rule": "mpiddl.rules.runtime.names:SHIPPED",
    "rung": "mpiddl.recipes.ladder:RUNGS",
    "schedule": "mpiddl.schedule:schedules",
    "short name": "mpiddl.short_names:NAMED_VARIANTS",
    "step-size factor": "mpiddl.optim.rates:rate_factors",
    "straggler model": "mpiddl.stragglers:stragglers",
    "synchronization": "mpiddl.synchronization:synchronizations",
    "synonym": "mpiddl.registry:SYNONYMS",
    "theorem": "theory.catalogue:THEOREMS",
}


def tables():
    """Return every table of typed names, by kind."""
    from bench.perfmodel.cluster import bundled_clusters

    targets = re.findall(r"^([a-z][\w-]*):", (ROOT / "Makefile").read_text("utf-8"), re.M)
    found = {kind: pkgutil.resolve_name(path) for kind, path in TABLES.items()}
    return found | {"cluster": bundled_clusters(), "make target": dict.fromkeys(targets)}


def symbols_of(formula):
    """Return the names that `formula.subs` takes, as the keys of a dict."""
    return dict.fromkeys(map(str, formula.free_symbols))


def training():
    problem = mpiddl.problem("breast_cancer", 2, 0)
    yield "problem", problem
    yield "problem.constants", problem.constants
    yield "problem.layout", problem.layout

    variant = mpiddl.Variant.parse("bsp")
    yield "Variant.parse", variant

    job = mpiddl.Run(variant, problem, 2)
    result = mpiddl.simulate(job)[0]
    yield "Run", job
    yield "simulate", result
    yield "simulate.curve", result.curve

    seen = []
    mpiddl.simulate(job, callback=seen.append)
    yield "simulate: the callback's argument", seen[0]


def sessions():
    with mpiddl.Trainer(np.ones(2), "bsp") as trainer:
        yield "Trainer", trainer
    yield "SharedGradient", mpiddl.SharedGradient((2,), np.float32)


def pytorch_sessions():
    import torch

    import mpiddl.pytorch

    model = torch.nn.Linear(2, 2)
    inner = torch.optim.SGD(model.parameters(), 0.1)
    with mpiddl.pytorch.DistributedOptimizer(model, inner, "bsp / allreduce") as optimizer:
        yield "DistributedOptimizer", optimizer

    data = torch.utils.data.TensorDataset(torch.ones(2, 2), torch.arange(2))
    loader = torch.utils.data.DataLoader(data)
    yield "TorchProblem", mpiddl.pytorch.TorchProblem(model, torch.nn.CrossEntropyLoss(), loader, 2)

    with mpiddl.pytorch.RuleOptimizer(torch.nn.Linear(2, 2), "sgd", lr=0.1) as optimizer:
        yield "RuleOptimizer", optimizer


def analysis():
    def sgd(worker, state, lr):
        state.x -= lr * worker.mean(worker.grad(state.x))

    result = mpiddl.analyse_rule(sgd, workers=2, steps=8)
    yield "analyse_rule", result
    yield "analyse_rule.curve", result.curve
    yield "analyse_rule.as_dict", result.as_dict()
    yield "analyse_rule.formulas", result.formulas
    yield "analyse_rule.formulas.noise_floor", symbols_of(result.formulas.noise_floor)
    yield "analyse_rule.properties", result.properties
    yield "analyse_rule.properties: one", result.properties["bias"]
    yield "analyse_rule.constants", result.constants


def curves():
    result = mpiddl.compare_curves("bsp", workers=2, steps=8)
    yield "compare_curves", result
    yield "compare_curves.curve", result.curve


def comparison():
    options = {"workers": 2, "steps": 8, "runs": 4}
    result = mpiddl.compare_rules(["sgd"], **options)
    yield "compare_rules", result
    yield "compare_rules.rows: one", result.rows[0]
    yield "compare_rules.curves: one", result.curves["sgd"]
    yield "compare_rules.as_dict", result.as_dict()

    by_final = mpiddl.compare_rules(["sgd"], rank_by="final", **options)
    yield "compare_rules.rows: one, ranked by the final result", by_final.rows[0]


def proofs():
    proof = mpiddl.prove_rule("sgd", lr=0.5)
    yield "prove_rule", proof
    yield "prove_rule.bound", symbols_of(proof.bound)
    yield "prove_rule.worst_case", proof.worst_case
    yield "prove_rule.worst_case.problems", proof.worst_case.problems
    yield "prove_rule.worst_case.problems: one", proof.worst_case.problems["rate"]

    nonconvex = mpiddl.prove_rule("sgd", losses="nonconvex")
    yield "prove_rule.bound, nonconvex", symbols_of(nonconvex.bound)


def theorems():
    from theory.catalogue import THEOREMS
    from theory.questions.ask import ask

    yield "THEOREMS: one", THEOREMS["bsp-convex"]
    for name, theorem in THEOREMS.items():
        yield f"THEOREMS: the symbols of {name}", dict.fromkeys(theorem.symbol_names)
    yield "ask", ask("bsp-convex", 0.01, L=1, R2=1, sigma2=1, n=8)
    yield "theory_of", mpiddl.theory_of("sgd")


CALLS = [training, sessions, analysis, curves, comparison, proofs, theorems]
NEED_PYTORCH = ("DistributedOptimizer", "TorchProblem", "RuleOptimizer")


def results():
    """Make each public call once, and yield a label with each object that a user can then read."""
    for call in [*CALLS, pytorch_sessions] if find_spec("torch") else CALLS:
        yield from call()


def members_of(cls):
    """Return the public fields, properties and methods that this project gives a class."""
    names = set()
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in PACKAGES:
            names |= {*vars(base), *vars(base).get("__dataclass_fields__", ())}
    return {name for name in names if not name.startswith("_")}


def readable_names(result):
    """Return the keys of a mapping, or the public attributes of any other object."""
    if isinstance(result, Mapping):
        return sorted(result)
    assigned = {name for name in getattr(result, "__dict__", ()) if not name.startswith("_")}
    # `dir` leaves out former names, which the snapshot has from their own releases.
    return sorted((members_of(type(result)) | assigned) & set(dir(result)))


def is_readable(result, name):
    """Whether a program can read this key or attribute, also as a former name."""
    try:
        result[name] if isinstance(result, Mapping) else getattr(result, name)
    except (KeyError, AttributeError):
        return False
    return True


def unreadable(recorded):
    """Return the recorded attributes and keys that today's results lack; PyTorch is optional."""
    lost = dict(recorded)  # a result that is not made again has lost all its names
    for label, result in results():
        lost[label] = [name for name in recorded.get(label, ()) if not is_readable(result, name)]

    skipped = () if find_spec("torch") else NEED_PYTORCH
    return [f"{label}: {name}" for label in lost if label not in skipped for name in lost[label]]
