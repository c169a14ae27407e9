"""What pip may install, and what a user of an untested PyTorch is told."""

import re
from configparser import ConfigParser

import pytest
from packaging.requirements import Requirement

import mpiddl
from tests.launcher import ROOT, launch, mpirun
from tests.sampling import sweep
lazy from mpiddl_extras.pytorch import versions

torch = pytest.importorskip("torch")

COMMAND = f"pip install 'torch=={versions.TESTED}.*'"
FUTURE = """
import torch, torch.distributed.fsdp, torch._dynamo
torch.__version__ = "9.0.0"

def fail(*arguments, **options):
    raise RuntimeError("changed in PyTorch")
"""
SCRIPT = """
import torch
torch.distributed.init_process_group("gloo")
torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
"""
CONSTRUCTORS = """
from mpiddl.pytorch import DistributedOptimizer, RuleOptimizer, TorchProblem
model = torch.nn.Linear(2, 2)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader([(torch.ones(2), torch.ones(2))])
problem = TorchProblem(model, torch.nn.MSELoss(), loader, 1)  # the version alone is no fault

torch.nn.Module.named_parameters = fail
for construct in (
    lambda: DistributedOptimizer(model, optimizer),
    lambda: RuleOptimizer(model, "scaffold", lr=0.1),
    lambda: TorchProblem(model, torch.nn.MSELoss(), loader, 1),
):
    try:
        construct()
    except Exception as error:
        print(repr(error), *getattr(error, "__notes__", ()))
"""
needs_mpirun = pytest.mark.skipif(mpirun() is None, reason="no mpirun")


def test_the_extra_and_the_manual_give_the_tested_version():
    setup = ConfigParser()
    setup.read(ROOT / "setup.cfg")
    admitted = Requirement(setup["options.extras_require"]["torch"].strip()).specifier
    for version in (f"{major}.{minor}.1+cpu" for major in (1, 2, 3) for minor in range(40)):
        assert (version in admitted) == versions.is_tested(version), version

    manual = "".join(page.read_text("utf-8") for page in (ROOT / "docs").rglob("*.md"))
    assert f"supports version {versions.TESTED}" in manual
    assert set(re.findall(r'pip install "?torch([^" ]*)', manual)) == {str(admitted)}


@pytest.mark.parametrize(
    ("version", "kind", "notes"),
    [
        ("9.0.0.dev20300101+cpu", TypeError, 1),
        ("2.15.0", TypeError, 1),
        (f"{versions.TESTED}.9", TypeError, 0),
        ("9.0.0", mpiddl.ConfigurationError, 0),
    ],
)
def test_only_an_unexpected_error_of_an_untested_version_gets_a_note(
    monkeypatch, version, kind, notes
):
    monkeypatch.setattr(torch, "__version__", version)
    note = versions.note_untested_version
    with pytest.raises(kind) as caught, note(), note():
        raise kind("failed")
    assert "".join(getattr(caught.value, "__notes__", ())).count(COMMAND) == notes


@pytest.mark.slow
@needs_mpirun
@pytest.mark.parametrize(
    "change",
    [
        "torch.distributed.distributed_c10d._new_process_group_helper = fail",
        *sweep(
            quick=(),
            full=(
                "torch.nn.parallel.distributed._verify_param_shape_across_processes = fail",
                "del torch.distributed.fsdp.FullyShardedDataParallel",
                "del torch.distributed.ProcessGroup",
                "del torch._C._current_autograd_node",
            ),
        ),
    ],
)
def test_a_failed_set_up_of_launch_says_what_to_install(tmp_path, change):
    (tmp_path / "script.py").write_text(SCRIPT)
    program = f"{FUTURE}\n{change}\nfrom mpiddl.__main__ import main; main()"
    job = launch(1, ["-c", program, "launch", str(tmp_path / "script.py")])
    assert job.code != 0, job.all
    assert job.err.count(COMMAND) == 1, job.all


@pytest.mark.slow
@needs_mpirun
def test_a_failed_constructor_says_what_to_install():
    job = launch(1, ["-c", FUTURE + CONSTRUCTORS])
    assert job.out.count(COMMAND) == job.out.count("changed in PyTorch") == 3, job.all
