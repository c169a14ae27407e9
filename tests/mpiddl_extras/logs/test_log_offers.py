"""An ordinary log is read, or its refusal offers an option with which it is."""

import json
import re
import shlex

import pytest

from mpiddl_extras.logs.reading.reader import read_log
from tests.mpiddl_extras.logs.log_results import points
from theory.common.errors import InputError

CURVE = [(60 * count, round(12 / count, 4)) for count in range(1, 21)]
HISTORY = {"step": [step for step, _ in CURVE], "loss": [loss for _, loss in CURVE]}
RECORDS = [{"step": step, "loss": loss} for step, loss in CURVE]
OTHER = HISTORY | {"loss": [2 * loss for _, loss in CURVE]}
CONFIG = {"lr": 0.1, "layers": list(range(50)), "loss": "mse"}


def readings(path, columns=frozendict(), where=frozendict(), depth=2):
    """Return the points of a file, or else those that the offered options lead to."""
    try:
        return [points(read_log([path], columns, where=where))]
    except InputError as error:
        offers = re.findall(r"--(column|where)((?: '[^']*'| \w+=[^\s,;)]+)+)", str(error))
    found = []
    for flag, words in offers if depth else ():
        pairs = dict(word.rstrip(".").split("=", 1) for word in shlex.split(words))
        options = (columns | pairs, where) if flag == "column" else (columns, where | pairs)
        found += readings(path, *options, depth - 1)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "[{step}] loss: {loss}",
        "[{step:5,}] loss: {loss} batch_size: 32",
        "{step}: loss={loss}",
        "\u7b2c{step}\u8f6e loss: {loss}",
        "Iteration #{step}: loss = {loss}",
        "2024-05-01 12:00:01 INFO #{step} loss {loss} acc 0.5",
        "loss {loss} size 32 ({step})",
        "loss {loss} @ {step}",
    ],
)
def test_a_counter_without_a_name_is_offered(tmp_path, line):
    lines = [line.format(step=step, loss=loss) for step, loss in CURVE]
    (tmp_path / "log").write_text("\n".join(["Loaded 209 images", *lines]), "utf-8")
    assert readings(tmp_path / "log") == [[CURVE]]


def test_a_number_that_does_not_count_up_is_not_offered(read):
    with pytest.raises(InputError, match="log the step"):
        read("".join(f"[{step % 7}] loss: {loss}\n" for step, loss in CURVE[:8]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "step\xa0{step}\xa0: loss\xa0=\xa0{loss}",
        "step {step} loss\N{HORIZONTAL ELLIPSIS}{loss}",
        "\xe9tape\xa0{step} co\xfbt\xbb{loss}",
    ],
)
def test_a_byte_of_a_code_page_joins_no_number(tmp_path, line):
    lines = [line.format(step=step, loss=loss) for step, loss in CURVE]
    (tmp_path / "log").write_text("\n".join(lines), "cp1252")
    assert [CURVE] in readings(tmp_path / "log")


@pytest.mark.slow
@pytest.mark.parametrize(
    "document",
    [
        {"config": CONFIG, "history": HISTORY},
        {"loss": 0.6, "seeds": [1, 2], "result": {"history": RECORDS}},
        {"history": {"train": HISTORY, "val": OTHER}},
        {"config": CONFIG, "best": OTHER} | HISTORY,
        [{"time": 3.5, "history": HISTORY}],
        [{"loss": 0.6, "history": HISTORY}],
        [{"loss": 0.6, "step": HISTORY["step"], "losses": HISTORY["loss"]}],
        [record | {"batch_losses": [9] * 50} for record in RECORDS],
        [{"step": 1.0 * step, "loss": loss, "batch_losses": [9] * 50} for step, loss in CURVE],
        [{"step": 1.0 * step, "loss": loss, "losses": [9] * 50} for step, loss in CURVE],
        [{"metrics": record, "weights": [0.5] * 50} for record in RECORDS],
        [{"lr": 0.1, "classes": [*range(50)]}, *RECORDS],
        [*RECORDS, {"per_class_accuracy": [0.9] * 50}],
    ],
)
def test_a_nested_curve_is_read(read, document):
    assert points(read(json.dumps(document))) == [CURVE]


@pytest.mark.parametrize("name", ["batch_losses", "client_losses"])
def test_records_with_long_lists_may_have_any_counter(tmp_path, name):
    records = [{"t": step, "loss": loss, name: [9] * 50} for step, loss in CURVE]
    (tmp_path / "log.json").write_text(json.dumps(records))
    assert points(read_log([tmp_path / "log.json"], {"step": "t"})) == [CURVE]


@pytest.mark.slow
@pytest.mark.parametrize(
    "document",
    [
        {"adam": OTHER, "sgd": HISTORY},
        [{"time": 3.5, "final_loss": 1.2} | OTHER, {"time": 2.5, "final_loss": 0.6} | HISTORY],
        [{"epoch": 1.0, "train_loss": 1.2} | OTHER, {"epoch": 2.0, "train_loss": 0.6} | HISTORY],
        {"runs": [{"n": 1, "history": OTHER}, {"n": 2, "history": RECORDS}]},
        {"config": CONFIG, "history": {"step": HISTORY["step"], "f": HISTORY["loss"]}},
    ],
)
def test_one_of_several_nested_curves_is_offered(tmp_path, document):
    (tmp_path / "log.json").write_text(json.dumps(document))
    with pytest.raises(InputError):
        read_log([tmp_path / "log.json"])
    assert [CURVE] in readings(tmp_path / "log.json")


def history(form, counter, points):
    if form == "records":
        return [{counter: step, "loss": loss} for step, loss in points]
    losses = {"loss": [loss for _, loss in points]}
    return losses if form == "values" else losses | {counter: [step for step, _ in points]}


@pytest.mark.parametrize(
    ("form", "counter", "total", "kind", "spacing"),
    [
        ("records", "epoch", "epoch", float, 1),
        ("records", "epoch", "epoch", int, 1),
        ("records", "round", "rounds", int, 1),
        ("records", "step", "global_step", int, 7),
        ("records", "t", "t", int, 7),
        ("columns", "step", "steps", int, 7),
        ("values", "epoch", "epoch", int, 1),
    ],
)
def test_the_lengths_of_runs_are_not_the_steps_of_a_curve(
    tmp_path, form, counter, total, kind, spacing
):
    runs, curves = [], []
    for length in (50, 100, 150):
        curves.append([(step, length / step) for step in range(spacing, length + 1, spacing)])
        summary = {total: kind(length), "train_loss": 1 / length}
        runs.append(summary | {"history": history(form, counter, curves[-1])})
    (tmp_path / "log.json").write_text(json.dumps(runs))

    columns = {"step": "t"} if counter == "t" else {}
    with pytest.raises(InputError, match="--where"):
        read_log([tmp_path / "log.json"], columns)
    assert [curves[1]] in readings(tmp_path / "log.json", columns)


@pytest.mark.parametrize("form", ["records", "columns", "values"])
@pytest.mark.parametrize("counts_anew", [False, True])
def test_records_may_hold_the_losses_since_the_last_one(read, form, counts_anew):
    records = []
    for record in RECORDS:
        first = 1 if counts_anew else record["step"] - 59
        window = [(step, 9.0) for step in range(first, first + 60)]
        records.append(record | {"history": history(form, "step", window)})
    assert points(read(json.dumps(records))) == [CURVE]


@pytest.mark.parametrize("form", ["records", "columns", "values"])
def test_runs_may_give_their_lengths_in_another_unit(tmp_path, form):
    runs, curves = [], []
    for epochs in (1, 2, 3):
        curves.append([(step, epochs / step) for step in range(1, 50 * epochs + 1)])
        runs.append({"epoch": epochs, "loss": 0.02, "history": history(form, "step", curves[-1])})
    (tmp_path / "log.json").write_text(json.dumps(runs))

    with pytest.raises(InputError, match="--where"):
        read_log([tmp_path / "log.json"])
    assert [curves[1]] in readings(tmp_path / "log.json")
