"""Training logs as trainers, trackers and print statements write them."""

import json
import zipfile

import numpy as np
import pytest

from mpiddl_extras.logs.reading.reader import read_log
from tests.mpiddl_extras.logs.log_results import points
from tests.mpiddl_extras.logs.log_texts import DOCUMENTS, POINTS, TEXTS, csv
from theory.common.errors import InputError

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


FORMS = {
    "spreadsheet": "My run\r\n\r\n Step ;LOSS\r\n0;2,5\r\n10;1,25\r\n;\r\n20;0,5\r\n".encode(
        "utf-16"
    ),
    "pandas": b",step,loss\n0,0.0,2.5\n1,10.0,1.25\n2,20.0,0.5\n",
    "savetxt": b"# step loss\n0e0 2.5e0\n1e1 1.25e0\n2e1 5e-1\n",
    "tensorboard": b"Wall time,Step,Value\n17.1,0,2.5\n17.2,10,1.25\n17.3,20,0.5\n",
    "lightning": b"epoch,step,train_loss,val_loss\n0,0,2.5,\n0,10,1.25,\n0,10,,7\n1,20,0.5,\n",
    "unsorted": b"train/loss\tglobal_step\n0.5\t20\n2.5\t0\n1.25\t10\n1.25\t10\n",
}


@pytest.mark.parametrize("name", FORMS)
def test_files_as_saved(name, tmp_path):
    (tmp_path / "log.csv").write_bytes(FORMS[name])
    (run,) = read_log([tmp_path / "log.csv"]).columns["loss"]
    assert (run.steps.tolist(), run.values.tolist()) == ([0, 10, 20], [2.5, 1.25, 0.5])


STEPS = np.array([0, 10, 20])
LOSSES = np.array([2.5, 1.25, 0.1])
RECORDS = np.rec.fromarrays([STEPS, LOSSES], names="step,loss")
BY_NUMBER = {"step": "1", "loss": "2"}
# An array or named arrays, and the columns that must be chosen.
SAVED = {
    "matrix": (np.column_stack([STEPS, LOSSES]), BY_NUMBER),
    "records": (RECORDS, {}),
    "unnamed": ({"arr_0": STEPS, "arr_1": LOSSES}, BY_NUMBER),
    "float32": ({"step": STEPS[:, None], "train/loss": LOSSES.astype(">f4")}, {}),
    "chosen": ({"t": STEPS, "f": LOSSES, "x": np.ones((3, 2))}, {"step": "t", "loss": "f"}),
    "with others": ({"step": STEPS, "loss": LOSSES, "val_loss": [7, 6], "config": {}}, {}),
}


def saved(folder, arrays):
    """Return a file with the arrays, whose name does not tell its format."""
    path = folder / "curve"
    with path.open("wb") as file:
        if isinstance(arrays, dict):
            np.savez_compressed(file, **arrays)
        else:
            np.save(file, arrays)
    return path


@pytest.mark.parametrize("name", SAVED)
def test_arrays_as_numpy_saves_them(name, tmp_path):
    arrays, columns = SAVED[name]
    log = read_log([saved(tmp_path, arrays)], columns)

    assert points(log) == [[(0, 2.5), (10, 1.25), (20, 0.1)]]
    assert any("val_loss" in notice for notice in log.notices) == (name == "with others")


def test_a_saved_vector_is_read_like_its_text(tmp_path):
    losses = np.r_[0.81 ** np.arange(200), np.nan]
    np.savetxt(tmp_path / "curve.txt", losses)
    files = saved(tmp_path, losses), tmp_path / "curve.txt"

    binary, text = (points(read_log([file], {"loss": "1"}, steps_per_count=1)) for file in files)
    np.testing.assert_array_equal(binary, text)


@pytest.mark.parametrize(
    ("arrays", "cause"),
    [
        ({"step": np.arange(30), "loss": LOSSES}, "one length"),
        ({"step": STEPS, "loss": np.ones((3, 3))}, "one length"),
        (np.ones((2, 2, 2)), "one length"),
        ({"loss": np.ones((12, 50))}, r"shape \(12, 50\).*transpose"),
        (np.ones((10**9, 0)), "one length"),
        (LOSSES.astype(object), "Python objects"),
        ({"step": STEPS, "loss": LOSSES.astype(object)}, "Python objects"),
    ],
)
def test_arrays_that_are_no_table_are_refused(arrays, cause, tmp_path):
    with pytest.raises(InputError, match=cause):
        read_log([saved(tmp_path, arrays)])


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [(b"(3,), }       ", b"(30000000,), }", "limit"), (b"(3", b"(4", "read")],
)
def test_an_array_with_a_false_size_is_refused(old, new, cause, tmp_path):
    path = saved(tmp_path, LOSSES)
    path.write_bytes(path.read_bytes().replace(old, new))

    with pytest.raises(InputError, match=cause):
        read_log([path])


@pytest.mark.filterwarnings("ignore:Stored array in format 3.0")
def test_a_field_may_have_any_name(tmp_path):
    path = saved(tmp_path, np.rec.fromarrays([STEPS, LOSSES], names="step,误差"))
    assert points(read_log([path], {"loss": "误差"})) == [[*zip(STEPS, LOSSES, strict=True)]]


def test_only_the_arrays_of_the_curve_are_loaded(tmp_path):
    with zipfile.ZipFile(tmp_path / "run.npz", "w") as archive:
        archive.writestr("config.json", " " * 1000)
        with archive.open("weights.npy", "w") as file:  # its data are missing
            header = {"descr": "<f8", "fortran_order": False, "shape": (10**5, 10**5)}
            np.lib.format.write_array_header_1_0(file, header)
        with archive.open("curve.npy", "w") as file:
            np.save(file, RECORDS)

    assert points(read_log([tmp_path / "run.npz"])) == [[*zip(STEPS, LOSSES, strict=True)]]


@pytest.mark.parametrize(
    ("shape", "dtype", "limit"),
    [((2_000_001,), "<f4", "rows"), ((10**6, 21), "<f4", "cells"), ((10**6,), "<U51", "bytes")],
)
def test_the_limits_are_applied_to_the_header(shape, dtype, limit, tmp_path):
    with (tmp_path / "run.npy").open("wb") as file:
        header = {"descr": dtype, "fortran_order": False, "shape": shape}
        np.lib.format.write_array_header_1_0(file, header)

    with pytest.raises(InputError, match=f"limit of .* {limit}"):
        read_log([tmp_path / "run.npy"])


@pytest.mark.parametrize("line", [1, 2, 40, 51])
def test_zero_bytes_are_refused_with_their_line(line, tmp_path):
    lines = [f"step {t}: loss {0.9**t}\r\n".encode() for t in range(50)]
    lines.insert(line - 1, bytes(4096))
    (tmp_path / "job.log").write_bytes(b"".join(lines))

    with pytest.raises(InputError, match=f"line {line}: .*zero bytes"):
        read_log([tmp_path / "job.log"])


@pytest.mark.parametrize(
    "line", ['{{"step": {}, "loss": {}, "run_name": "é"}}', "étape: step {} loss {}", "{},{},é"]
)
def test_bytes_that_are_not_utf8_leave_the_numbers(line, tmp_path):
    header = "step,loss,modèle\n" * line.endswith("é")
    text = header + "".join(line.format(*point) + "\n" for point in POINTS)
    path = tmp_path / "run.log"
    for data in text.encode(), (text + "# é").encode()[:-1], text.encode("cp1252"):
        path.write_bytes(data)
        assert points(read_log([path])) == [POINTS]

    for options in {"columns": {"loss": "coût"}}, {"where": {"modèle": "a"}}:
        with pytest.raises(InputError, match="as UTF-8"):
            read_log([path], **options)


@pytest.mark.parametrize("step", ["step", "iter"])
def test_a_variant_in_a_cell_is_not_split(step, read):
    rows = [(*point, "sgd:0.1@step:100;factor=0.9") for point in POINTS]
    assert points(read(csv(f"{step},loss,variant", rows))) == [POINTS]


def test_seeds_and_files_separate_runs(tmp_path):
    rows = "step,seed,loss\n0,run a,4\n0,run b,3\n1,run\u00a0a,2\n1,run b,1\n"
    (tmp_path / "two.csv").write_text(rows, "utf-8")
    (tmp_path / "one.csv").write_text("step,loss\n0,6\n1,5\n")
    runs = read_log([tmp_path / "two.csv", tmp_path / "one.csv"]).columns["loss"]
    assert [run.values.tolist() for run in runs] == [[4, 2], [3, 1], [6, 5]]


@pytest.mark.slow
@pytest.mark.parametrize("name", TEXTS)
def test_formats(name, read):
    assert points(read(TEXTS[name])) == [POINTS]


def test_keras_counts_epochs(read):
    losses = [2.5, 1.25, 0.5]
    table = csv("epoch,accuracy,loss,val_loss", [(k + 1, 0.9, y, 7) for k, y in enumerate(losses)])
    for text in (table, json.dumps({"loss": losses, "val_loss": [7, 7, 7]})):
        log = read(text)
        assert (points(log), log.unit) == ([list(enumerate(losses, 1))], "epoch")
    line = "Epoch {}/3\n10/10 [======] - 5s 2ms/step - loss: {} - accuracy: 0.9 - val_loss: 7\n"
    assert points(read("".join(line.format(*x) for x in enumerate(losses, 1)))) == [POINTS]


def test_a_wandb_chart_has_runs_of_different_lengths(read):
    names = [f"{run} - train/loss{end}" for run in ("a - 1", "b") for end in ("", "__MIN", "__MAX")]
    rows = [(step, *[loss if step < 30 else ""] * 3, *[2 * loss] * 3) for step, loss in POINTS]
    text = csv(",".join(["Step", *names]), rows)
    doubled = [(step, 2 * loss) for step, loss in POINTS]
    with pytest.raises(InputError, match=r"=a - 1'.*--where run_name=b.*--column seed="):
        read(text)
    assert points(read(text, seed="run_name")) == [POINTS[:2], doubled]
    assert points(read(text, options={"where": {"run_name": "b"}})) == [doubled]
    for name in ("2", names[0]):
        log = read(text, loss=name)
        assert (points(log), log.blank_from) == ([POINTS[:2]], None)
    with pytest.raises(InputError, match="no column loss"):
        read(text.replace("loss", "accuracy"))


@pytest.mark.parametrize(
    ("name", "role"),
    [
        ("run-a-tag-grad_norm_sq.csv", "grad_norm2"),
        ("run-a-tag-train_dist2 (2).csv", "distance2"),
        ("run-lr_0.1-tag-Loss_train.csv", "loss"),
        ("run-a-tag-cross_entropy.csv", "loss"),
        ("version_0.csv", "loss"),
        ("run-a-tag-accuracy.csv", None),
        ("run-a-tag-edit_distance.csv", None),
        ("run-a-tag-loss_scale.csv", None),
        ("run-loss-tag-tokens.csv", None),
        ("run-a-tag-learning_rate.csv", None),
        ("val_acc.csv", None),
    ],
)
def test_a_tag_means_what_the_column_would(name, role, read):
    text = csv("Wall time,Step,Value", [(1.7e9 + x[0], *x) for x in POINTS])
    if role:
        assert points(read(text, name), role) == [POINTS]
    else:
        with pytest.raises(InputError, match=r"not a loss|no loss"):
            read(text, name)
        assert points(read(text, name, loss="Value")) == [POINTS]


def falling(steps, shift=0.0):
    return [(step, 1 / (1 + step) + shift) for step in steps]


WHOLE = falling(range(10, 610, 10))
ORDERS = {
    "resumed": (falling(range(10, 400, 10))[:29] + falling(range(300, 400, 10), 9) + WHOLE[29:]),
    "resumed at other steps": WHOLE[:29] + falling(range(305, 400, 10), 9) + WHOLE[29:],
    "sorted": WHOLE[30:] + WHOLE[:30],
    "sorted as text": sorted(WHOLE, key=str),
    "later one": [*WHOLE[:29], (300, 9), *WHOLE[29:]],
    "mean": [(step, factor * loss) for step, loss in WHOLE for factor in (0, 2)],
}


@pytest.mark.parametrize("name", ORDERS)
def test_steps_that_go_back_get_a_notice(name, read):
    where = {"occurrence": "all"} if name == "mean" else {}
    log = read(csv("step,loss", ORDERS[name]), options={"where": where})
    assert points(log) == [WHOLE]
    assert name.split(" a")[0] in " ".join(log.notices)


@pytest.mark.parametrize(
    ("restarts", "rows"),
    [
        ("continue", WHOLE[:30] + [(step - 300, loss) for step, loss in WHOLE[30:]]),
        ("last", falling(range(10, 900, 10), 0.001) + WHOLE),
        ("last", WHOLE[:1] + falling(range(20, 2000, 10), 9) + WHOLE[1:]),
    ],
)
def test_steps_that_start_again_need_an_option(restarts, rows, read):
    with pytest.raises(InputError, match=r"line \d+: .*--restarts continue or --restarts last"):
        read(csv("step,loss", rows))
    assert points(read(csv("step,loss", rows), options={"restarts": restarts})) == [WHOLE]


def test_a_counter_within_epochs_is_counted_on(read):
    rows = [(step // 100, step % 100, 1.0 + step % 7) for step in range(0, 500, 10)]
    assert read(csv("epoch,step,loss", rows)).columns["loss"][0].steps.tolist() == [
        *range(0, 500, 10)
    ]


@pytest.mark.parametrize(
    ("norms", "last_loss", "kept"),
    [
        ("inf 1 nan 1 1 1", 1, 4),
        ("1 1 1 1 1 inf", 1, 5),
        ("1 1 1 1 1 inf", "nan", 6),
        ("1 1 1 inf inf inf", 1, 6),
    ],
)
def test_only_overflows_that_the_run_survives_are_skipped(norms, last_loss, kept, read):
    rows = zip(range(6), [1] * 5 + [last_loss], norms.split(), strict=True)
    log = read(csv("step,loss,grad_norm", rows))
    (run,) = log.columns["grad_norm2"]
    assert len(run.steps) == kept
    assert np.isfinite(run.values).all() == (kept < 6) == ("mixed-precision" in str(log.notices))


def test_costs_are_cumulative(read):
    rows = [(step, 1, 1.7e9 + step, step % 200) for step in range(0, 300, 10)]
    columns = read(csv("step,loss,Wall time,bytes", rows)).costs
    assert (columns["seconds"][0].values[-1], columns["bytes"][0].values[-1]) == (290, 290)
    assert "seconds" not in read(csv("step,loss,time", [(k, 1, k % 3) for k in range(30)])).costs


def test_the_estimates_of_a_training_log_may_be_negative_and_exclude_heterogeneity(read):
    header = "step,grad_norm2,grad_variance,heterogeneity,workers"
    log = read(csv(header, [(0, -1, 9, "", 4), (1, -1, 9, 6, 4)]))
    assert points(log, "grad_norm2") == [[(0, -1), (1, 1)]]
    assert points(log, "grad_variance") == [[(0, 9), (1, 1)]]


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("state.json", json.dumps(DOCUMENTS["trainer state"], indent=1)[:60], "not valid JSON"),
        ("log.jsonl", '{"step": 1, "accuracy": 1}\n{"step": 2, "accuracy": 1}', "no column loss"),
        ("log.txt", "step 1 val loss 2\nstep 2 val loss 1", "'val loss'"),
        ("log.txt", "step 1 loss scale 2\nstep 2 loss scale 1", "no column"),
        ("log.csv", "step,loss_scale\n1,2\n2,1", "no column loss"),
        ("log.csv", "step,kl_loss,mse\n1,2,3\n2,1,3", "could each be the loss"),
    ],
)
def test_refusals(name, text, message, read):
    with pytest.raises(InputError, match=message):
        read(text, name)
