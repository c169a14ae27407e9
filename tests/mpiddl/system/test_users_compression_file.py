"""A user's compression.py hides Python's package of that name, which gzip and zipfile need."""

import os
import subprocess
import sys

import pytest

from tests.launcher import HANG
from tests.source_files import ROOT

pytestmark = pytest.mark.slow

SCRIPT = """
{first}
import numpy as np, mpiddl
from compression import top_k
from mpiddl.system.inputs.tables import read_text
from pathlib import Path

with mpiddl.Trainer(np.ones(3), "bsp") as trainer:
    trainer.save("checkpoint")
print(top_k, *map(np.sum, mpiddl.load_model("checkpoint").values()), read_text(Path("a.zst"), 100))
"""


def run(folder, *arguments):
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    options = {"cwd": folder, "env": environment, "capture_output": True, "timeout": HANG}
    return subprocess.run([sys.executable, *arguments], text=True, **options)


@pytest.mark.parametrize("file", ["compression.py", "compression/__init__.py"])
@pytest.mark.parametrize(
    "command",
    [
        "mpiddl theory prove sgd --lr 0.5",
        "mpiddl.bench list",
        "theory list",
        "bench.verify --help",
    ],
)
def test_a_command_does_not_run_it(tmp_path, file, command):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text("raise SystemExit('the wrong module')")
    done = run(tmp_path, "-m", *command.split())
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("first", ["", "import compression"])
def test_a_script_imports_it_and_still_saves_and_reads_files(tmp_path, first):
    from compression import zstd

    (tmp_path / "compression.py").write_text("top_k = 'mine'")
    (tmp_path / "a.zst").write_bytes(zstd.compress(b"text"))
    (tmp_path / "train.py").write_text(SCRIPT.format(first=first))
    done = run(tmp_path, "train.py")
    assert done.stdout.split() == ["mine", "3.0", "text"], done.stderr


def test_a_launched_script_imports_the_one_beside_it(tmp_path):
    pytest.importorskip("torch")
    (tmp_path / "project").mkdir()
    (tmp_path / "project/compression.py").write_text("top_k = 'mine'")
    (tmp_path / "project/train.py").write_text("import compression, gzip; print(compression.top_k)")
    done = run(tmp_path, "-m", "mpiddl", "launch", "project/train.py")
    assert done.stdout.split() == ["mine"], done.stderr
