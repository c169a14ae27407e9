"""`theory show` and `theory_of` lead from a name to the rule and the theorem of that algorithm."""

import inspect
import re
import runpy
import shlex

import numpy as np
import pytest
import sympy as sp

from bench.harness.variants import parse_spec
from mpiddl import ConfigurationError, Variant, prove_rule, theory_of
from mpiddl.__main__ import main
from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.names import EntryPoint, resolve
from mpiddl.optim.rates import Rate
from mpiddl.recipes import recipes
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.runs.choices import COMPRESSOR, GRAPH
from mpiddl_extras.rules.runs.derived import NoRuleError, _with_step_size, derived_rule
from mpiddl_extras.rules.runs.derived.simulation import STEP_SIZE, TOLERANCE, differences
from mpiddl_extras.rules.runs.lookup.matching import EQUAL_VARIANTS
from tests.source_files import ROOT
from theory.catalogue import THEOREMS

slow = pytest.mark.slow


@pytest.fixture(scope="module", autouse=True)
def one_simulation_of_each_derived_rule():
    """Several tests derive the rules of all recipes, which compares each with a simulation."""
    known = {}

    def cached(function, variant, *setting):
        file = function.__code__.co_filename  # that of a derived rule has a hash of its source
        key = file, function.__name__, str(variant), setting
        if key not in known:
            known[key] = differences(function, variant, *setting)
        return known[key]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpiddl_extras.rules.runs.derived.differences", cached)
        yield


@pytest.fixture
def show(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")

    def printed(*words):
        assert main(["theory", "show", *words]) == 0
        return capsys.readouterr().out

    return printed


@slow
def test_every_recipe_has_a_rule_and_a_theorem_or_the_reason_why_not():
    for name in recipes:
        found = theory_of(f"recipe:{name}")
        assert str(recipes[name]()) in found.notes[0]
        assert bool(found.rule) != bool(found.why_no_rule), name
        assert bool(found.theorem) != bool(found.why_no_theorem), name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "theorem"),
    [
        ("d_psgd", "dpsgd-nonconvex-atc"),
        ("recipe:d_psgd", "dpsgd-nonconvex-cta"),
        ("recipe:ssp", "ssp-shards"),
        ("ssp:2 / ps:servers=1", "ssp-nonconvex"),
        ("ssp:2 / ps:servers=1 / identity / fused:25MB", "ssp-shards"),
        ("choco_sgd:gamma=0.004", "choco-nonconvex"),
        ("ef+sign / momentum:0.1", "composition-G"),
        ("accordion", "ef-sgd-nonconvex"),
        ("adacomp", "ef-sgd-nonconvex"),
        ("variance_based", "ef-sgd-nonconvex"),
        ("ef+warmup:5*topk:0.1", "ef-sgd-nonconvex"),
        ("bsp / allreduce / terngrad", "qsgd-nonconvex"),
        ("bsp / allreduce / signs / whole / signs:0.1", "sign-majority"),
    ],
)
def test_a_name_leads_to_the_theorem_of_its_own_variant(name, theorem):
    assert theory_of(name).theorem is THEOREMS[theorem]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("choco_sgd:gamma=0.2", "choco-nonconvex needs"),
        ("bsp / dcd:ring / qsgd:1", "dcd-psgd needs"),
        ("bsp / d2:ring,gamma=0.9", "d2 needs"),
        ("local:2 / tracking:ring / identity / whole / none>sgd:0.1", "local:2 with tracking"),
        ("local:2 / allreduce / diff+topk:0.5", "local:2 with diff"),
        ("bsp / allreduce:auto / ef+sign", "compress once"),
        ("bsp / allreduce / ef:0.5+sign", "ef:0.5"),
        ("asp / ps:servers=1 / randk:0.5,mask=shared", "shared mask"),
        ("bsp / ps / diana+qsgd:4", "one omega"),
        ("sgd:0.1,weight_decay=0.1", "weight decay"),
        ("ef+accordion:by=0.1*randk:0.1", "cover accordion"),
        ("ef+warmup:5*gtopk:0.1", "cover warmup"),
        ("recipe:gtopk", "cover gtopk"),
        ("bsp / fp16", "the theorems for SGD need error feedback"),
        ("ef+sign / momentum:0.1,nesterov=yes", "is known to cover ef+sign with momentum"),
        ("momentum:0.1@warmup:20", "warmup"),
        ("local:4 / sgd:0.1@decay:4", "decay"),
        ("momentum:0.1@decay:4", "decay"),
        ("sgd:0.1@decay:4@warmup:20", "decay"),
        ("ssp:1 / allreduce / identity / whole / signs:0.1", "ssp:1"),
        ("local:manual / ps", "covers local:manual"),
    ],
)
def test_a_variant_just_outside_a_theorem_gets_the_reason(name, reason):
    found = theory_of(name)
    assert (found.theorem, found.bound, found.order, found.speedup_after) == (None,) * 4
    assert reason in found.why_no_theorem


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "contracts"),
    [
        ("ef+accordion:messages=2*topk:0.05", True),
        ("ef+adacomp:8*sign", True),
        ("ef+variance", True),
        ("ef+warmup:5*topk:0.1", True),
        ("ef+accordion:by=0.1*randk:0.5", False),
    ],
)
def test_a_compressor_with_a_state_gets_a_theorem_only_if_it_contracts(text, contracts):
    channel = parse_channel(text)
    sender = channel.open(np.zeros(40), MessageKey(seed=0, sender=0, bucket=0))
    rng = np.random.default_rng(0)

    shares_left = []
    for _ in range(60):
        update = rng.choice((-1, 1), 40) * 10 ** rng.uniform(-1, 1)
        compressed = update + sender.residual
        sender.encode_message(update)
        shares_left.append((sender.residual**2).sum() / (compressed**2).sum())

    delta = channel.compressor.error_bound(40).delta
    assert (max(shares_left) <= 1 - delta + 1e-12) == contracts
    assert (theory_of(text).theorem is not None) == contracts


def test_a_theorem_can_depend_on_the_number_of_workers():
    assert theory_of("one_peer_exponential", workers=8).values == {"n": 8, "m": 3}
    assert theory_of("one_peer_exponential", workers=6).theorem is None
    assert "on 6 workers" in theory_of("one_peer_exponential", workers=6).why_no_theorem


@slow
def test_a_speed_up_comes_with_what_it_hides():
    assert "needs O~(q) times the steps" in str(theory_of("recipe:diana"))
    assert "linear after O(n*tau^2) steps" in str(theory_of("recipe:pipe_sgd"))
    assert "composition-convex" in str(theory_of("recipe:pipe_sgd"))
    assert "does not limit s" in str(theory_of("asp / ps"))
    assert "does not limit s" in str(theory_of("eager_sgd"))
    assert "does not limit s" not in str(theory_of("ssp:2 / ps"))


@slow
def test_each_rule_equals_the_variant_whose_theorem_it_gets():
    def difference(rule, text):
        variant = _with_step_size(Variant.parse(text), STEP_SIZE)
        return differences(SHIPPED[rule], variant, 5, GRAPH, COMPRESSOR).points

    assert [pair for pair in EQUAL_VARIANTS.items() if difference(*pair) > TOLERANCE] == []
    assert difference("fedavg", "local:4 / ps") > TOLERANCE


@slow
def test_formulas_take_values_by_name():
    found = theory_of("recipe:fedavg:period=8")
    values = found.values | {"L": 1, "Delta": 1, "sigma2": 2, "zeta2": 3, "T": 800, "gam": 0.01}
    for formula in found.bound, found.theorem.formula:
        assert float(formula.subs(values)) == pytest.approx(found.theorem.at(**values))
    assert all(condition.subs(values) for condition in found.conditions)
    assert not all(condition.subs(values | {"T": 801}) for condition in found.conditions)
    assert found.order.subs(values | {"sigma": 0, "zeta": 0}) == sp.Rational(8, 800)


@slow
@pytest.mark.parametrize(
    ("name", "symbols"),
    [
        ("easgd", "G H T gc n sigma"),
        ("pipe_sgd", "T n sigma tau"),
        ("ssp:1 / allreduce / identity / whole / momentum:0.1", "G T mom n sigma tau"),
        ("bsp / dcd:ring / qsgd:127", "G T n p sigma"),
        ("bsp / allreduce / atomo", "T n q sigma zeta"),
        ("asp / ps / qsgd:4", "G T n q s sigma"),
    ],
)
def test_an_order_has_the_symbols_of_its_algorithm(name, symbols):
    assert sorted(map(str, theory_of(name).order.free_symbols)) == symbols.split()


@slow
def test_a_printed_rule_can_be_saved_and_proved(show, tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(re.search(r"^def .*?\n\n", show("recipe:d_psgd"), re.M | re.S)[0])
    assert main(["theory", "prove", str(file), "--lr", "0.5"]) == 0

    file.write_text(theory_of("fedavg").rule)
    assert {"fedavg", "_sampled_mean", "_local_change"} <= runpy.run_path(str(file)).keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ef+atomo:1", "diana+atomo:2", "ef+qsgd:2", "slowmo"])
def test_the_printed_rule_is_the_one_that_was_simulated(name, monkeypatch):
    simulated = []

    def spy(function, *others):
        simulated.append(inspect.getsource(function))
        return differences(function, *others)

    monkeypatch.setattr("mpiddl_extras.rules.runs.derived.differences", spy)
    assert [theory_of(name).rule] == simulated


@pytest.mark.slow
def test_a_printed_factor_names_its_model_even_if_it_is_one():
    model = "# 1 / (1 + omega), for 32 parameters in layers of shapes ((5, 5), (4,), (3,))"
    assert f"scale = 0.2  {model}" in theory_of("ef+atomo:1").rule
    assert f"scale = 1.0  {model}" in theory_of("ef+atomo:5").rule
    assert "scale" not in theory_of("ef+topk:0.1").rule


@slow
def test_the_advice_for_a_recipe_without_a_rule_can_be_followed():
    advised = []
    for name in recipes:
        try:
            derived_rule(f"recipe:{name}")
        except NoRuleError as error:
            *_, measured = shlex.split(str(error).split("`")[1])
            assert parse_spec(measured).parsed == recipes[name]()

            cause, _, advice = error.reason.partition(": type ")
            assert bool(advice) == ("separately" in cause), name
            if advice:
                (variant,) = shlex.split(advice.replace(" ", "\n  "))  # as a terminal may wrap it
                assert theory_of(variant).rule
                advised.append(name)
    assert {"fedpaq", "lags_sgd", "sparse_loco_16"} <= set(advised)
    assert "sets down" in theory_of("double_squeeze").why_no_rule


@slow
@pytest.mark.parametrize(
    ("typed", "ours"),
    [
        ("hogwild", "recipe:downpour_sgd"),
        ("DIGing", "recipe:gradient_tracking"),
        ("exact_diffusion", "d2"),
        ("ring_allreduce", "local:4 / allreduce:ring / identity / whole"),
        ("Scaffnew", "proxskip"),
        ("horovod", "recipe:ddp"),
        ("deep-gradient-compression", "recipe:dgc"),
    ],
)
def test_a_published_name_leads_to_what_mentions_it(typed, ours):
    for read in theory_of, prove_rule, lambda name: resolve(name, EntryPoint.BENCH):
        with pytest.raises(ConfigurationError, match=f"may differ from it: .*{ours}") as caught:
            read(typed)
        assert "did you mean" not in str(caught.value)
    assert theory_of(ours).name == ours


@slow
@pytest.mark.parametrize("typed", ["gradient", "ogwild", "power", "(", ""])
def test_a_common_word_or_a_fragment_has_no_mentions(typed):
    with pytest.raises(ConfigurationError) as caught:
        theory_of(typed)
    assert "mentioned" not in str(caught.value)


@slow
def test_a_name_with_two_meanings_says_which_is_shown(show):
    of_rule, _, of_recipe = show("fedavg").partition("Unlike that rule")
    assert "type recipe:fedavg" in " ".join(of_rule.split())
    assert "local-sgd-nonconvex" not in of_rule
    assert show("recipe:fedavg") in of_recipe
    assert "type recipe:choco_sgd" in show("choco-sgd")
    assert re.match(r"theorem +choco\n.*is this rule.*def choco.*no theorem", show("choco"), re.S)


@slow
def test_the_lesson_quotes_the_command(show):
    lesson = (ROOT / "docs/course/9-table-of-rates.md").read_text("utf-8")
    name, excerpt = re.search(r"theory show (\S+)\n```\n\n```text\n(.*?)```", lesson, re.S).groups()
    assert set(excerpt.splitlines()) - {"[...]"} <= set(show(name).splitlines())


@pytest.mark.parametrize(
    ("name", "workers", "message"),
    [
        ("bsp-nonconvx", 4, "bsp-nonconvex"),
        ("slowmo:perid=2", 4, "period"),
        ("scaffold:perid=2", 4, "no option perid"),
        ("my rule.py", 4, "theory prove 'my rule.py'"),
        ("sgd", 0, "at least 1"),
        (print, 4, "expected a name"),
    ],
)
def test_bad_input_is_refused(name, workers, message):
    with pytest.raises(ConfigurationError, match=message):
        theory_of(name, workers)


@pytest.mark.parametrize("name", ["pairwise", "pairwise:complete", "asp / pairwise:ring"])
def test_pairwise_alone_is_shown_as_asynchronous(name):
    assert theory_of(name).theorem.name == "async-nonconvex"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "is_covered"),
    [
        ("double_squeeze", True),
        ("bsp / ps:servers=1,down=diff+sign / ef+topk:0.1", True),
        ("bsp / ps:down=topk:0.1 / ef+topk:0.1", False),  # the server keeps no residual
        ("bsp / ps:down=diff+topk:0.1 / qsgd:4", False),  # the workers keep none
        ("local:4 / ps:down=diff+topk:0.1 / ef+topk:0.1", False),
        ("ssp:2 / ps:down=diff+topk:0.1 / ef+topk:0.1", False),
        ("bsp / ps:servers=1,backup=1,down=diff+topk:0.1 / ef+topk:0.1", False),
    ],
)
def test_only_feedback_in_both_directions_gets_its_theorem(name, is_covered):
    theorem = theory_of(name).theorem
    assert (theorem is not None and theorem.name == "double-squeeze") == is_covered


@pytest.mark.slow
@pytest.mark.parametrize("name", ["local:4", "asp / ps"])
def test_only_a_short_name_is_written_out(name):
    text = str(Variant.parse(name))
    for typed in name, text:
        notes = " ".join(theory_of(typed).notes)
        assert (f"{typed} is {text}" in notes) == (typed == name)
        assert bool(notes) == (typed == name)


@pytest.mark.slow
def test_a_rule_that_depends_on_the_size_of_the_model_says_so():
    assert "32 parameters" in " ".join(theory_of("bsp / allreduce / ef+qsgd:4").notes)


@pytest.mark.slow
@pytest.mark.parametrize("others", ["bsp / allreduce", "bsp / ps", "local:1"])
def test_a_decaying_step_size_is_that_of_its_theorem(others):
    found = theory_of(f"{others} / sgd:0.125@decay:4")
    mu, a = found.values["mu"], found.values["a"]

    assert found.theorem.name == "bsp-sc-decreasing"
    for t in (0, 1, 50):
        assert 1 / (mu * (t + a)) == pytest.approx(Rate.parse("0.125@decay:4")(t))
