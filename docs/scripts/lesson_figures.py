"""Draw the pictures of the course, and print the numbers in them. It needs no mpirun."""

import argparse
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path

import numpy as np
import sympy as sp
from figures import (
    BAND_OPACITY,
    BAND_WIDTH,
    COLOURS,
    IMAGES,
    MARKERS,
    PROBLEM,
    draw_points,
    has_long_rounds,
    style_axes,
)
from lesson_diagrams import ring_hops, timelines
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator
from seeded_bug import seeded_bug

import mpiddl
from bench.commands.trace import simulate_curve
from bench.perfmodel.models import workload
from bench.predictions import tables
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Span
from mpiddl.rules import survey
from mpiddl_extras.planning.survey.fit import INFINIBAND, MODELS
from mpiddl_extras.planning.survey.methods import METHODS
from mpiddl_extras.planning.survey.table import calibration_table
from mpiddl_extras.rules.api import analyse_rule, compare_curves
from mpiddl_extras.rules.runs.curves import CurveComparison
from mpiddl_extras.rules.runs.result import RuleAnalysis
from mpiddl_extras.rules.runs.setting import task_of
from theory.curves.draws import Draws

SLOW_LINK = "2e-5,1e-4"  # a model of 31 entries then takes far longer to send than to compute
DIFFERENCE_STEP = 1e-6  # of the finite differences that give the Hessians
NOISE_BATCHES = 20_000  # they give the variance of a gradient to about 1 %
LABELS = {"noise_floor": "noise floor", "bias": "bias", "max_step_size": "largest stable step size"}


def delayed_sgd(worker, state, lr, delay):  # type: ignore[no-untyped-def]
    """Apply the mean gradient `delay` rounds late."""
    queue = [*getattr(state, "queue", [0] * delay), worker.mean(worker.grad(state.x))]
    state.x -= lr * queue[0]
    state.queue = queue[1:]


def compressed_sgd(worker, state, lr):  # type: ignore[no-untyped-def]
    """Step along the mean of the compressed gradients."""
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x)))


def data_constants(workers: int, sharding: str) -> dict[str, Array]:
    """Return the formulas' h, sigma, zeta and c along each eigenvector of the optimum's Hessian."""
    options = tables.problem_options(PROBLEM, workers, sharding)
    task = task_of(tables.build_problem(PROBLEM, workers, 0, **options))
    assert task is not None
    model = task.model
    gradients, _ = model.local_gradients(task.optimum[None, None])
    nearby, _ = model.local_gradients(task.optimum + DIFFERENCE_STEP * np.eye(model.d)[None])
    hessians = (nearby - gradients) / DIFFERENCE_STEP
    curvatures, basis = np.linalg.eigh(hessians.mean(axis=0))
    points = np.broadcast_to(task.optimum, (workers, NOISE_BATCHES, model.d))
    noise = task.gradients(points, task.batches(Draws(NOISE_BATCHES, 0), 0)) - gradients
    return {
        "h": curvatures,
        "sigma": np.sqrt(np.mean((noise @ basis) ** 2, axis=(0, 1))),
        "zeta": np.sqrt(np.mean((gradients @ basis) ** 2, axis=(0, 1))),
        "c": np.mean(gradients @ hessians @ basis, axis=(0, 1)),
    }


def formula_value(result: RuleAnalysis, key: str, sharding: str, **options: float) -> float:
    """Return the property `key` by the rule's derived formula, over all eigenvectors."""
    values = data_constants(result.workers, sharding)
    values |= {"lr": result.step_size, "n": result.workers, **options}
    formula = result.formulas.offset if key == "bias" else getattr(result.formulas, key)
    if formula is None:
        return np.nan
    symbols = list(formula.free_symbols)
    parts = sp.lambdify(symbols, formula)(*(values[symbol.name] for symbol in symbols))
    if key == "bias":
        parts = values["h"] * parts**2 / 2
    return float(np.min(parts) if key == "max_step_size" else np.sum(parts))


def draw_property(
    axes: Axes,
    key: str,
    symbol: str,
    results: Mapping[float, RuleAnalysis],
    *,
    label: str = "measured",
    sharding: str = "sorted",
    colour: str = COLOURS[0],
) -> None:
    """Draw the measured property `key` and its formula against the values of `symbol`."""
    x = list(results)
    measured = [result.properties[key].measured for result in results.values()]
    derived = [formula_value(results[value], key, sharding, **{symbol: value}) for value in x]
    has_formula = np.isfinite(derived).any()
    axes.loglog(x, measured, "o" if has_formula else "o-", color=colour, label=label)
    if has_formula:
        axes.plot(x, derived, "--", color=colour, linewidth=1, label="formula")
    axes.set_xticks(x, labels=[f"{value:.3g}" for value in x])
    axes.set_ylabel(LABELS[key])
    if key == "noise_floor":  # it spans about one decade
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_major_formatter("{x:g}")
    for value, run, formula in zip(x, measured, derived, strict=True):
        print(f"  {key} at {symbol} = {value:.3g}: {label} {run:.3g}, formula {formula:.3g}")


def draw_variants(figure: Figure, results: Mapping[str, CurveComparison]) -> Axes:
    """Draw the gap against steps and against time, and return an empty third panel."""
    by_step, by_time, third = (figure.add_subplot(1, 3, number) for number in (1, 2, 3))
    for (label, result), colour, marker in zip(results.items(), COLOURS, MARKERS, strict=False):
        curve = result.curve
        gap = curve["measured_gap"]
        for axes, x in (by_step, curve["step"]), (by_time, curve["seconds"]):
            axes.set_yscale("log")
            if has_long_rounds(curve["step"]):
                line = draw_points(axes, x, gap, curve["predicted_gap"], colour, marker)
                continue
            axes.plot(x, curve["predicted_gap"], colour, lw=BAND_WIDTH, alpha=BAND_OPACITY)
            (line,) = axes.plot(x, gap, colour, lw=1.2, marker=marker, markevery=[-1], mfc="none")
        line.set_label(label)
        print(f"  {label}: final gap {gap[-1]:.3g} after {curve['seconds'][-1]:.3g} s")
    by_step.set(xlabel="steps", ylabel="loss above the optimum")
    by_time.set(xlabel="simulated seconds")
    return third


def on_slow_link(*variants: str) -> dict[str, CurveComparison]:
    """Return the curves of `variants` where communication takes most of the time."""
    return {variant: compare_curves(variant, network=SLOW_LINK) for variant in variants}


def synchronous_sgd(figure: Figure) -> None:
    """More workers lower the floor, and wait longer for the slowest."""
    curves = {
        f"n = {n}": compare_curves("bsp", workers=n, sharding="replicated", steps=512)
        for n in (1, 4, 16)
    }
    axes = draw_variants(figure, curves)
    results: dict[float, RuleAnalysis] = {
        n: analyse_rule(survey.sgd, workers=n, sharding="replicated") for n in (2, 4, 8, 16)
    }
    draw_property(axes, "noise_floor", "n", results, sharding="replicated")
    axes.set_xlabel("workers n")


def local_sgd(figure: Figure) -> None:
    """A longer period saves time, and adds bias."""
    axes = draw_variants(figure, on_slow_link("bsp", "local-4", "local-16", "local:64"))
    results: dict[float, RuleAnalysis] = {
        period: analyse_rule(partial(survey.local_sgd, period=period)) for period in (2, 4, 8, 16)
    }
    draw_property(axes, "bias", "period", results)
    axes.set_xlabel("period H")


def staleness(figure: Figure) -> None:
    """A delay saves waiting, and lowers the largest step size."""
    variants = {
        "bsp": "bsp",
        "delay 1": "pipe-1",
        "delay 7": "ssp:7 / allreduce",
        "delay 15": "ssp:15 / allreduce",
    }
    axes = draw_variants(figure, {name: compare_curves(text) for name, text in variants.items()})
    results: dict[float, RuleAnalysis] = {
        delay: analyse_rule(partial(delayed_sgd, delay=delay)) for delay in (0, 1, 2, 3)
    }
    draw_property(axes, "max_step_size", "delay", results)
    axes.set(xscale="linear", yscale="linear")
    axes.set(xlabel="delay τ", xticks=list(results), xlim=(-0.2, 3.2), ylim=(0, 10))


def gossip(figure: Figure) -> None:
    """A sparse graph saves messages, and adds bias."""
    curves = {
        variant: compare_curves(variant, workers=16, network="5e-3,8e-10")
        for variant in ("bsp", "gossip-ring", "sgp")
    }
    axes = draw_variants(figure, curves)
    results = {
        gap: analyse_rule(survey.d_psgd, graph=f"complete,gamma={gap}")
        for gap in (0.1, 0.2, 0.4, 0.8)
    }
    draw_property(axes, "bias", "gap", results)
    axes.set_xlabel("spectral gap 1 − λ")


def unbiased_compression(figure: Figure) -> None:
    """Shorter messages save time, and raise the floor."""
    axes = draw_variants(figure, on_slow_link("bsp", "qsgd", "rand-k"))
    size = mpiddl.problem(PROBLEM, 1, 0).layout.size
    results = {
        size / np.ceil(ratio * size) - 1: analyse_rule(compressed_sgd, compressor=f"randk:{ratio}")
        for ratio in (0.77, 0.51, 0.25, 0.125)  # 24, 16, 8 and 4 entries
    }
    draw_property(axes, "noise_floor", "omega", results)
    axes.set_xlabel("variance ω of random-k")


def error_feedback(figure: Figure) -> None:
    """Top-k saves time, and without error feedback it stalls."""
    axes = draw_variants(figure, on_slow_link("bsp", "top-k", "ef-top-k"))
    rules = {"top-k": compressed_sgd, "ef-top-k": survey.error_feedback}
    for (label, rule), colour in zip(rules.items(), COLOURS[1:], strict=False):
        results = {
            share: analyse_rule(rule, compressor=f"topk:{share}") for share in (0.03, 0.1, 0.5)
        }
        draw_property(axes, "noise_floor", "share", results, label=label, colour=colour)
    axes.set_xlabel("share of the entries that is sent")


def round_seconds(architecture: str, n: int, size: int, network: mpiddl.Network) -> float:
    """Return the simulated time of one exchange of `size` bytes between n workers."""
    variant = mpiddl.Variant.parse(f"bsp / {architecture} / identity / whole / sgd:0.1")
    problem = mpiddl.problem("iso", n, 0, d=size // 4, dtype="float32")
    seconds = simulate_curve(mpiddl.Run(variant, problem, 3), network)["seconds"]
    return float(seconds[-1] - seconds[-2])


def allreduce_cost(figure: Figure) -> None:
    """Latency decides for short vectors, and bandwidth for long ones."""
    network = mpiddl.Network(alpha=2e-5, beta=8e-10)
    n = np.array([2, 4, 8, 16, 32])
    costs = {  # messages and vectors, one after the other
        "ps:servers=1": (n + 1, n + 1),
        "allreduce:ring": (2 * (n - 1), 2 * (n - 1) / n),
        "allreduce:halving_doubling": (2 * np.log2(n), 2 * (n - 1) / n),
    }
    sizes = {"B = 1 kB": 10**3, "B = 1 MB": 10**6}
    for axes, (title, size) in zip(figure.subplots(1, 2), sizes.items(), strict=True):
        for (name, (messages, vectors)), colour, marker in zip(
            costs.items(), COLOURS, MARKERS, strict=False
        ):
            simulated = [1e3 * round_seconds(name, int(workers), size, network) for workers in n]
            formula = 1e3 * (messages * network.alpha + vectors * size * network.beta)
            axes.loglog(n, formula, "--", color=colour, linewidth=1)
            axes.plot(n, simulated, marker, color=colour, fillstyle="none", label=name)
            print(f"  {title}, {name}: {np.round(simulated, 3)} ms, formula {formula.round(3)}")
        axes.set(title=title, xlabel="workers n", ylabel="milliseconds per round")
        axes.set_xticks(n, labels=map(str, n))
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_major_formatter("{x:g}")


def overlap(figure: Figure) -> None:
    """Early messages hide behind the backward pass, but each pays the latency."""
    axes = figure.subplots()
    problem = mpiddl.problem("hamlet_encoder", 4, 0)
    schedules = "whole", "layerwise", "fused:16KB"
    for row, schedule in enumerate(schedules):
        variant = mpiddl.Variant.parse(f"bsp / allreduce:ring / identity / {schedule} / sgd:0.1")
        spans: list[Span] = []
        run = mpiddl.Run(variant, problem, 1, compute_seconds=2e-3)
        end = 1e3 * simulate_curve(run, mpiddl.Network(2e-5, 2e-8), spans)["seconds"][-1]
        bars: dict[str, list[tuple[float, float]]] = {"forward": [], "backward": [], "sending": []}
        for span in spans:
            if span.rank == 0:
                activity = "sending" if span.bytes else span.label.split()[0]
                bars[activity].append((1e3 * span.start, 1e3 * (span.end - span.start)))
        for (activity, times), colour in zip(bars.items(), ("0.7", *COLOURS[1:3]), strict=True):
            top = row if activity == "sending" else row - 0.3
            label = None if row else activity
            axes.broken_barh(times, (top, 0.3), fc=colour, ec="white", lw=0.4, label=label)
        axes.text(end, row + 0.15, f" {end:.2f} ms", va="center")
        print(f"  {schedule}: {end:.2f} ms, {len(bars['sending'])} messages")
    axes.set_yticks(range(len(schedules)), labels=schedules)
    axes.set(xlabel="simulated milliseconds", xlim=(0, 4.4), axisbelow=True)
    axes.invert_yaxis()


def model_intensity(figure: Figure) -> None:
    """The published speed-up grows with the computation per byte of gradient."""
    figure.set_figwidth(7)
    axes = figure.subplots()
    table = calibration_table()
    gpus = 8
    intensities = [
        3 * model.flop * model.batch / model.bytes for model in map(workload, MODELS.values())
    ]
    choices: dict[str, Sequence[str]] = {
        "all-reduce without overlap": ["BSP-A2A"],
        "the best of seven methods": list(METHODS),
    }
    for (label, methods), colour in zip(choices.items(), COLOURS, strict=False):
        speedups = [
            max(table[model, INFINIBAND, method, gpus].throughput for method in methods)
            / table[model, INFINIBAND, "BSP-A2A", 1].throughput
            for model in MODELS
        ]
        axes.semilogx(intensities, speedups, "o-", color=colour, label=label)
        print(f"  {label}: {np.round(speedups, 2)} at intensities {np.round(intensities)}")
    labels = [f"{value:,.0f}\n{model}" for value, model in zip(intensities, MODELS, strict=True)]
    axes.set_xticks(intensities, labels=labels)
    axes.set(
        xlabel="operations per byte of gradient", ylabel=f"speed-up on {gpus} GPUs", ylim=(0, 8.5)
    )


def architectures(figure: Figure) -> None:
    """Draw who sends to whom under all-reduce, with a parameter server, and in gossip."""
    workers = 6
    angles = np.linspace(0, 2 * np.pi, workers, endpoint=False)
    places: list[tuple[float, float]] = [(np.sin(angle), np.cos(angle)) for angle in angles]
    centre = (0.0, 0.0)
    ring = list(pairwise([*places, places[0]]))
    star = [(place, centre) for place in places]
    graph = [*ring, (places[1], places[5]), (places[2], places[4])]
    panels = (
        ("All-reduce", ring, "-|>", "Partial sums go round a ring.\nAll get the exact mean."),
        ("Parameter server", star, "<|-|>", "Workers push their updates\nand pull the model."),
        ("Gossip", graph, "<|-|>", "Each averages with its neighbours.\nThe models differ."),
    )

    ink, blue, orange = COLOURS[:3]
    for axes, (title, links, heads, caption) in zip(figure.subplots(1, 3), panels, strict=True):
        axes.set(title=title, xlim=(-1.7, 1.7), ylim=(-1.75, 1.2))
        axes.set_axis_off()
        axes.text(0, -1.3, caption, ha="center", va="top")

        arrow = {"arrowstyle": heads, "color": ink, "shrinkA": 12, "shrinkB": 13}
        for sender, receiver in links:
            axes.annotate("", xy=receiver, xytext=sender, arrowprops=arrow)

        label = partial(axes.annotate, color="white", ha="center", va="center")
        for rank, place in enumerate(places):
            label(str(rank), place, bbox={"boxstyle": "circle", "color": blue})
        if links is star:
            label("S", centre, bbox={"boxstyle": "square,pad=0.4", "color": orange})


PICTURES: dict[str, Callable[[Figure], None]] = {
    "architectures": architectures,
    "synchronous-sgd": synchronous_sgd,
    "local-sgd": local_sgd,
    "timelines": timelines,
    "staleness": staleness,
    "gossip": gossip,
    "unbiased-compression": unbiased_compression,
    "error-feedback": error_feedback,
    "ring-hops": ring_hops,
    "allreduce-cost": allreduce_cost,
    "overlap": overlap,
    "model-intensity": model_intensity,
    "seeded-bug": seeded_bug,
}


def main() -> None:
    """Write a PNG file for each picture."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PICTURES, default=list(PICTURES))
    parser.add_argument("--out", type=Path, default=IMAGES, help="default: docs/images")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    for name in options.only:
        print(name)
        figure = Figure(figsize=(9, 2.9), layout="constrained")
        PICTURES[name](figure)
        for axes in figure.axes:
            style_axes(axes)
            if any(axes.get_legend_handles_labels()):
                axes.legend(frameon=False, fontsize=9)
        figure.savefig(options.out / f"{name}.png", dpi=120)


if __name__ == "__main__":
    main()
