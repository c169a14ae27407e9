"""A false proof cannot be fitted to the runs on which its side conditions are tested."""

import math
import os
import subprocess
import sys
from dataclasses import replace

import pytest

from theory.catalogue import THEOREMS
from theory.catalogue.shared.lemmas import F_NEXT, F, descent, sq
from theory.proof.forms import Vector
from theory.proof.rules import telescope
from theory.symbols import symbol
from theory.verify import soundness
from theory.verify.check import check, run_derivation
from theory.verify.witness import fingerprint, generic_runs

n, gam, Delta, L, T, sigma2 = map(symbol, ("n", "gam", "Delta", "L", "T", "sigma2"))
BSP = THEOREMS["bsp-nonconvex"]


def problems(factor, start=Delta):
    """Check a proof for BSP with `factor` times the noise, and the initial gap `start`."""

    def derive(proof):
        g, xi = Vector.mean("g"), Vector.mean("xi")
        claim = descent(proof, g, -gam * (g + factor * xi))
        return proof.isolate(telescope(proof, claim, F, F_NEXT, start), sq(g))

    bound = (2 * start / (gam * T) + factor**2 * gam * L * sigma2 / n) / (2 - gam * L)
    theorem = replace(BSP, derive=derive, bound=bound, tuned=None, reductions=())
    return " ".join(check(theorem, mutants=False, search=None, lines=None).failures)


def hash_of(theorem):
    return fingerprint(run_derivation(theorem, theorem.cases[0])[0]._facts)


def test_the_true_factor_is_accepted():
    assert problems(1) == ""


@pytest.mark.slow
@pytest.mark.parametrize(("a", "b"), [(5, 9), (6, 7), (8, 16)])
def test_a_proof_fitted_to_two_numbers_of_workers_is_refused(a, b):
    assert "side condition fails" in problems((a + b) * n / (n**2 + a * b))


def test_a_proof_fitted_to_every_sampled_number_of_workers_is_refused():
    assert "too often" in problems(1, Delta / (1 + math.prod(n - k for k in range(5, 18))))


def test_a_proof_fitted_to_the_runs_of_another_passes_only_on_those(monkeypatch):
    known = generic_runs(BSP.setting, False, hash_of(BSP))[0]
    factor = n * T / (known.values["n"] * known.values["T"])
    assert "side condition fails" in problems(factor)
    monkeypatch.setattr(soundness, "generic_runs", lambda *_: (known,))
    assert problems(factor) == ""


@pytest.mark.slow
@pytest.mark.parametrize("name", ["composition-G", "ssp-nonconvex", "bsp-sc-decreasing"])
def test_no_value_is_fixed(name):
    drawn = [x.values for seed in "abcd" for x in generic_runs(THEOREMS[name].setting, False, seed)]
    fixed = {key for key in drawn[0] if len({values[key] for values in drawn}) == 1}
    # These are 0 by the recursion's definition, and a server applies one gradient per step.
    assert fixed <= {"C0", "B0", "G0", "zs"} | ({"n"} if "ssp" in name else set())


@pytest.mark.slow
def test_the_hash_is_the_same_in_every_process():
    names = ["bsp-nonconvex", "choco-sgd", "ssp-regret"]
    code = f"from {__name__} import *; print(*(hash_of(THEOREMS[x]) for x in {names}))"
    environment = os.environ | {"PYTHONHASHSEED": "12345", "PYTHONPATH": os.pathsep.join(sys.path)}
    printed = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert printed.split() == [hash_of(THEOREMS[name]) for name in names]
    assert len(set(printed.split())) == len(names)
