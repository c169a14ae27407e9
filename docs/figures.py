"""Draw the manual's pictures from the result folder of a default bench run, and the simulator."""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from typing import Any

from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, LogLocator

import mpiddl

PROBLEM = "breast_cancer"
COLUMNS = 3
PICTURES = {
    "curves": ("bsp", "local-16", "pipe-1", "gossip-ring", "ps-2-qsgd", "rand-k"),
    "synchronous-sgd": ("bsp", "ps-2"),
    "local-sgd": ("bsp", "local-4", "local-16"),
    "staleness": ("pipe-1", "ssp-3", "asp"),
    "gossip": ("bsp", "gossip-ring", "sgp"),
    "unbiased-compression": ("ps-2", "ps-2-qsgd", "rand-k"),
    "error-feedback": ("ps-2", "ps-2-top-k", "ps-2-ef-top-k"),
}
CHANNELS = ("fp16", "int8", "qsgd:4", "ef+sign", "ef+topk:0.01")
RANKS, ENTRIES = (2, 4, 8, 16, 32), 10**5
STYLES: dict[str, dict[str, Any]] = {
    "measured": {"color": "#5aa9f0", "linewidth": 2.5},
    "theory": {"color": "black", "linestyle": "--", "linewidth": 1.2},
    "reference": {"color": "#9a2a00", "linestyle": ":", "linewidth": 1.8},
}


def loss_plots(folder: Path) -> dict[str, Any]:
    """Return the loss plot of each row of PROBLEM, by the row's name."""
    rows = json.loads((folder / "plots.json").read_text("utf-8"))
    return {row["name"]: row["series"][0] for row in rows if row["problem"] == PROBLEM}


def draw(plots: dict[str, Any]) -> Figure:
    """Return a figure with one panel per plot, on common axes."""
    rows = -(-len(plots) // COLUMNS)
    figure = Figure(figsize=(9, 0.5 + 2.3 * rows), layout="constrained")
    panels = figure.subplots(rows, len(plots) // rows, sharex=True, sharey=True, squeeze=False)
    for axes, (name, plot) in zip(panels.flat, plots.items(), strict=True):
        for line in plot["lines"]:
            axes.plot(line["x"], line["y"], label=line["label"], **STYLES[line["kind"]])
            if line["low"]:
                axes.fill_between(line["x"], line["low"], line["high"], color="0.8", linewidth=0)
        axes.set(title=name, xlabel=plot["x_label"], ylabel=plot["y_label"], yscale="log")
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 3, 5)))
        axes.yaxis.set_major_formatter("{x:g}")
        axes.minorticks_off()
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(color="0.92")
        axes.legend(frameon=False, fontsize=8)
        axes.label_outer()
    return figure


def bytes_per_rank(architecture: str, channel: str, n: int) -> float:
    """Return the bytes that a rank sends in one simulated round on ENTRIES float32 values."""
    variant = mpiddl.Variant.parse(f"bsp / {architecture} / {channel} / whole / sgd:0.1")
    problem = mpiddl.problem("iso", n, 0, d=ENTRIES, dtype="float32")
    curve = mpiddl.simulate(mpiddl.Run(variant, problem, 1))[0].curve
    assert curve is not None
    return float(curve["bytes"][-1]) / n


def draw_bytes() -> Figure:
    """Return the plot of bytes per rank against n, for both forms of the compressed all-reduce."""
    figure = Figure(figsize=(9, 3.4), layout="constrained")
    dense = [bytes_per_rank("allreduce", "identity", n) for n in RANKS]
    forms = ("allreduce:reduce=gather", "allreduce:reduce=scatter")
    for axes, form in zip(figure.subplots(1, 2, sharey=True), forms, strict=True):
        axes.loglog(RANKS, dense, "k--", label="dense float32")
        for channel, marker in zip(CHANNELS, "os^Dv", strict=True):
            sent = [bytes_per_rank(form, channel, n) for n in RANKS]
            axes.plot(RANKS, sent, marker=marker, markersize=4, label=channel)
        axes.set(title=form, xlabel="ranks n", ylabel="bytes per rank and round")
        axes.set_xticks(RANKS, labels=map(str, RANKS))
        axes.yaxis.set_major_formatter(EngFormatter("B"))
        axes.minorticks_off()
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(color="0.92")
        axes.label_outer()
    figure.legend(handles=figure.axes[0].lines, loc="outside right center", frameon=False)
    return figure


def main() -> None:
    """Write one PNG file per entry of PICTURES, and bytes-per-rank.png."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, metavar="RESULT_FOLDER")
    images = Path(__file__).with_name("images")
    parser.add_argument("--out", type=Path, default=images, help="default: docs/images")
    options = parser.parse_args()
    remedy = "pass the result folder of mpirun -np 32 python -m mpiddl.bench"
    try:
        plots = loss_plots(options.folder)
    except (OSError, ValueError) as error:
        parser.error(f"cannot read plots.json ({error}): {remedy}")
    if missing := {name for names in PICTURES.values() for name in names} - plots.keys():
        parser.error(f"no {PROBLEM} rows for {', '.join(sorted(missing))}: {remedy}")
    options.out.mkdir(parents=True, exist_ok=True)
    for picture, names in PICTURES.items():
        draw({name: plots[name] for name in names}).savefig(options.out / f"{picture}.png", dpi=120)
    draw_bytes().savefig(options.out / "bytes-per-rank.png", dpi=120)


if __name__ == "__main__":
    main()
