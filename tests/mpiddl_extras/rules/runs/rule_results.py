"""Run the made-up files of rule_files.py."""

import os
import sys
import tempfile
from pathlib import Path
from types import ModuleType

import numpy as np

WRONG = "another algorithm"
REFUSED = "refused: "
REFUSALS = {"NoProofError", "ConfigurationError"}


def load(source, folder):
    """Run `source` as an imported file, and return its module."""
    name = f"made_up_{len(os.listdir(folder))}"
    path = Path(folder, f"{name}.py")
    path.write_text(source)
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = str(path)
    exec(compile(source, path, "exec"), vars(module))
    return module


def rule_result(module):
    """Return numbers from the final model of `written`, or WRONG if `plain` has another."""
    from mpiddl.problems.network import NeuralNetwork
    from mpiddl.problems.parts import Sequential
    from mpiddl.problems.parts.dense import Dense
    from mpiddl_extras.rules.runs.loading import Graphs, rules_of
    from mpiddl_extras.rules.runs.setting import Setting
    from mpiddl_extras.rules.runs.training import train

    rows = np.random.default_rng(0).normal(size=(48, 4))
    rows[:, -1] = rows[:, 0] > rows[:, 1]
    problem = NeuralNetwork("small", 3, 0, rows, rows, Sequential(Dense(3, 4), Dense(4, 2)), 0.01)
    setting = Setting(problem, 0.1, 5)
    rules = rules_of(module, setting, Graphs("ring,gamma=0.5"), "topk:0.25")
    written, plain = (train(rule, setting).x for rule in rules)
    return written[:3].tolist() if np.allclose(written, plain, rtol=1e-9) else WRONG


def proof_result(module):
    """Return how many rounds a proof reads of `written`. It raises if the rule is not covered."""
    from mpiddl_extras.rules.checker.algorithm import read_algorithm
    from mpiddl_extras.rules.runs.prove import question_of
    from tests.mpiddl_extras.rules.prover.strongly_convex_checks import OPTIONS

    rule = question_of("written", module.written, OPTIONS).rule
    return [len(read_algorithm(rule, 4, 0.1).reading.rounds)]


def results_of(sources, result_of):
    """Return a list of numbers for each source, or a text if it fails or is refused."""
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        for name, source in sources.items():
            try:
                results[name] = result_of(load(source, folder))
            except Exception as error:
                is_deliberate = REFUSALS & {cls.__name__ for cls in type(error).__mro__}
                prefix = REFUSED if is_deliberate else f"{type(error).__name__}: "
                results[name] = f"{prefix}{error}"
    return results
