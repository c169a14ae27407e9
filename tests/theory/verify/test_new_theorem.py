"""The manual's own theorem verifies in the catalogue, and what it lacks is named in a message."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.theory.rates.test_page import NO_IDEA, faults_of_outline, outline
from theory.verify.check import check
from theory.verify.report import verify
from theory.verify.slopes import RATES

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[3] / "docs/extending.md"
VERIFY = """
import sys
import theory.catalogue
from theory.__main__ import main
theory.catalogue.__path__.append(sys.argv[1])
sys.exit(main(["verify", "biased-sgd", "--quiet", *sys.argv[2:]]))
"""
# These changes give away half of the descent, for twice the bound.
WITH_A_CERTIFICATE = {
    "from theory.proof.rules": "from theory.proof.lyapunov import certificate\n"
    "from theory.proof.rules",
    "    return proof.isolate": """\
    square = proof.axiom("square", gradient)
    goal = claim.form + gam / 4 * square.form
    claim = certificate(proof, goal, {"descent": (1, claim), "square": (gam / 4, square)})
    return proof.isolate""",
    "2 * Delta / (gam * T) + sigma2": "4 * Delta / (gam * T) + 2 * sigma2",
}


def example():
    """Return the module that the page tells its reader to save in the catalogue."""
    section = PAGE.read_text("utf-8").partition("## A proof")[2]
    statement, addition = re.findall(r"```python\n(.*?)```", section, re.S)
    lines = [line for line in statement.splitlines()[:-3] if not line.endswith("import check")]
    return "\n".join([*lines, addition])


def verified(folder, source, *options):
    (folder / "biased_sgd.py").write_text(source)
    command = [sys.executable, "-c", VERIFY, str(folder), *options]
    return subprocess.run(command, capture_output=True, text=True, cwd=PAGE.parents[1])


def test_the_example_verifies(tmp_path):
    done = verified(tmp_path, example())

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("least_steps", "exit_code"), [(1000, 0), (5000, 1)])
def test_a_long_run_is_verified_only_if_it_can_be_tested(tmp_path, least_steps, exit_code):
    source = example().replace("<= 1,)", f"<= 1, T >= {least_steps})")
    done = verified(tmp_path, source.replace("T=200", f"T={least_steps + 2}"), "--quick")

    assert done.returncode == exit_code
    assert ("no run can test" in done.stdout) == bool(exit_code)
    assert "Traceback" not in done.stderr


def test_a_theorem_with_a_constant_of_its_own_verifies(tmp_path):
    source = example().replace(
        "def derive", 'import sympy\n\nc = sympy.Symbol("cc", positive=True)\n\n\ndef derive'
    )
    done = verified(tmp_path, source.replace("<= 1,)", "<= 1, gam * L <= c)"), "--quick")

    assert done.returncode == 0, done.stdout + done.stderr


def test_the_example_with_a_certificate_is_accepted():
    source = example()
    for old, new in WITH_A_CERTIFICATE.items():
        assert old in source
        source = source.replace(old, new)

    module = {}
    exec(source, module)
    report = check(module["theorem"], mutants=False, search=None)
    assert report.ok
    assert any("certificate" in step.rule for step in report.steps)


def test_the_example_has_a_proof_idea_which_check_does_not_need():
    module = {}
    exec(example(), module)
    theorem = module["theorem"]
    assert faults_of_outline(outline(theorem), theorem) == []

    module["derive"].__doc__ = None
    assert faults_of_outline(outline(theorem), theorem) == [NO_IDEA]
    assert check(theorem, mutants=False, search=None).ok


@pytest.mark.parametrize(
    ("pattern", "replacement", "named"),
    [
        ("THEOREMS = .*", "", ["THEOREMS"]),
        ("(?s)def trials.*", "", ["trials()"]),
        ("return proof.isolate", "proof.isolate", ["`derive` must return"]),
        ("return proof.isolate.*", "return claim", ["`derive` must return"]),
        (r'Trial\("biased-sgd', 'Trial("misspelled', ["trials()"]),
        ("measure=.*", "", ["biased_sgd.py, line {line}:", "'measure'"]),
    ],
    ids=["theorems", "tables", "return", "isolate", "name", "argument"],
)
def test_what_a_module_lacks_is_named(tmp_path, pattern, replacement, named):
    source = re.sub(pattern, replacement, example())
    line = source.splitlines().index("theorem = Theorem(") + 1

    done = verified(tmp_path, source, "--quick")

    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    assert all(name.format(line=line) in done.stdout + done.stderr for name in named)


def test_a_tuned_theorem_without_rates_is_told_so(monkeypatch):
    monkeypatch.delitem(RATES, "bsp-nonconvex")

    report = verify("bsp-nonconvex", quick=True)

    assert any("RATES" in failure for failure in report.failures)
