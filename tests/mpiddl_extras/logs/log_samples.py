"""Seeded training logs of many shapes, each with the curve that is right for it.

This file imports nothing of the project, so that it can also feed an earlier release.
"""

import json
import math
import random
from statistics import fmean
from typing import NamedTuple

from hypothesis import strategies as st

LINES = [
    "step {step} loss {loss}",
    "iter {step}: loss {loss}, time 35.2ms",
    "2024-05-01 10:11:12,345 INFO step={step} loss={loss} lr=0.001",
    "Step [{step}/9000], Loss: {loss}",
    "step {step} | train loss {loss} | 3,502 tokens/s",
    "step {step} 17.5 loss {loss} done",
    "step {step} 0.31 loss {loss} time 3 s",
    "step {step}: {loss} loss 0.41 acc",
    "step {step} / 9000 loss {loss} ok",
    "{{'loss': {loss}, 'step': {step}}}",
]
EVALUATIONS = [
    "Validation accuracy: 0.9",
    "Test set: accuracy 9100/10000 (91%)",
    "Validating...",
    "step {step} val loss {loss}",
    "Evaluation at step {step}: loss {loss}",
    "running the test set\n{line}",
    "Evaluating\ntest accuracy 0.9\n{line}",
    "{line} val_acc 0.9",
]
BANNERS = ["", "Loaded 60000 training and 10000 test images", "Validation accuracy: 0.1"]
TABLES = ["csv", "tsv", "json", "triples"]


class Sample(NamedTuple):
    """The text of a log, its training curve, and the choices that made it."""

    text: str
    curve: list[tuple[int, float]]
    shape: dict


class Row(NamedTuple):
    """A loss of one rank, or of an evaluation if `rank` is None."""

    step: int
    rank: int | None
    loss: float


def sample(seed):
    """Return a log with or without ranks, noise, evaluations and resumptions."""
    rng = random.Random(seed)
    shape = {
        "form": rng.choice(TABLES * 2 + LINES + ["epochs"] * 2),
        "ranks": rng.choice([1, 1, 2, 4]),
        "names_ranks": rng.random() < 0.4,
        "noise": rng.choice([0, 0.002, 0.03]),
        "spread": rng.choice([0, 0, 0.2]),  # between the losses of neighbouring ranks
        "evaluation": rng.choice(EVALUATIONS),
        "evaluates_every": rng.choice([0, 1, 5, 10]),
        "banner": rng.choice(BANNERS),
        "resumptions": rng.choice([0, 0, 1, 4]),
        "overlap": rng.choice([1, 3]),
    }
    if shape["form"] == "epochs":
        return _epochs(rng, shape)
    if shape["ranks"] > 1 or shape["evaluates_every"] == 1:
        shape["overlap"] = 3  # else the repeated step would look like more ranks
    spacing = rng.choice([1, 10, 50])
    length = rng.randint(40, 80)
    resumed_after = rng.sample(range(7, length - 5, 5), shape["resumptions"])
    rows = []
    curve = {}
    for index in range(1, length + 1):
        repeated = range(index - shape["overlap"] + 1, index + 1) if index in resumed_after else ()
        for position in [index, *repeated]:
            step = position * spacing
            losses = [_loss(rng, shape, position, rank) for rank in range(shape["ranks"])]
            rows += [Row(step, rank, loss) for rank, loss in enumerate(losses)]
            curve[step] = fmean(losses)
            if shape["evaluates_every"] and position % shape["evaluates_every"] == 0:
                rows.append(Row(step, None, round(curve[step] + 0.9, 4)))
    write = _table if shape["form"] in TABLES else _printed
    return Sample(write(rows, shape), list(curve.items()), shape)


def _loss(rng, shape, position, rank):
    mean = 1 + 6 / (1 + position / 2) ** 0.5 + shape["spread"] * rank
    return round(mean * rng.gauss(1, shape["noise"]), 4)


def _printed(rows, shape):
    lines = [shape["banner"]]
    for step, rank, loss in rows:
        line = shape["form"].format(step=step, loss=f"{loss:.4f}")
        if rank is None:
            lines.append(shape["evaluation"].format(step=step, loss=loss, line=line))
        else:
            lines.append(f"[rank {rank}] {line}" if shape["names_ranks"] else line)
    return "\n".join(lines)


def _table(rows, shape):
    records = []
    for step, rank, loss in rows:
        record = {"step": step, "split": "val" if rank is None else "train", "loss": loss}
        if shape["names_ranks"] and shape["form"] != "triples":
            record["rank"] = rank or 0
        records.append(record)
    if shape["form"] == "json":
        return "\n".join(map(json.dumps, records))
    separator = {"csv": ",", "tsv": "\t", "triples": " "}[shape["form"]]
    header = [] if shape["form"] == "triples" else [records[0].keys()]
    lines = [*header, *(record.values() for record in records)]
    return "\n".join(separator.join(map(str, cells)) for cells in lines)


def _epochs(rng, shape):
    """Return a log that counts only epochs, whose numbers of batches vary."""
    lines = [shape["banner"]]
    curve = []
    for epoch in range(1, 41):
        batches = range(rng.randint(3, 6))
        losses = [_loss(rng, shape, epoch + batch / 6, 0) for batch in batches]
        lines += [f"Epoch {epoch} loss {loss}" for loss in losses]
        curve.append((epoch, fmean(losses)))
        if shape["evaluates_every"] and epoch % shape["evaluates_every"] == 0:
            lines.append(shape["evaluation"] if "{" not in shape["evaluation"] else "val loss 9.0")
    return Sample("\n".join(lines), curve, shape)


# Closing lines, after a last point with this step and loss. The harmful ones may hide a divergence.
HARMLESS_CLOSINGS = [
    "Final loss: {loss}",
    "\n".join(f"Rank {rank} final loss {{loss}}" for rank in range(32)),
    "The final loss is {loss}\n" * 4,
    "Initial loss: 6.0, final loss: {loss}\n" * 4,
    "Final loss after 1200 iterations: {loss}",
    "Loss after 12,000 steps (350 s) was {loss}, accuracy 91.2",
    "Loss after 1.5k steps: {loss}",
    "Mean loss over 500 batches = {loss}",
    "Loss history: 200 entries",
    "timings: data 3.1s, forward 40.2s, loss 15.3s, backward 80.1s",
    "forward: 900 ms\nloss: 250 ms",
    "Shares: forward 40.5%, loss 12.5%",
    "  2000  0.512  0.000  1.204  0.001 loss.py:1187(forward)",
    "aten::mse_loss  12.35%  120.512ms  14.02%  150.100ms  75.050us  2000",
]
HARMFUL_CLOSINGS = [
    "Total loss: 123.4",
    "Final loss: {loss}\n" * 3 + "Final loss: nan",
    "Final loss: {loss}\n" * 3 + "Final loss: 3.5",
    "Final loss: 3.5\n" * 4,
    "Final loss after 1200 iterations: 90.5",
    "Final loss after 1200 iterations: 3.5",
    "Final loss after 60 epochs: nan",
    "Final loss after 1200 iterations: ******",
    "Loss after 350s: 90",
    "Loss after 1200 steps (lr 0.1): 12k",
    "Exploding loss after 1200 steps",
    "Loss up 900%",
    "Final loss 9000 exceeds the limit",
    "Final loss 90.5 min 0.1",
    "Final loss 9.5M",
    "loss 15.3s, final loss 90.5",
    "loss.py:1187: RuntimeWarning: the result is NaN",
]

# The choices of `scripted_logs`. The first of each is the plainest.
SHAPES = {
    "layout": ["beside", "before", "after", "sentence", "csv", "json"],
    "counter": ["step", "Iteration", "Epoch", "epoch", "Round", "k", "T"],
    "name": ["loss", "Loss", "train loss", "Cost", "error"],
    "separator": [": ", " ", "="],
    "spacing": [1, 10, "geometric"],
    "opening": ["", "Initial loss: 6.0", "Loaded 209 images at rate 0.005"],
    "remark": ["", "Saved checkpoint at {counter} {step}", "val loss 7.5", "accuracy 0.9"],
    "closing": ["", "Stopping at {counter} {step}", "Final loss: {loss}", "Done in 3.5 s"],
    "prefixes": [
        ("", ""),
        ("2024-05-01 23:59:00 | ", "2024-05-02 00:01:00 | "),
        ("Mon Jan 5 23:50:00 ", "Tue Jan 6 00:10:00 "),
        ("[INFO] ", "[WARNING] "),
        ("INFO ", "WARNING "),
    ],
    "changed_lines": [15, 1, 30],  # the last ones, which have the second prefix
    "runs": [1, 1, 3],
    "ending": ["converges", "converges", "nan", "inf", "grows"],
    "bad_points": [1, 2, 12],
    "bad_run": [0, -1],
}
SCRIPTED_POINTS = 60


class ScriptedLog(NamedTuple):
    """The text of a log, the curve of each run, and the choices that made it."""

    text: str
    curves: list[list[tuple[int, float]]]
    shape: dict


def scripted_logs(**other_choices):
    """Return a strategy for logs as people's scripts print them, of which some diverge late."""
    choices = {name: st.sampled_from(values) for name, values in (SHAPES | other_choices).items()}
    return st.fixed_dictionaries(choices).map(scripted_log)


def scripted_log(shape):
    """Return the log with one choice for each key of SHAPES."""
    runs = range(shape["runs"])
    curves = [_curve(shape, run, is_bad=run == runs[shape["bad_run"]]) for run in runs]
    records = []
    for run, curve in enumerate(curves):
        trial = {"trial": run} if len(curves) > 1 else {}
        records += [trial | {shape["counter"]: step, shape["name"]: loss} for step, loss in curve]

    if shape["layout"] == "json":
        lines = map(json.dumps, records)
    elif shape["layout"] == "csv":
        lines = [",".join(map(str, row)) for row in [records[0], *map(dict.values, records)]]
    else:
        lines = _script_lines(shape, records)
    return ScriptedLog("\n".join(lines) + "\n", curves, shape)


def _curve(shape, run, is_bad):
    curve = []
    for index in range(1, SCRIPTED_POINTS + 1):
        is_geometric = shape["spacing"] == "geometric"
        step = index + int(1.12**index) if is_geometric else index * shape["spacing"]
        loss = (5 + run / 10) / index
        lateness = index - SCRIPTED_POINTS + shape["bad_points"]
        if is_bad and lateness > 0:
            endings = {"nan": math.nan, "inf": math.inf, "grows": 1e4 * 1.7**lateness}
            loss = endings.get(shape["ending"], loss)
        curve.append((step, round(loss, 5)))
    return curve


def _script_lines(shape, records):
    yield shape["opening"]
    for index, record in enumerate(records, 1):
        *trial, counter, loss = (f"{key}{shape['separator']}{x}" for key, x in record.items())
        step = record[shape["counter"]]
        value = record[shape["name"]]
        layouts = {
            "beside": [", ".join([*trial, counter, loss])],
            "before": [counter, ", ".join([*trial, loss])],
            "after": [", ".join([*trial, loss]), f"{counter} done"],
            "sentence": [", ".join([*trial, f"{shape['name']} after {counter}: {value}"])],
        }
        prefix = shape["prefixes"][index > len(records) - shape["changed_lines"]]
        yield from (prefix + line for line in layouts[shape["layout"]])

        fields = {"counter": shape["counter"].lower(), "step": step, "loss": value}
        if index % 10 == 0:
            yield shape["remark"].format(**fields)
    yield shape["closing"].format(**fields)
