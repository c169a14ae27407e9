"""`bench list` leads from each recipe to its paper."""

import re

from bench.commands.listing import describe_recipe
from mpiddl.recipes import recipe_summary, recipes


def test_every_recipe_is_listed_with_its_summary_and_its_paper():
    for name in recipes:
        summary, _, paper = describe_recipe(name).rpartition(" (")
        assert summary == recipe_summary(name)
        assert re.fullmatch(r"[A-Z][A-Za-z ,.&-]{1,50} \d{4}\)", paper), name

    assert "Stich 2019" in describe_recipe("local_sgd")
