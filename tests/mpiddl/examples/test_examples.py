"""The examples run and print a loss; public names and optional imports resolve."""

import importlib
import pkgutil
import sys

import pytest

import mpiddl.examples
from mpiddl.errors import ConfigurationError
from tests.launcher import HANG, launch, mpirun
from tests.sampling import sweep

NEEDS = {"torch_module": ["torch"], "finetune_gpt2": ["torch", "transformers"]}
NEEDS["torch_rule"] = ["torch"]
ARGUMENTS = {"finetune_gpt2": sweep(quick=["--steps", "2"], full=[])}  # a step takes seconds
NAMES = [module.name for module in pkgutil.iter_modules(mpiddl.examples.__path__)]
NAMES.remove("check_program")  # needs several ranks; the tests of the grader run it
NAMES.remove("host_as_worker")  # needs several ranks; see below
NAMES.remove("my_network")  # a plugin, which test_sweep_of_modules.py runs


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_example_runs(name, capsys, monkeypatch):
    monkeypatch.setattr(sys, "argv", [name, *ARGUMENTS.get(name, [])])
    for package in NEEDS.get(name, []):
        pytest.importorskip(package, reason=f"pip install {package}")
    importlib.import_module(f"mpiddl.examples.{name}").main()
    assert "loss" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="needs mpirun")
def test_a_host_trains_on_the_data_of_all_its_ranks():
    job = launch(2, ["-m", "mpiddl.examples.host_as_worker"], HANG)
    assert job.code == 0, job.all
    assert "model: 0.50, mean of the ranks' targets: 0.50" in job.out


def test_all_public_names_resolve():
    assert sorted(mpiddl.__all__) == sorted(name for name in dir(mpiddl) if name in mpiddl.__all__)
    for name in set(mpiddl.__all__) - {"MPICommunicator", "guard"}:  # those two initialise MPI
        assert getattr(mpiddl, name) is not None
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        _ = mpiddl.nonsense


def test_missing_pytorch_error_gives_the_install_command(monkeypatch):
    monkeypatch.setitem(sys.modules, "torch", None)
    for name in "mpiddl.pytorch", "mpiddl_extras.pytorch":
        monkeypatch.delitem(sys.modules, name, raising=False)
    with pytest.raises(ConfigurationError, match=r"pip install torch"):
        importlib.import_module("mpiddl.pytorch")
