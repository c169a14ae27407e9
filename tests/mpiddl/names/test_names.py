"""What a name means in each entry point, and how a wrong one is answered."""

import re
from pathlib import Path

import pytest

import mpiddl
from bench.harness.variants import parse_spec
from mpiddl.names import EntryPoint, resolve
from mpiddl.recipes import recipes
from mpiddl.recipes.ladder import RUNGS
from mpiddl_extras.rules.runs.candidates import names_shipped_rule

pytestmark = pytest.mark.filterwarnings("error")
LIBRARY, PYTORCH, BENCH = EntryPoint
# The recipes whose bare names are components, by whether these lack a part of the recipe.
COMPLETE = "atomo qsgd terngrad".split()
INCOMPLETE = """accordion adacomp dc_asgd easgd gradiveq gtopk ok_topk power_sgd scalecom sketchml
staleness_aware three_lc""".split()
PROBLEM = mpiddl.problem("iso", workers=2)


def variant_of(text):
    return mpiddl.Run(text, PROBLEM, rounds=1).variant


@pytest.mark.slow
def test_every_recipe_has_one_name_everywhere():
    for name in recipes:
        published = recipes[name](rate=0.03)
        assert variant_of(f"recipe:{name}:lr=0.03") == published
        assert parse_spec(f" Recipe: {name.upper()}:0.03").parsed == published
        if name not in COMPLETE + INCOMPLETE:
            assert variant_of(name.replace("_", "-")) == recipes[name]()


@pytest.mark.parametrize("text", [*INCOMPLETE, "Power-SGD", "gtopk:0.05"])
def test_a_component_that_lacks_a_part_of_its_recipe_is_refused_with_both_meanings(text):
    with pytest.raises(mpiddl.ConfigurationError, match="lacks the") as caught:
        variant_of(text)

    _, whole, part = re.findall("'(.*?)'", str(caught.value))
    assert variant_of(whole) == recipes.parse(text.partition(":")[0])
    assert variant_of(part) == mpiddl.Variant.parse(text)


@pytest.mark.parametrize(
    "text", [*COMPLETE, "ssp:3", "adam:0.1", "d2:ring", "easgd:servers=1", "diana+qsgd", "int8"]
)
def test_other_components_keep_their_meaning_in_silence(text):
    assert variant_of(text) == mpiddl.Variant.parse(text)


def test_an_option_that_only_the_recipe_has_means_the_recipe():
    assert variant_of("easgd:period=8") == recipes["easgd"](period=8)
    with pytest.raises(mpiddl.ConfigurationError, match="ratio"):
        variant_of("gtopk:5")  # not the recipe with the step size 5


def test_the_parser_of_variant_strings_says_what_takes_a_recipe():
    with pytest.raises(mpiddl.ConfigurationError, match="recipes.parse"):
        mpiddl.Variant.parse("diloco")


def test_an_entry_points_own_names_come_first():
    assert resolve("powersgd", PYTORCH).text == RUNGS["powersgd"].variant
    assert resolve("power_sgd", BENCH).recipe == "power_sgd"
    assert resolve("power-sgd", BENCH).text == "bsp / allreduce / ef+powersgd:2 / whole"


def test_an_option_of_a_recipe_can_be_a_path(tmp_path):
    graph = tmp_path / "diloco"
    graph.write_text("0 1\n")
    assert variant_of(f"d_psgd:graph={graph}") == recipes["d_psgd"](graph=str(graph))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "entry", "answer"),
    [
        ("DiLoKo:period=8", LIBRARY, "did you mean 'diloco'"),
        ("scalekom", PYTORCH, "did you mean 'recipe:scalecom'"),
        ("recipe:slomo", BENCH, "did you mean 'slowmo'"),
        ("recipe:topk", LIBRARY, "leave out 'recipe:'"),
        ("recipe:", LIBRARY, "bench list"),
        ("scaffold", PYTORCH, "bench rule scaffold.*RuleOptimizer"),
        ("scafold", BENCH, "bench rule scaffold"),
        ("local-4", PYTORCH, "bench --variant local-4.*'local:4 / allreduce"),
        ("dense", LIBRARY, "launch --variant dense"),
        ("auto", BENCH, "launch --variant auto"),
        ("bsp / allreduce / dgc", LIBRARY, "dgc is a recipe.*type it alone"),
        ("slowmo:period=8 / ps", PYTORCH, "slowmo is a recipe"),
        ("recipe:gtopk / layerwise", PYTORCH, "gtopk is a recipe"),
        ("slowmo:peroid=8", PYTORCH, "takes rate, beta, period"),
    ],
)
def test_a_wrong_name_is_answered_with_what_takes_it(text, entry, answer):
    with pytest.raises(mpiddl.ConfigurationError, match=answer):
        resolve(text, entry)


@pytest.mark.parametrize(
    ("word", "answer"),
    [
        ("Local-SGD", "did you mean 'local_sgd'"),
        ("slowmoo", "did you mean 'slowmo'"),
        ("auto", "launch --variant auto"),
    ],
)
def test_a_word_that_is_neither_a_file_nor_a_rule_is_answered_too(word, answer):
    with pytest.raises(mpiddl.ConfigurationError, match=answer):
        names_shipped_rule(Path(word))
    assert not names_shipped_rule(Path(f"{word}.py"))
