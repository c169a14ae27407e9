"""Proving, analysing and comparing recipes and variant strings by name."""

import json
import re
import warnings
from contextlib import suppress

import numpy as np
import pytest
import sympy as sp

import mpiddl
from mpiddl.names.short_names import NAMED_VARIANTS
from mpiddl.problems.least_squares import LeastSquares
from mpiddl.recipes import recipes
from mpiddl_extras.rules.commands.prove.command import main as prove
from mpiddl_extras.rules.runs.derived import NoRuleError, derived_rule, variant_of
from mpiddl_extras.rules.runs.named import training_hint
from mpiddl_extras.rules.runs.prove import SHARD_WEIGHTS
from mpiddl_extras.rules.runs.worst_problem import WorstQuadratics
from mpiddl_extras.rules.runtime.names import unknown_rule_message
from mpiddl_extras.rules.worst_case.result import Quadratics

pytestmark = pytest.mark.slow
WORKERS = 4
ROUNDS = 150


def hard_quadratic(radius, slope, variance):
    """Return 32 parameters in which the workers have every pattern of the curvatures mu and L."""
    signs = np.array([1.0, -1, 1, -1])  # the mode that gossip on a ring overshoots
    blocks = [
        Quadratics(np.where(pattern, 1, 0.1), slope * signs, np.full(WORKERS, variance), 2)
        for pattern in np.ndindex(*[2] * WORKERS)
    ]
    return WorstQuadratics(blocks, radius=radius)


def share_of_bound(proof, recipe, problem):
    """Return the library's largest error over the bound; with noise, the mean over the rounds."""
    errors = np.zeros(ROUNDS)

    def add(progress):
        errors[progress.round - 1] += progress.x @ progress.x / WORKERS

    run = mpiddl.Run(f"recipe:{recipe}:{proof.step_size}", problem, ROUNDS, curve=False)
    mpiddl.simulate(run, callback=add)
    constants = {
        "R": np.linalg.norm(problem.start()),
        "zeta": np.sqrt((problem.slopes**2).sum() / WORKERS),
        "sigma": np.sqrt(problem.variances.sum() / WORKERS),
    }
    bound = sp.lambdify("t", proof.bound.subs(constants))(np.arange(1, ROUNDS + 1))
    shares = errors / (bound + 1e-24)  # a run ends at rounding errors
    return shares.mean() if constants["sigma"] else shares.max()


def largest_share(proof, recipe):
    """Try the terms of R, zeta and sigma one at a time, so that none hides behind another."""
    problems = [hard_quadratic(*terms) for terms in np.eye(3)]
    slowest = proof.worst_case.problems.get("rate")
    problems += [slowest.repeated(32)] if slowest else []
    return np.max([share_of_bound(proof, recipe, problem) for problem in problems])


@pytest.mark.parametrize("recipe", ["d_psgd", "pipe_sgd", "diana"])
def test_the_library_stays_below_the_bound_of_a_recipe(recipe):
    assert 0.1 < largest_share(mpiddl.prove_rule(f"recipe:{recipe}"), recipe) <= 1


def test_the_library_stays_below_the_bound_of_every_proved_recipe():
    shares = {}
    for recipe in recipes:
        with suppress(NoRuleError):
            proof = mpiddl.prove_rule(f"recipe:{recipe}")
            if proof.bound is not None:
                shares[recipe] = float(largest_share(proof, recipe))
                mpiddl.prove_rule(f"recipe:{recipe}", certificate=proof.certificate)
    print(len(shares), shares)
    assert len(shares) >= 28
    assert all(share <= 1 for share in shares.values())


def test_the_bound_of_the_rule_d_psgd_fails_for_the_recipe_and_the_proof_says_so():
    proof = mpiddl.prove_rule("d_psgd", graph="ring", lr=0.7)
    assert share_of_bound(proof, "d_psgd", hard_quadratic(0, 1, 0)) > 1
    assert "type recipe:d_psgd" in proof.notes[0]


def test_a_step_size_in_the_name_is_used():
    assert mpiddl.prove_rule("s_sgd:0.3").step_size == 0.3
    replaced = mpiddl.prove_rule("bsp / sgd:0.3", lr=0.5)
    assert replaced.step_size == 0.5
    assert "replaces the 0.3" in replaced.notes[-1]

    analysis = mpiddl.analyse_rule("s_sgd:0.05", "iso", steps=8, budget=0.1)
    assert analysis.step_size == 0.05
    assert "is bsp / allreduce" in str(analysis)


@pytest.mark.parametrize("flag", [{"graph": "complete"}, {"compressor": "sign"}])
def test_an_argument_does_not_override_a_part(flag):
    name = "recipe:d_psgd"
    sweep = {f"{name}.{option}": [value] for option, value in flag.items()}
    for call in (
        lambda: mpiddl.prove_rule(name, **flag),
        lambda: mpiddl.analyse_rule(name, **flag),
        lambda: mpiddl.compare_rules([name], **flag),
        lambda: mpiddl.compare_rules([name, "sgd"], sweep=sweep),
    ):
        with pytest.raises(mpiddl.ConfigurationError, match="put that in the name"):
            call()


@pytest.mark.parametrize(
    ("name", "flag", "advised"),
    [
        ("mem_sgd:0.2", {"compressor": "topk:0.5"}, "ef+topk:0.5 / sgd:0.2"),
        ("choco_sgd", {"graph": "star"}, "gossip:star,gamma=0.2 / diff+topk:0.1"),
        ("mem_sgd:compressor=sign", {"compressor": "int8"}, "ef+sign"),
        ("local:2 / gossip:ring", {"graph": "star"}, "local:2 / gossip:ring"),
    ],
)
def test_advice_on_a_part_keeps_the_algorithm(name, flag, advised):
    with pytest.raises(mpiddl.ConfigurationError) as error:
        mpiddl.prove_rule(name, **flag)
    assert variant_of(str(error.value).split("'")[1])[0] == mpiddl.Variant.parse(advised)


def test_manual_rounds_are_not_sent_to_the_sweep_that_refuses_them():
    with pytest.raises(NoRuleError, match="fedavg") as error:
        mpiddl.prove_rule("local:manual / ps")
    assert "sweep" not in str(error.value)


def test_an_advised_command_has_the_whole_name():
    with pytest.raises(NoRuleError, match="--variant 'asp / ps'`"):
        mpiddl.prove_rule("asp / ps")
    with pytest.raises(mpiddl.ConfigurationError, match="show recipe:d_psgd:gamma=0.5`"):
        mpiddl.prove_rule("recipe:d_psgd:gamma=0.5", eigenvalues=(0, 0.5))
    assert "show recipe:slowmo:period=8`" in unknown_rule_message("slowmo:period=8")


def test_a_comparison_takes_variants_beside_rules():
    names = ["local_sgd", "recipe:fedavg:0.1,period=8", "recipe:d_psgd:0.1"]
    comparison = mpiddl.compare_rules(names, sweep={"local_sgd.lr": [0.1]}, steps=16, runs=4)
    rule, recipe, _ = comparison.rows
    assert recipe["final_gap"] == pytest.approx(rule["final_gap"], rel=1e-9)

    setting = " ".join(comparison.setting_lines())
    assert "type recipe:local_sgd" in setting
    assert "gossip:ring,order=cta" in setting
    assert "gamma" not in setting  # of the default graph, which no row uses


def test_a_certificate_holds_for_its_variant_and_the_saved_source_alone(tmp_path, capsys):
    path = tmp_path / "proofs.json"
    assert prove(["recipe:d_psgd", "--graph", "ring", "--save", str(path)]) == 0
    assert prove(["--check", str(path)]) == 0
    (certificate,) = json.loads(path.read_text())

    source = tmp_path / "mine.py"
    source.write_text(derived_rule("d_psgd").source)
    path.write_text(json.dumps(certificate | {"rule": "d_psgd"}))
    assert prove([str(source), "--check", str(path)]) == 0

    path.write_text(json.dumps(certificate | {"rule": "recipe:d_psgd:graph=path"}))
    assert prove(["--check", str(path)]) == 1
    assert "rejected" in capsys.readouterr().out


def test_a_proof_says_how_unequal_shards_change_its_constants():
    # Each row's loss is (a x - y)² / 2 with a = ±1, so each shard's mean loss is 1-smooth.
    sizes = 140, 20, 20, 20
    signs = np.resize([1.0, -1.0], sum(sizes))
    shards = [part.tolist() for part in np.split(np.arange(signs.size), np.cumsum(sizes)[:-1])]
    problem = LeastSquares("unequal", WORKERS, 0, np.column_stack((signs, signs)), sharding=shards)

    for L, converges in (1, False), (max(sizes) / np.mean(sizes), True):
        proof = mpiddl.prove_rule("recipe:fedavg", L=L)
        run = mpiddl.Run(f"recipe:fedavg:{proof.step_size}", problem, rounds=3, eval_every=3)
        with warnings.catch_warnings(action="ignore"):
            start, *_, end = mpiddl.simulate(run)[0].curve["loss"]
        assert (end < start) == converges
        assert SHARD_WEIGHTS in proof.assumptions
        assert SHARD_WEIGHTS in proof.common_assumptions

    without = proof.certificate | {"theorem": proof.certificate["theorem"][:-1]}
    assert mpiddl.prove_rule("recipe:fedavg", L=L, certificate=without).certificate == without


def test_a_reason_quotes_the_line_that_it_cites():
    rules = [derived_rule(name) for name in ("adam", "diloco", "fedadam", "ef+atomo:1")]
    functions = [rule.function for rule in rules]  # all exist at once, as in a comparison
    for rule, function in zip(rules, functions, strict=True):
        code, number = re.match(
            r"`(.+)` in line (\d+) ", mpiddl.prove_rule(function).reason
        ).groups()
        assert code == rule.source.splitlines()[int(number) - 1].strip()


def test_a_certificate_keeps_its_former_words_but_no_false_ones():
    certificate = mpiddl.prove_rule("sgd").certificate
    for word, is_kept in ("rate", True), ("step size", False):
        sentences = [line.replace("contraction factor", word) for line in certificate["theorem"]]
        given = certificate | {"theorem": sentences}
        assert (mpiddl.prove_rule("sgd", certificate=given).certificate == given) == is_kept


@pytest.mark.slow
def test_a_short_name_is_compared_as_the_variant_that_it_stands_for():
    names = ["local-16", "local:16 / allreduce", "local-4"]
    found = mpiddl.compare_rules(names, workers=2, steps=32, runs=4, sweep={"lr": [0.3]})
    short, written_out, other = ([*curve["gap"]] for curve in found.curves.values())
    assert short == written_out != other


@pytest.mark.parametrize(("name", "part"), [("top-k", "topk"), ("rand-k", "randk"), ("asp", "ASP")])
def test_a_variant_of_one_part_goes_before_the_short_name_and_points_to_it(name, part):
    assert variant_of(name)[0] == mpiddl.Variant.parse(part)
    assert NAMED_VARIANTS[name] in training_hint(name)
    assert not training_hint("local-16")
