"""A compressor added as one file is found by the registry and by the generic tests."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.import_rules import violations

ROOT = Path(__file__).parents[3]
# An import would register the example, and add cases to the tests that are collected after these.
TEMPLATE = (ROOT / "mpiddl/examples/my_compressor.py").read_text("utf-8")
# As CONTRIBUTING.md tells, the copy has no `main`, and so does not import the whole library.
COPY = TEMPLATE.partition("\n\ndef main")[0].replace("import mpiddl\n", "")
COPY = COPY.replace("my_random_k", "copied")
SHIM = """
import sys
import pytest
import mpiddl.compression
mpiddl.compression.__path__.append(sys.argv[1])
sys.exit(pytest.main(["-q", "-p", "no:cacheprovider", "-k", "copied", *sys.argv[2:]]))
"""


def test_the_copied_template_follows_the_import_rules():
    path = Path("mpiddl/compression/copied.py")
    assert not violations({path: COPY})
    assert violations({path: TEMPLATE})


@pytest.mark.slow
def test_a_copy_passes_the_generic_tests_and_is_told_what_it_lacks(tmp_path):
    (tmp_path / "copied.py").write_text(COPY, "utf-8")
    tests = [
        "tests/mpiddl/compression/test_compressors.py",
        "tests/mpiddl/compression/test_channels.py",
    ]
    tests += [
        "tests/mpiddl/compression/test_randomness.py",
        "tests/mpiddl/compression/test_wrappers.py",
    ]
    tests += ["tests/mpiddl/compression/test_compressor_attributes.py", "tests/test_components.py"]
    ended = subprocess.run(
        [sys.executable, "-c", SHIM, str(tmp_path), *tests],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert "\n1 failed, " in ended.stdout, ended.stdout
    assert "copied lacks:\n- its bytes" in ended.stdout
    assert " passed" in ended.stdout
