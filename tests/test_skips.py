"""A test may be skipped for another project's package, but must fail if its own subject is gone."""

import re

import pytest

from tests.source_files import PACKAGES, ROOT

OWN_MODULE = re.compile(rf"""importorskip\(\s*(modname=)?f?["']({"|".join(PACKAGES)}|tests)\b""")


def test_no_test_is_skipped_for_a_module_of_this_project():
    files = (ROOT / "tests").rglob("*.py")
    skipping = [file for file in files if OWN_MODULE.search(file.read_text("utf-8"))]
    assert not skipping, "skip for the package that the module needs, and then import the module"


@pytest.mark.parametrize(
    ("argument", "is_own"),
    [
        ('"mpiddl"', True),
        ('\n    "mpiddl_extras.pytorch.versions"', True),
        ("modname='theory.proof'", True),
        ('f"bench.{name}"', True),
        ('"torch", reason="pip install mpiddl[torch]"', False),
        ('"benchopt"', False),
    ],
)
def test_a_skip_for_such_a_module_is_found(argument, is_own):
    assert bool(OWN_MODULE.search(f"pytest.importorskip({argument})")) == is_own
