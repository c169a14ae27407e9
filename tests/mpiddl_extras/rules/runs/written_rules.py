"""Load rules from a module or from a few lines of text, and train them on a small problem."""

import mpiddl
from bench.inputs import plugins
from mpiddl_extras.rules.runs.loading import Graphs, rules_of
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.training import train
from tests.mpiddl_extras.rules.runs.survey_variants import RING

ROUNDS = 12

PROBLEM = mpiddl.problem("breast_cancer", 5, 0, sharding="sorted", batch=4)
SETTING = Setting(PROBLEM, 0.1, ROUNDS)


def rules_in(module, setting=SETTING, graph=RING, compressor="topk:0.25"):
    if isinstance(module, str):
        module = plugins.execute("mine.py", module)
    return {rule.name: rule for rule in rules_of(module, setting, Graphs(graph), compressor)}


def source_of(body, last="state.x -= lr * worker.mean(g)"):
    """Return a file whose line 4 begins `body`."""
    lines = ["global t; g = worker.grad(state.x)", *body.split("\n"), last]
    head = "import copy, math, random, numpy as np; t = 0\ndef mine(worker, state, lr):\n"
    return head + "".join(f"    {line}\n" for line in lines)


def trained(body, setting=SETTING, **options):
    return train(rules_in(source_of(body, **options), setting)["mine"], setting)
