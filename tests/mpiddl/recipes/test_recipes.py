"""Each recipe expands to a variant, and has the limiting cases given in its paper."""

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.recipes import recipe_summary, recipes
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

every_recipe = pytest.mark.parametrize("name", list(recipes))


@pytest.fixture(scope="module")
def objective():
    return problem("nc", 4, seed=2, layers=4, zeta2=0.5)


def models(variant, objective, clocks=12):
    return np.array([result.x for result in simulate(Run(variant, objective, clocks))])


@pytest.mark.slow
@every_recipe
def test_recipe_expands_to_its_variant(name):
    variant = recipes[name]()
    assert Variant.parse(str(variant)) == variant
    assert recipes.parse(name) == variant
    assert len(str(variant).split(" / ")) == 5


def test_every_recipe_has_a_description_and_a_source():
    for name in recipes:
        assert recipe_summary(name).endswith("."), name
        assert any(year in recipes[name].__doc__ for year in map(str, range(2012, 2026))), name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("wfbp", "s_sgd"),
        ("ddp:0.1,size=56B", "s_sgd"),
        ("large_minibatch:0.1,beta=0", "s_sgd"),
        ("large_minibatch:0.1@warmup:1,beta=0", "s_sgd"),
        ("local_sgd:0.1,period=1", "s_sgd"),
        ("slowmo:0.1,beta=0", "local_sgd"),
        ("fedavg", "local_sgd"),
        ("ssp:0.1,staleness=0", "s_sgd"),
        ("pipe_sgd:0.1,staleness=0", "s_sgd"),
        ("eager_sgd:0.1,quorum=4", "s_sgd"),
        ("dynamic_averaging:0.1,threshold=0", "s_sgd"),
        ("dynamic_averaging:0.1,threshold=0,period=4", "local_sgd"),
        ("backup_workers:0.1,backup=0", "s_sgd"),
        ("dc_asgd:0.05,lam=0", "downpour_sgd"),
        ("mem_sgd:0.1,ratio=1", "s_sgd"),
        ("ef21:0.1,ratio=1", "s_sgd"),
        ("dgc:0.1,ratio=1,beta=0", "s_sgd"),
        ("dgc:0.1,ratio=0.1,beta=0,warmup=1000", "s_sgd"),
        ("double_squeeze:0.1,ratio=1", "s_sgd"),
        ("ef21_p:0.1,ratio=1", "s_sgd"),
        ("accordion:0.1,ratio=1", "s_sgd"),
        ("gtopk:0.1,ratio=1", "s_sgd"),
        ("scalecom:0.1,ratio=1", "s_sgd"),
        ("sketched_sgd:0.1,ratio=1", "s_sgd"),
        ("power_sgd:0.1,rank=99,beta=0", "s_sgd"),
        ("qsparse_local_sgd:0.1,ratio=1", "local_sgd"),
        ("cooperative_sgd:0.1,graph=complete", "local_sgd"),
        ("post_local_sgd:0.1,after=0", "local_sgd"),
        ("post_local_sgd:0.1,period=1", "s_sgd"),
        ("growing_local_sgd:0.1,period=1", "s_sgd"),
        ("bmuf:0.1,beta=0", "local_sgd"),
        ("d2:0.1,graph=complete,gamma=1", "s_sgd"),
        ("gradient_tracking:0.1,graph=complete", "s_sgd"),
        ("sgp:0.1,graph=complete", "s_sgd"),
        ("qg_dsgdm:0.1,beta=0,graph=complete", "s_sgd"),
        ("choco_sgd:0.1,gamma=1,ratio=1,graph=complete", "s_sgd"),
        ("choco_sgdm:0.1,beta=0", "choco_sgd"),
        ("choco_sgdm:0.1,beta=0,gamma=1,ratio=1,graph=complete,period=4", "local_sgd"),
        ("deepsqueeze:0.1,gamma=1,ratio=1,graph=complete", "s_sgd"),
        ("stale_gossip:0.1,staleness=0,graph=complete", "s_sgd"),
        ("stale_gossip:0.1,staleness=0", "cooperative_sgd:0.1,period=1"),
    ],
)
def test_recipe_reduces_to_another_in_the_limit(one, other, objective):
    pair = [models(recipes.parse(text), objective) for text in (one, other)]
    assert np.allclose(*pair, rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("one", "other"), [("local_sgd", "s_sgd"), ("slowmo", "local_sgd"), ("mem_sgd", "s_sgd")]
)
def test_recipes_differ_away_from_the_limit(one, other, objective):
    pair = [models(recipes.parse(text), objective) for text in (one, other)]
    assert not np.allclose(*pair, rtol=0, atol=1e-3)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("s_sdg", "unknown recipe 's_sdg'"),
        ("choco_sgd:0.1,delta=1", "choco_sgd takes rate, gamma, ratio, graph"),
        ("local_sgd:0.1,period=0", "at least 1"),
        ("mem_sgd:-1", "finite, positive number"),
    ],
)
def test_invalid_recipe_is_rejected(text, message):
    with pytest.raises(ConfigurationError) as rejection:
        recipes.parse(text)
    assert message in str(rejection.value)
