"""The options that all recipes share, and that a recipe accepts what its warnings advise."""

import re
import warnings

import pytest

from mpiddl import ConfigurationError, Network, Run, Variant, problem, simulate, stragglers
from mpiddl.names import parse_variant
from mpiddl.recipes import recipes
from mpiddl.recipes.overrides import RecipeRegistry
from mpiddl.registry import split_arguments
from mpiddl.variant.convergence import warn_if_unlikely_to_learn


@pytest.mark.parametrize(
    ("typed", "variant"),
    [
        ("mem_sgd:compressor=Top-K:1%", "bsp / ef+topk:0.01"),
        ("mem_sgd:compressor=diff+sign", "bsp / diff+sign"),
        ("s_sgd:0.3,compressor=ef+sign", "bsp / ef+sign / sgd:0.3"),
        ("bsp_a2a:compressor=int8,reduce=auto", "bsp / allreduce:reduce=auto / int8"),
        ("terngrad:reduce=scatter", "bsp / allreduce:reduce=scatter / terngrad"),
        ("qsgd:compressor=elias:2,bucket=64", "bsp / elias:2,bucket=64"),
        ("mem_sgd:compressor=topk*qsgd,levels=2", "bsp / ef+topk*qsgd:2"),
        ("dgc:compressor=sampled,warmup=3", "bsp / mc:mask=yes+warmup:3*sampled"),
        ("dgc:compressor=after:5*topk", "bsp / mc:mask=yes+after:5*topk"),
        ("mem_sgd:compressor=gradiveq:8,every=5,lr=1", "bsp / ef+gradiveq:8,every=5 / sgd:1"),
        ("s_sgd:0.3,compressor=mc:0.5,mask=yes+topk", "bsp / mc:0.5,mask=yes+topk / sgd:0.3"),
        ("double_squeeze:down=sign", "bsp / ps:down=diff+sign / ef+topk:0.1"),
        ("double_squeeze:down=identity", "bsp / ps / ef+topk:0.1"),
        ("fedavg:down=fp16", "local:4 / ps:down=fp16"),
        ("fedavg:down=diff+int8", "local:4 / ps:down=diff+int8"),
        ("ecd_psgd:levels=127", "bsp / ecd:ring / qsgd:127"),
    ],
)
def test_an_override_changes_only_its_part(typed, variant):
    assert parse_variant(typed) == Variant.parse(variant)


def test_every_recipe_takes_a_compressor_and_its_architectures_reduction():
    for name in recipes:
        default = recipes[name]()
        changed = recipes[name](compressor="int8")
        assert str(changed.channel).endswith("int8")
        assert changed.channel.name == default.channel.name
        assert changed.optimizers == default.optimizers
        if hasattr(default.architecture, "reduce"):
            assert recipes[name](reduce="auto").architecture.reduce == "auto"


@pytest.mark.parametrize("name", list(recipes))
def test_a_recipe_takes_a_number_of_servers_only_if_it_has_servers(name):
    if recipes[name]().architecture.has_servers:
        assert recipes.parse(f"{name}:servers=1").architecture.servers == 1
    else:
        with pytest.raises(ConfigurationError, match="servers"):
            recipes.parse(f"{name}:servers=1")


@pytest.mark.slow
def test_every_setting_that_a_docstring_names_is_accepted():
    objective = problem("digits_mlp", workers=4)
    settings = [
        f"{name}:{options}"
        for name in recipes
        for options in re.findall(r"`(\w+=[^`]+)`", recipes[name].__doc__)
    ]
    assert "dore:block=256" in settings
    for setting in settings:
        variant = recipes.parse(setting)
        variant.check(objective, 4)
        assert Variant.parse(str(variant)) == variant


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ("fedavg:reduce=scatter", "fedavg uses ps, which has no option reduce"),
        ("mem_sgd:reduce=scater", "reduce must be gather, scatter, auto or sum"),
        ("mem_sgd:servers=1", "no option servers"),
        ("mem_sgd:bucket=8", "topk:0.1, which has no option bucket"),
        ("mem_sgd:ratio=0.5,compressor=sampled", "ratio=0.5 has no effect"),
        ("mem_sgd:compressor=topq", "unknown compressor"),
        ("mem_sgd:compressor=qsgd:4,64", "64 could belong to the recipe or to its compressor"),
        ("mem_sgd:compressor=topk:0.1,evry=5", "invalid arguments"),
        ("dore:block=256,levels=2", "omit levels"),
        ("qsgd:sparse=2", "sparse=yes or sparse=no"),
        ("s_sgd:compressor=diff:scaled=2+sign", "scaled=yes or scaled=no"),
        ("s_sgd:compressor=terngrad:shared,bucket=4", "omit bucket"),
    ],
)
def test_an_option_is_never_ignored(typed, message):
    with pytest.raises(ConfigurationError, match=message):
        recipes.parse(typed)


def test_a_users_recipe_keeps_its_own_option_of_the_same_name():
    @RecipeRegistry("mpiddl.recipes", "recipe").register("mine")
    def mine(compressor="sign"):
        return Variant.parse(f"bsp / topk*{compressor}")

    assert mine("int8", reduce="auto") == Variant.parse("bsp / allreduce:reduce=auto / topk*int8")


def following(typed, advice):
    """Return the recipe `typed` with the options of `advice`."""
    name, _, options = typed.partition(":")
    merged = dict(split_arguments(f"{options},{advice}"))
    return f"{name}:" + ",".join(map("=".join, merged.items()))


def warning_at_start(variant):
    with warnings.catch_warnings(record=True, action="always") as caught:
        warn_if_unlikely_to_learn(variant, b=10**7, workers=4, rounds=200)
    return "".join(str(warning.message) for warning in caught)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("qsgd:bucket=0", "bucket=512"),
        ("qsgd:bucket=0,sparse=yes", "bucket=512"),
        ("dcd_psgd:bucket=0", "bucket=512"),
        ("mem_sgd:compressor=qsgd", "bucket=512"),
        ("dcd_psgd:levels=4", "levels=127,bucket=512"),
        ("ef21:compressor=diff:scaled=no+qsgd", "levels=127,bucket=512"),
        ("dcd_psgd:levels=1,bucket=4096", "levels=127,bucket=512"),
        ("dcd_psgd:compressor=randk", 'compressor="qsgd:127,bucket=512"'),
        ("ecd_psgd:levels=127", "levels=32767,bucket=512"),
        ("ecd_psgd:compressor=sign", 'compressor="qsgd:32767,bucket=512"'),
        ("dore:bucket=0", "down=diff+int8"),
        ("fedavg:down=diff:scaled=no+qsgd", "down=diff+int8"),
        ("d_psgd:compressor=diff+randk:0.1", "gamma=0.05"),
        ("three_lc:sparsity=1.75", "sparsity=1"),
    ],
)
def test_the_advice_at_the_start_ends_its_warning(typed, advice):
    assert advice in warning_at_start(recipes.parse(typed))
    mended = recipes.parse(following(typed, advice))
    mended.check(problem("digits", workers=4), 4)
    assert not warning_at_start(mended)


def train(typed, workers, rounds, network=None, **options):
    """Return the warnings, the bytes and the seconds of a run."""
    objective = problem("digits_mlp", workers=workers, dtype="float32")
    job = Run(f"recipe:{typed}", objective, rounds, eval_every=rounds, **options)
    with warnings.catch_warnings(record=True, action="always") as caught:
        results = simulate(job, network or Network(0, 0))
    messages = [str(warning.message) for warning in caught]
    return messages, results[0].curve["bytes"][-1], max(one.train_seconds for one in results)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "workers", "advice"),
    [
        ("one_bit_sgd", 16, "reduce=scatter"),
        ("one_bit_adam:warmup=1", 16, "reduce=scatter"),
        ("natural_compression", 8, "reduce=scatter"),
        ("dynamic_averaging:threshold=0,compressor=fp16", 5, "reduce=scatter"),
        ("sufficient_factors", 4, "compressor=identity"),
    ],
)
def test_the_advice_on_traffic_saves_bytes(typed, workers, advice):
    (warning,), sent, _ = train(typed, workers, 2)
    assert f"(in a recipe, {advice})" in warning
    assert train(following(typed, "reduce=gather"), workers, 2)[:2] == ([], sent)

    remaining, fewer, _ = train(following(typed, advice), workers, 2)
    assert not remaining
    assert fewer < sent


@pytest.mark.parametrize(("typed", "workers"), [("one_bit_sgd", 8), ("mem_sgd:ratio=0.001", 16)])
def test_an_all_gather_on_few_workers_or_with_an_ample_saving_is_silent(typed, workers):
    assert not train(typed, workers, 1)[0]


@pytest.mark.slow
def test_eager_sgd_warns_on_a_slow_link_and_its_advice_saves_time():
    def timed(typed, vector_seconds):
        pace = stragglers.parse("lognormal:1,sigma=0.3", 1)
        return train(typed, 4, 25, Network(0, vector_seconds / 9640), compute_seconds=pace)

    assert not timed("eager_sgd", 0.02)[0]
    (warning,), _, seconds = timed("eager_sgd", 1)
    assert "use accumulate=yes, or the recipe pipe_sgd" in warning
    for advised in ("eager_sgd:accumulate=yes", "eager_sgd:quorum=4", "pipe_sgd"):
        remaining, _, fewer = timed(advised, 1)
        assert not remaining
        assert fewer < seconds
