"""The manual's own theorem verifies in the catalogue, and what it lacks is named in a message."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[3] / "docs/study/own-proof.md"
VERIFY = """
import sys
import theory.catalogue
from theory.__main__ import main
theory.catalogue.__path__.append(sys.argv[1])
sys.exit(main(["verify", "biased-sgd", "--quiet", *sys.argv[2:]]))
"""


def verified(folder, addition, *options):
    statement, for_catalogue = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.S)
    lines = [line for line in statement.splitlines()[:-3] if not line.endswith("import check")]
    (folder / "biased_sgd.py").write_text("\n".join([*lines, addition(for_catalogue)]))
    command = [sys.executable, "-c", VERIFY, str(folder), *options]
    return subprocess.run(command, capture_output=True, text=True, cwd=PAGE.parents[2])


def test_the_example_verifies(tmp_path):
    done = verified(tmp_path, lambda text: text)

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("addition", "named"),
    [("del THEOREMS", ["THEOREMS"]), ("", ["STEP_INEQUALITIES", "trials()"])],
)
def test_what_a_module_lacks_is_named(tmp_path, addition, named):
    done = verified(tmp_path, lambda _: addition, "--quick")

    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    assert all(name in done.stdout + done.stderr for name in named)
