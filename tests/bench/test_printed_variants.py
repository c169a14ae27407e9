"""`--variant` accepts what the bench prints as a variant, with the same meaning."""

import random
from dataclasses import replace

import pytest

from bench.cli import parse
from bench.harness.variants import NAMED_VARIANTS, VariantSpec, parse_spec
from bench.perfmodel.cluster import bundled_clusters, read
from mpiddl.recipes import recipes
from mpiddl_extras.planning.advise.command import scenario_of
from mpiddl_extras.planning.advise.options import AdviseOptions
from mpiddl_extras.planning.model.methods import methods


@pytest.mark.slow
def test_row_names_parse_back():
    lines = [*NAMED_VARIANTS.values(), *(str(recipes.parse(name)) for name in recipes)]
    for line in [*lines, "bsp / gossip:graphs/Ours.txt / identity / whole"]:
        assert parse_spec(line) == parse_spec(VariantSpec(line).name) == VariantSpec(line)
    for name in (*NAMED_VARIANTS, *recipes):
        assert parse_spec(f" {name.upper()} ") == parse_spec(name)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_advised_methods_parse_back(seed):
    rng = random.Random(seed)
    options = AdviseOptions(model="vgg16", nodes=rng.randint(2, 64))
    for method in methods(scenario_of(options, read(rng.choice([*bundled_clusters().values()])))):
        full, short = parse_spec(method.text).parsed, parse_spec(method.short_name).parsed
        architecture = full.architecture
        if (
            method.architecture_name == "allreduce"
        ):  # the short name leaves out the collective and the schedule
            architecture = replace(architecture, collective=short.architecture.collective)
        assert short == replace(full, architecture=architecture, schedule=short.schedule)


def test_an_unknown_compressor_points_to_plugins(capsys):
    for text, hinted in (("bsp / ps / mine:8", True), ("bsp / mine", False)):
        with pytest.raises(SystemExit):
            parse(["--variant", text])
        assert ("load your own with --plugin" in capsys.readouterr().err) == hinted
