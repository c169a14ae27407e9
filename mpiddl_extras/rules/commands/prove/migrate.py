"""The certificates of earlier releases, in today's spelling."""

from contextlib import suppress
from typing import Any

from mpiddl.checkpoint.migrate import upgrade_ratios, upgrade_variant
from mpiddl.errors import ConfigurationError
from mpiddl.recipes import recipes
from mpiddl.recipes.compressed import BUCKET
from mpiddl_extras.rules.runs.derived import variant_of
from mpiddl_extras.rules.runs.named import names_rule, names_variant


def upgrade(certificate: dict[str, Any]) -> dict[str, Any]:
    """Return a certificate whose variant and compressor have one meaning."""
    options = dict(certificate["options"])
    if isinstance(compressor := options.get("compressor"), str):
        options["compressor"] = upgrade_ratios(compressor)
    name = upgrade_variant(certificate["rule"])
    if certificate["format"] == 1 and names_rule(name) and ":" in name:  # it then meant no rule
        with suppress(ConfigurationError):  # whoever needs the rule reports that
            variant, recipe = variant_of(name)
            name = f"recipe:{recipe}" if recipe else str(variant)
    return certificate | {"rule": name, "options": options}


def proved_name(name: str, dimension: int) -> str:
    """Return today's name of what a certificate for `name` proves.

    Up to version 0.19 the recipes had one norm. Several are not proved, so a certificate for more
    entries than a bucket holds is from then.
    """
    if dimension <= BUCKET or not names_variant(name) or not (recipe := variant_of(name)[1]):
        return name
    bucket = recipes.parameters(recipe.partition(":")[0]).get("bucket")
    if not bucket or bucket.default != BUCKET or "bucket" in recipes.given_options(recipe):
        return name
    return f"recipe:{recipe}{',' if ':' in recipe else ':'}bucket=0"
