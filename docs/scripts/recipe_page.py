"""Write recipes.md and its figure from the results of recipe_runs.py, without training."""

import csv
import inspect
import re
from dataclasses import dataclass
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from recipe_claim_runs import all_gathers

from mpiddl.names import EntryPoint, resolve
from mpiddl.optim.adam import AdamConfig
from mpiddl.recipes import recipes
from mpiddl.variant import Variant

RESULTS = Path(__file__).with_name("recipe_runs.csv")
PAGE = Path(__file__).parents[1] / "reference/recipes.md"
FIGURE = Path(__file__).parents[1] / "images/recipes.png"
DENSE = "s_sgd"
CONTROL = "local_sgd:period=208"
UNPUBLISHED = "adaptive_loco"  # the start of these recipes' names
MAX_LOSS = 1.25  # on IID shards, in multiples of dense SGD's
MIN_ACCURACY = 65  # on sorted shards, in percent

# The survey's dimensions. A recipe that combines several is listed under the first that applies.
GOSSIP = "Architecture: gossip"
STALE = "Synchronization: stale or asynchronous"
LOCAL = "Synchronization: local steps"
SPARSE = "Compression: sparse or low-rank"
QUANTIZED = "Compression: quantized"
SCHEDULED = "Scheduling"
PLAIN = "Synchronous and dense"
COLOURS = {
    PLAIN: "#000000",
    LOCAL: "#0072b2",
    STALE: "#56b4e9",
    GOSSIP: "#009e73",
    QUANTIZED: "#e69f00",
    SPARSE: "#d55e00",
    SCHEDULED: "#cc79a7",
}
QUANTIZERS = re.compile("qsgd|sign|terngrad|natural|dithering|onebit|threelc|sketchml")
SELECTORS = re.compile("adacomp|variance")  # these quantize only the entries that they select

# Why a row misses a limit.
REASONS = {
    CONTROL: "Fails, as it should: the workers average only once, at the end.",
}
# The points that the figure names, with the offsets of their labels.
LABELS = {
    ("adaptive_loco_16", "iid"): (22, 22),
    ("averaging once", "iid"): (0, -12),
    ("one_bit_adam", "iid"): (0, 8),
    ("signum", "iid"): (0, 7),
    ("adaptive_loco_16", "sorted"): (22, 20),
    ("sparse_loco_16", "sorted"): (20, -24),
    ("signum", "sorted"): (-20, -2),
    ("diloco", "sorted"): (-24, -4),
    ("choco_sgd", "sorted"): (-26, -2),
    ("easgd_async", "sorted"): (0, -12),
    ("sketched_sgd", "iid"): (32, 0),
}
LEADER = {"arrowstyle": "-", "linewidth": 0.5}  # the line from a label to its point

INTRODUCTION = """# Every recipe on Fashion-MNIST

A recipe is an algorithm under one name. Here all {count} train the same network, and
{passing} of them learn nearly as well as dense SGD with their default options.
The defaults are mild:
[another page](recipe-claims.md) tests the papers' claims where each mechanism matters.

```bash
mpirun -np 4 python -m mpiddl launch --variant slowmo:period=8 train.py
```

![Test accuracy against bytes sent, on IID and on sorted shards](../images/recipes.png)

## Method

Four simulated workers train a 784 - 128 - 10 tanh network of 101,770 parameters on 10,000 images.
Each takes 208 steps with batches of 32, or as many whole rounds as fit. Sorted shards are cut from
the images in the order of their labels, so a worker sees few of the ten classes.

[`sweep`](../study/sweep.md) tries three step sizes for each recipe and sharding, and keeps the one
with the lowest training loss. They are 0.3, 1 and 3 times the recipe's default, or the value that
its docstring names for networks. A `!` marks the smallest or largest, so a better one may exist.

- *Type* is the argument of `--variant`, `Run` or `Trainer`. [Names](variants.md#names) that mean
  something else in one of these have the prefix `recipe:`. A few recipes
  [cannot run under PyTorch](variants.md#recipes-under-pytorch).
- *Step sizes* are those chosen on IID and on sorted shards, for the option `rate`.
- *Loss* is the training loss on IID shards, in multiples of dense SGD's {loss:.3f}.
- *IID* and *Sorted* are the accuracies on 10,000 test images, in percent.
- *MB* is what all workers sent on IID shards, in megabytes. A recipe that *all-gathers* keeps only
  2 / n of its messages' saving on n workers;
  `reduce=scatter` [avoids that](recipe-claims.md#on-32-workers).

"Nearly as well" means a loss of at most {max_loss} and at least {min_accuracy} % on sorted shards.
IID shards alone would be a weak test, which even [the control](#control) passes.

**Small differences are noise.** The tables show one seed. Over five seeds, the accuracies of
{repeated} have standard deviations of {iid_noise} points on
IID shards, and of {sorted_noise} on sorted ones. The runs are short, so recipes with momentum or
Adam may owe their lead to the optimizer.

This page is generated. The first command trains for about 50 CPU minutes:

```bash
python docs/scripts/recipe_runs.py
python docs/scripts/recipe_page.py
```
"""


@dataclass(frozen=True)
class Result:
    """A recipe on one sharding, at its best step size; accuracies are in percent."""

    step_size: str
    loss: float
    accuracy: float
    deviation: float  # between seeds; 0 with only one
    megabytes: float


@dataclass(frozen=True)
class Row:
    """A recipe with its options, and its results."""

    text: str
    iid: Result
    sorted: Result

    @property
    def variant(self) -> Variant:
        """The recipe at its default step size."""
        variant: Variant = recipes.parse(self.text)
        return variant

    @property
    def uses_adam(self) -> bool:
        """Whether one of its optimizers is a form of Adam."""
        pair = self.variant.optimizers
        return isinstance(pair.inner, AdamConfig) or isinstance(pair.outer, AdamConfig)

    def passes(self, dense: "Row") -> bool:
        """Return whether it learns nearly as well as `dense`."""
        return self.iid.loss <= MAX_LOSS * dense.iid.loss and self.sorted.accuracy >= MIN_ACCURACY


def read_rows() -> dict[str, Row]:
    """Return the stored results by the text of their recipe."""
    results: dict[str, dict[str, Result]] = {}
    for line in csv.DictReader(RESULTS.read_text().splitlines()):
        mark = "!" if line["edge"] == "True" else ""
        results.setdefault(line["row"], {})[line["sharding"]] = Result(
            step_size=line["step_size"] + mark,
            loss=float(line["loss"] or "inf"),
            accuracy=100 * float(line["accuracy"] or "nan"),
            deviation=100 * float(line["accuracy_std"] or 0),
            megabytes=float(line["bytes"] or "nan") / 1e6,
        )
    return {text: Row(text, **by_sharding) for text, by_sharding in results.items()}


def group_of(variant: Variant) -> str:
    """Return the heading under which `variant` is listed."""
    if hasattr(variant.architecture, "graph"):
        return GOSSIP
    if variant.sync.staleness or variant.timing_dependent:
        return STALE
    if str(variant.sync) != "bsp":
        return LOCAL
    if str(variant.schedule) != "whole" and str(variant.channel) == "identity":
        return SCHEDULED

    channel = str(variant.channel)
    if channel == getattr(variant.architecture, "down", "identity") == "identity":
        return PLAIN
    return QUANTIZED if QUANTIZERS.search(channel) and not SELECTORS.search(channel) else SPARSE


def paper_of(name: str) -> str:
    """Return the first source in a recipe's docstring, as a link if it is on arXiv."""
    paragraphs = (inspect.getdoc(recipes[name]) or "").split("\n\n")
    for paragraph in paragraphs:
        source = " ".join(paragraph.split()).partition(";")[0]
        if year := re.search(r"\b20\d\d\b", source):
            break
    else:
        raise ValueError(f"the docstring of {name} has no source")

    authors = source.partition(",")[0]
    if not re.search("&|et al", authors) and not source.startswith(f'{authors}, "'):
        authors += " et al."
    citation = f"{authors} {year[0]}"
    arxiv = re.search(r"arXiv:(\d+\.\d+)", source)
    return f"[{citation}](https://arxiv.org/abs/{arxiv[1]})" if arxiv else citation


def what_to_type(text: str) -> str:
    """Return the spelling that means this recipe everywhere."""
    meanings = [resolve(text, entry) for entry in EntryPoint]
    return text if all(meaning.recipe for meaning in meanings) else f"recipe:{text}"


def table(rows: list[Row], dense: Row) -> str:
    """Return a Markdown table; a row that misses a limit must have a reason."""
    lines = ["| Type | Paper | Step sizes | Loss | IID | Sorted | MB | Notes |"]
    lines.append("|---|---|---|--:|--:|--:|--:|---|")
    for row in rows:
        notes = ["Adam"] if row.uses_adam else []
        if all_gathers(row.variant):
            notes.append("All-gathers")
        if row.text.startswith(UNPUBLISHED):
            notes.append("Our own combination, not published")
        if not row.passes(dense):
            notes.append(REASONS[row.text])

        cells = [
            f"`{what_to_type(row.text)}`",
            paper_of(row.text.partition(":")[0]),
            f"{row.iid.step_size}, {row.sorted.step_size}",
            f"{row.iid.loss / dense.iid.loss:.2f}",
            f"{row.iid.accuracy:.1f}",
            f"{row.sorted.accuracy:.1f}",
            f"{row.iid.megabytes:,.1f}",
            ". ".join(notes),
        ]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def members(rows: dict[str, Row], group: str) -> list[Row]:
    """Return the rows of a group, without the control."""
    return [row for row in rows.values() if row.text != CONTROL and group_of(row.variant) == group]


def span(values: list[float]) -> str:
    """Return the range of `values` in words."""
    return f"{min(values):.1f} to {max(values):.1f}"


def page(rows: dict[str, Row]) -> str:
    """Return the text of the page."""
    dense = rows[DENSE]
    defaults = [row for row in rows.values() if ":" not in row.text]
    repeated = [row for row in defaults if row.iid.deviation]
    introduction = INTRODUCTION.format(
        count=len(defaults),
        passing=sum(row.passes(dense) for row in defaults),
        loss=dense.iid.loss,
        max_loss=MAX_LOSS,
        min_accuracy=MIN_ACCURACY,
        repeated=", ".join(f"`{row.text}`" for row in repeated),
        iid_noise=span([row.iid.deviation for row in repeated]),
        sorted_noise=span([row.sorted.deviation for row in repeated]),
    )

    sections = [introduction]
    for group in COLOURS:
        sections.append(f"## {group}\n\n{table(members(rows, group), dense)}\n")
    sections.append(f"## Control\n\n{table([rows[CONTROL]], dense)}\n")
    return "\n".join(sections)


def draw(rows: dict[str, Row]) -> None:
    """Save the figure: one panel for each sharding."""
    figure = Figure(figsize=(11, 5), layout="constrained")
    titles = {"iid": "IID shards", "sorted": "Shards sorted by label"}
    panels = figure.subplots(1, 2, sharex=True, sharey=True)
    for axes, (sharding, title) in zip(panels, titles.items(), strict=True):
        axes.set(title=title, xscale="log", xlabel="megabytes sent by all workers")
        axes.set(ylim=(MIN_ACCURACY, 86), yticks=range(MIN_ACCURACY, 86, 5))
        axes.xaxis.set_major_formatter("{x:,g}")
        axes.spines[["top", "right"]].set_visible(False)
        draw_panel(axes, rows, sharding)

    panels[0].set_ylabel("test accuracy (%)")
    for group, colour in COLOURS.items():
        panels[0].scatter([], [], color=colour, label=group)
    panels[0].scatter([], [], color="grey", marker="^", label="with Adam")
    panels[0].legend(loc="lower left", bbox_to_anchor=(0, 0.05), frameon=False, fontsize=9)
    figure.suptitle("Recipes on Fashion-MNIST: 101,770 parameters, 4 workers")
    figure.savefig(FIGURE, dpi=130)


def draw_panel(axes: Axes, rows: dict[str, Row], sharding: str) -> None:
    """Draw one point for each row, and name those that fall below the axis."""
    dense = getattr(rows[DENSE], sharding)
    axes.axhline(dense.accuracy, color="grey", linestyle=":", zorder=0, label="dense SGD")

    below = []
    for row in rows.values():
        result = getattr(row, sharding)
        name = "averaging once" if row.text == CONTROL else row.text
        if result.accuracy < MIN_ACCURACY:
            below.append(f"{name} ({result.accuracy:.0f} %)")
            continue

        point = result.megabytes, result.accuracy
        colour = COLOURS[group_of(row.variant)]
        axes.scatter(*point, color=colour, marker="^" if row.uses_adam else "o", s=30, alpha=0.85)
        if offset := LABELS.get((name, sharding)):
            axes.annotate(
                name,
                point,
                offset,
                textcoords="offset points",
                ha="center",
                size=8,
                arrowprops=LEADER,
            )

    if below:
        note = f"Below the axis: {', '.join(below)}"
        axes.text(0.02, 0.02, note, transform=axes.transAxes, size=8)


if __name__ == "__main__":
    stored = read_rows()
    PAGE.write_text(page(stored))
    draw(stored)
