"""The rule that a variant writes is the algorithm that trains, or the variant is refused."""

import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture.gossip import Gossip
from mpiddl.recipes import recipes
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.runs.derived import (
    NoRuleError,
    derived_rule,
    function_from,
    shared_name_note,
)
from mpiddl_extras.rules.runs.derived.writing import SHAPES, RuleWriter
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import run_directly
from tests.sampling import sweep

LR = 0.02
ROUNDS = 24


def problem_of(workers, seed=5):
    """Logistic regression, which is not what a derivation compares on."""
    return mpiddl.problem("breast_cancer", workers, seed)


def distance(function, variant, problem):
    """Return the largest difference between the workers' models under the rule and the library."""
    trained = np.full((ROUNDS + 1, problem.workers, problem.layout.size), np.nan)

    def keep(progress):
        trained[progress.round - 1, progress.rank] = progress.x

    mpiddl.simulate(mpiddl.Run(variant, problem, ROUNDS + 1, curve=False), callback=keep)
    setting = Setting(problem, LR)
    rule = make_rule("rule", function, setting, Graphs("ring,gamma=0.5"), "topk:0.25")
    models = [one.models for one in islice(run_directly(rule, setting.workload, LR), ROUNDS)]
    return abs(models - trained[:-1]).max() / abs(trained).max()


def rule_on(problem, name):
    return derived_rule(name, problem.workers, Setting(problem, LR).workload.shapes)


def random_variant(rng):
    def pick(*choices):
        return rng.choice(choices)

    def share():
        return round(rng.uniform(0.2, 0.9), 2)

    def optimizer(rate):
        momentum = f"momentum:{rate},beta={share()},nesterov={pick('yes', 'no')}"
        rare = pick(f"sgd:{rate},weight_decay=0.1", f"sgd:{rate}@warmup:4", f"quasi_global:{rate}")
        adam = f"adam:{rate},beta1={share()},beta2={share()},eps=0.5"
        return pick(*[f"sgd:{rate}"] * 3, momentum, momentum, adam, rare)

    period = rng.randint(1, 4)
    sync = pick(
        "bsp",
        "bsp",
        f"local:{period}",
        f"ssp:{rng.randint(0, 3)},period={period}",
        f"post_local:{period},after={rng.randint(0, 18)}",
        f"growing:4,every={rng.randint(1, 9)}",
    )
    graph = pick("ring", "complete", "star", "exponential", "one_peer_exponential")
    graph += pick("", f",gamma={share()}") + pick("", "", ",weights=metropolis")
    architecture = pick(
        "allreduce",
        f"allreduce:{pick('ring', 'tree', 'auto')},reduce={pick('gather', 'scatter', 'auto')}",
        f"ps:servers={rng.randint(0, 2)}" + pick("", "", "", ",down=fp16", ",backup=1"),
        f"gossip:{graph},order={pick('atc', 'cta')}",
        f"{pick('d2', 'tracking', 'dcd')}:{graph}",
        f"easgd:{share()},servers={rng.randint(0, 2)}",
    )
    memory = pick("", "ef+", f"ef:{share()}+", "efg+", "diff+", "diana+", f"ecq:{share()}+", "mc+")
    compressor = pick(f"topk:{share()}", f"randk:{share()}", "qsgd:3", "sign", "after:15*topk:0.3")
    channel = pick("identity", memory + compressor)
    schedule = pick("whole", "whole", "whole", "layerwise", "partitioned:64B,credit=1KB")
    inner = optimizer(LR)
    optimizers = pick(inner, inner, f"none>{inner}", f"{inner}>{optimizer(share())}")
    return " / ".join([sync, architecture, channel, schedule, optimizers])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sweep(quick=1, full=4)))
def test_a_random_variant_is_equal_to_its_rule_or_refused(seed):
    rng = random.Random(seed)
    outcomes = Counter()
    for _ in range(60):
        text = random_variant(rng)
        problem = problem_of(rng.randint(1, 6), seed)
        try:
            rule = rule_on(problem, text)
        except NoRuleError as error:
            outcomes["differs" if "differs" in error.reason else "refused by name"] += 1
        except mpiddl.ConfigurationError:
            with pytest.raises(mpiddl.ConfigurationError):
                mpiddl.simulate(mpiddl.Run(text, problem, 1))
        else:
            assert distance(rule.function, text, problem) < 1e-9, text
            outcomes["equal"] += 1
    assert outcomes["equal"] >= 12
    assert outcomes["refused by name"] >= 12
    assert not outcomes["differs"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "right", "wrong"),
    [
        ("recipe:d_psgd:0.02", 'state.x, "ring") - update', 'state.x - update, "ring")'),
        ("recipe:slowmo:0.02", "beta=0.5", "beta=0.50001"),
        ("bsp / ef+qsgd:2 / sgd:0.02", "scale * ", ""),
        ("post_local:2,after=20 / sgd:0.02", "period=2", "period=1"),
        ("bsp / after:20*sign / sgd:0.02", '"after:20*sign"', '"identity"'),
    ],
)
def test_a_wrongly_derived_rule_fails(name, right, wrong, monkeypatch):
    problem = problem_of(4)
    source = rule_on(problem, name).source
    assert distance(function_from(source), name, problem) < 1e-9
    assert distance(function_from(source.replace(right, wrong)), name, problem) > 1e-9

    write = RuleWriter.source
    monkeypatch.setattr(RuleWriter, "source", lambda *given: write(*given).replace(right, wrong))
    with pytest.raises(NoRuleError, match="differs from a simulation"):
        mpiddl.prove_rule(name)


@pytest.mark.slow
def test_most_recipes_have_an_equal_rule():
    written = []
    for name in recipes:
        with suppress(NoRuleError):
            RuleWriter(recipes[name](), SHAPES).source(name)
            written.append(name)
    for name in written:
        assert derived_rule(name).source.startswith(f"def {name}(worker, state, lr")
    assert len(written) >= 47


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "part"),
    [
        ("bsp / diff:scaled=no+qsgd", "sets scaled"),
        ("bsp / ef:0.9+accordion", "reads the update"),
        ("bsp / sgd:0.1,weight_decay=1e-14", "sets weight_decay"),
        ("local:2 / sgd:0.1>sgd:1@warmup:9", "schedule of step sizes"),
        ("bsp / ps:down=fp16", "sets down"),
        ("bsp / ps / sign", "shard"),
        ("bsp / allreduce:auto / sign", "shard"),
        ("bsp / sign / fused:25MB", "fused:25MB"),
        ("bsp / clipped:0.1,norm=1e9", "clipped"),
        ("bsp / ef+after:3*qsgd:4", "warm-up"),
        ("bsp / gossip:one_peer_exponential / diff+sign", "one_peer_exponential changes"),
        ("bsp / diff+after:3*sign", "reference vectors"),
        ("ssp:1 / quasi_global:0.1", "with ssp:1"),
        ("recipe:ssp", "depends on timing"),
        ("post_local:4,after=1000000", "warm-ups"),
    ],
)
def test_what_is_not_understood_is_refused_by_name(name, part):
    with pytest.raises(NoRuleError) as caught:
        mpiddl.prove_rule(name)
    assert part in caught.value.reason


def test_an_option_that_is_added_later_is_refused():
    @dataclass(frozen=True)
    class LossyGossip(Gossip):
        drops: float = 0

    variant = recipes["d_psgd"]()
    assert RuleWriter(replace(variant, architecture=LossyGossip("ring")), SHAPES).source("rule")
    with pytest.raises(NoRuleError, match="sets drops"):
        RuleWriter(replace(variant, architecture=LossyGossip("ring", drops=0.1)), SHAPES)


def test_three_parts_keep_their_own_beta():
    rule = derived_rule("bsp / easgd:0.7 / momentum:0.1,beta=0.6>momentum:1,beta=0.5")
    assert "beta=0.6, easgd_beta=0.7, outer_beta=0.5" in rule.source


@pytest.mark.parametrize("file_name", ['a\\n"""b.txt', "r\udce9seau.txt"])
def test_the_path_of_a_graph_stays_text(tmp_path, file_name):
    path = tmp_path / file_name
    path.write_text("0 1\n1 2\n2 3\n")
    name = f"bsp / {Gossip(str(path))} / identity / whole / sgd:{LR}"
    assert distance(derived_rule(name).function, name, problem_of(4)) < 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in SHIPPED if name in recipes])
def test_a_shared_name_has_a_note_unless_both_give_the_same_curve(name):
    problem = problem_of(4)
    run = mpiddl.Run(recipes[name](rate=LR), problem, rounds=6, eval_every=1)
    trained = mpiddl.simulate(run)[0].curve["loss"][1:-1]

    setting = Setting(problem, LR)
    rule = make_rule(name, SHIPPED[name], setting, Graphs("ring,gamma=0.5"), "topk:0.25")
    results = islice(run_directly(rule, setting.workload, LR), len(trained))
    losses = [problem.loss(result.models.mean(axis=0)) for result in results]

    differs = not np.allclose(losses, trained, rtol=1e-9, atol=0)
    assert (f"recipe:{name}" in shared_name_note(name)) == differs


def test_a_graph_can_part_a_rule_from_its_recipe():
    assert not shared_name_note("d2")
    assert "type recipe:d2" in shared_name_note("d2", graph="ring")
