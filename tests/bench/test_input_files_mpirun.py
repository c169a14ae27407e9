"""Files that only rank 0 has, and users' names in the output."""

import csv
import html
from xml.etree import ElementTree

import pytest

from tests.launcher import launch, launch_commands

pytestmark = pytest.mark.slow

PRIVATE_FOLDERS = """
import os, sys
from pathlib import Path
import numpy as np
from mpi4py import MPI
import mpiddl
from mpiddl.bench import main
from mpiddl.errors import ConfigurationError

rank = MPI.COMM_WORLD.rank
Path(sys.argv[1], str(rank)).mkdir()
os.chdir(Path(sys.argv[1], str(rank)))
LINE = "bsp / gossip:{} / identity / merged:{},alpha=1e-4,beta=1e-9"

def model(graph, times):
    variant = mpiddl.Variant.parse(LINE.format(graph, times) + " / sgd:0.1")
    return mpiddl.run(mpiddl.Run(variant, mpiddl.problem("breast_cancer", 3), 3)).x

if rank == 1:
    Path("g.txt").write_text("0 1\\n0 2\\n1 2\\n")
try:
    model("g.txt", 0.2)
except ConfigurationError as error:
    assert "g.txt: the file cannot be read" in str(error)
else:
    raise AssertionError("rank 0 has no graph")
for name, edges in (("star", "1 2\\n1 3\\n"), ("path", "0 1\\n1 2\\n")):
    if rank == 0:
        Path("g.txt").write_text(edges)
        Path("t.txt").write_text("0.1\\n0.1\\n")
    assert np.array_equal(model("g.txt", "t.txt"), model(name, 0.2))
with mpiddl.Trainer(params=np.zeros(1), variant="bsp / gossip:g.txt / sgd:1") as trainer:
    trainer.step(np.full(1, -3.0 * rank))
    assert np.allclose(trainer.params, [1, 3, 5][rank]), trainer.params
common = ["--variant", LINE.format("g.txt", "t.txt")]
assert not main([*common, "--problem", "breast_cancer", "--quick", "--steps", "4"])
common += "--problem digits --sharding iid --quick".split()
assert not main(["sweep", *common, "--workers", "3", "--epochs", "0.1", "--grid", "0.1,0.3"])
"""


def test_only_rank_zero_needs_the_files_of_a_variant(tmp_path):
    job = launch(3, ["-m", "mpi4py", "-c", PRIVATE_FOLDERS, str(tmp_path)])
    assert job.code == 0, job.all
    assert job.err.count("are read as ranks") == 1, job.all


NAME = r"=:100:[red]<blink>$\x$&"  # a formula, an emoji, rich markup, HTML and invalid TeX


def test_names_stay_text_in_terminal_pages_plots_and_csv(tmp_path):
    data, network, graph = (tmp_path / f"{NAME}.{suffix}" for suffix in ("csv", "toml", "txt"))
    rows = "".join(f"{k % 7},{k % 5},{k % 2 or NAME}\n" for k in range(40))
    data.write_text(f"[/b] title\na,b,[/b]{NAME}\n{rows}")
    network.write_text(f"name = '[/b]{NAME}'\nalpha = 2e-5\nbeta = 8e-10\n")
    graph.write_text("0 1\n")
    plugin = tmp_path / "plugin.py"
    plugin.write_text(
        "import mpiddl.problems\n"
        f"mpiddl.problems.problems.register({NAME!r})(mpiddl.problems.problems['digits'])\n"
    )
    common = ["--network", str(network), "--variant", f"bsp / gossip:{graph}", "--quick"]
    sweep = "sweep --workers 2 --epochs 0.1 --sharding iid --grid 0.1".split()
    cells = "cells --workers 2 --steps 8 --seeds 1 --grid 0.1".split()
    out = tmp_path / "out"
    commands = [
        [*common, "--problem", str(data), "--steps", "4", "--out", str(out / "run")],
        [*sweep, *common, "--plugin", str(plugin), "--problem", NAME, "--out", str(out / "sweep")],
        [*cells, "--network", str(network), "--out", str(out / "cells")],
        ["advise", "--network", str(network)],
    ]
    for job in launch_commands(2, commands):
        assert job.code == 0, job.all
        assert NAME in job.out, job.all
        assert "\N{HUNDRED POINTS SYMBOL}" not in job.out, job.all
        assert ":100:<" not in job.out, job.all
    assert NAME in html.unescape((out / "run" / "report.html").read_text())
    for page in out.rglob("*.html"):
        assert "<blink>" not in page.read_text()
    for plot in out.rglob("*.svg"):
        ElementTree.parse(plot)
    lines = [line for table in out.rglob("*.csv") for line in table.read_text().splitlines()]
    named = [cell for row in csv.reader(lines) for cell in row if NAME in cell]
    assert named
    assert not any(cell.startswith("=") for cell in named)
