"""Any printed number can be chosen with --column, and a refusal says how."""

import re
import shlex

import pytest

from mpiddl_extras.logs.reading.reader import read_log
from tests.mpiddl_extras.logs.log_results import points
from theory.common.errors import InputError

CURVE = [(60 * count, round(12 / count, 4)) for count in range(1, 21)]
COUNTED = [(count, loss) for count, (_, loss) in enumerate(CURVE, 1)]
BANNER = "Loaded 209 images of 64 by 64 pixels, at rate 0.005"
CLOSING = "Done in 3.5 s after 1200 updates"

# A line, and the places of its step and its loss
LINES = [
    ("Cost after iteration {step}: {loss}", "4", "5"),
    ("Loss after {step} passes: {loss}", "3", "5"),
    ("Iter {step}, f(x) = {loss}", "2", "5"),
    ("k={step},J(θ)={loss},rate=0.1", "1", "2"),
    ("[{step:4}/1200] error {loss:8.4f} (0.25 s)", "-5", "-3"),
    ("t = {step:,} | ||Ax - b||^2 = {loss:e}", "3", "9"),
    ("{step}: tensor({loss}, grad_fn=<MeanBackward0>)", "1", "2"),
    ("\x1b[32m12:00:01\x1b[0m Schritt {step} Fehler {loss}", "3", "-1"),
    ("第 {step} 次迭代 损失: {loss}", "2", "5"),
    ("第{step}次 obj{loss}", "1", "2"),
    ("{step} {loss}", "1", "2"),
    ("{step}\t{loss}\t0.1", "1", "2"),
]
WITHOUT_STEP = [
    "{loss}",
    "{loss:.18e}",
    "[{loss}]",
    "f(x) = {loss}",
    "Current value is {loss}.",
    "J: {loss}",
]


def write(folder, line, before="", after=""):
    lines = [line.format(step=step, loss=loss, count=step // 60) for step, loss in CURVE]
    (folder / "run.log").write_text("\n".join([before, *lines, after]), encoding="utf-8")
    return [folder / "run.log"]


def advised(paths, **columns):
    """Return the columns of each --column that the refusal advises."""
    with pytest.raises(InputError) as refusal:
        read_log(paths, columns)
    options = re.findall(r"--column (\S+=.*?) \(from ", str(refusal.value))
    assert options, refusal.value
    return [dict(pair.split("=", 1) for pair in shlex.split(option)) for option in options]


@pytest.mark.slow
@pytest.mark.parametrize("frame", [(), (BANNER, CLOSING)])
@pytest.mark.parametrize(("line", "step", "loss"), LINES)
def test_fields_are_chosen_by_place_or_as_advised(tmp_path, line, step, loss, frame):
    paths = write(tmp_path, line, *frame)
    assert points(read_log(paths, {"step": step, "loss": loss})) == [CURVE]
    for wrong in {}, {"loss": "cost"}, {"loss": "99"}:
        first, *others = advised(paths, **wrong)
        assert points(read_log(paths, first)) == [CURVE]
        assert all(points(read_log(paths, columns)) for columns in others)


@pytest.mark.slow
@pytest.mark.parametrize("frame", [(), (BANNER, CLOSING), ("Training", "Done")])
@pytest.mark.parametrize("line", WITHOUT_STEP)
def test_rows_are_steps_only_if_the_user_says_so(tmp_path, line, frame):
    paths = write(tmp_path, line, *frame)
    (columns,) = advised(paths)
    with pytest.raises(InputError, match="--steps-per-count N"):
        read_log(paths, columns)
    assert points(read_log(paths, columns, steps_per_count=60)) == [CURVE]


@pytest.mark.parametrize("name", ["f(x)", "J(θ)", "||g||^2", "mean abs. error", "L2", "误差"])
def test_a_name_may_be_any_text(tmp_path, name):
    paths = write(tmp_path, f"Iter {{step}}, rate 0.1, {name} = {{loss}}", BANNER)
    assert points(read_log(paths, {"loss": name})) == [CURVE]


def test_the_report_names_the_field(tmp_path):
    log = read_log(write(tmp_path, "Cost after iteration {step}: {loss}"), {"loss": "5"})
    assert dict(log.report)["read"].endswith("loss from field 5")


def test_a_table_with_unknown_names_is_read_as_advised(tmp_path):
    paths = write(tmp_path, "{step},0.1,{loss}", "t,alpha,f value")
    assert points(read_log(paths, advised(paths)[0])) == [CURVE]
    with pytest.raises(InputError, match="--column step=t"):
        read_log(paths, {"loss": "f value"})


def test_two_print_statements_are_not_taken_for_one_series(tmp_path):
    paths = write(tmp_path, "Gain after pass {step} 77\nError after pass {step} {loss}")
    assert points(read_log(paths, advised(paths)[0])) == [CURVE]
    with pytest.raises(InputError) as refusal:
        read_log(paths, {"loss": "5"}, steps_per_count=1)
    *_, option = re.findall(r"\(--where (.*?)\)", str(refusal.value))
    where = dict([shlex.split(option)[0].split("=")])
    assert points(read_log(paths, {"loss": "5"}, where=where, steps_per_count=1)) == [COUNTED]


def test_a_heading_with_a_number_in_the_same_place_is_no_loss(tmp_path):
    log = read_log(write(tmp_path, "Epoch {count}\nerror: {loss}"), {"loss": "2"})
    assert (points(log), log.unit) == ([COUNTED], "epoch")


@pytest.mark.parametrize("separator", ",;\t ")
def test_a_wrong_cell_of_a_table_is_still_named(tmp_path, separator):
    lines = (text.replace(",", separator) for text in ("{step},{loss}", "iter,loss", "1260,oops"))
    with pytest.raises(InputError, match="line 22: .*'oops'"):
        read_log(write(tmp_path, *lines))


def test_each_seed_and_split_counts_its_own_rows(tmp_path):
    paths = write(tmp_path, "1,train,{loss}\n1,val,9\n2,train,{loss}", "seed,split,loss")
    assert points(read_log(paths, steps_per_count=1)) == [COUNTED, COUNTED]


def test_the_number_of_a_named_loss_column_still_chooses_it(tmp_path):
    paths = write(tmp_path, "step {step} loss {loss}")
    for loss in ("2", "4"):
        assert points(read_log(paths, {"loss": loss})) == [CURVE]


@pytest.mark.parametrize(
    ("line", "columns"),
    [
        ("step: {step} loss: 7 gap: {loss} rate: 0.1", {"loss": "4"}),
        ("step {step} | loss 7 | rate 0.1 | gap {loss}", {"loss": "5"}),
        ("step {count} loss {loss} seen {step}", {"step": "4"}),
    ],
)
def test_a_number_still_means_a_column_of_lines_with_a_known_loss(tmp_path, line, columns):
    """Releases up to 0.10.0 read these. The field of the same number holds something else."""
    assert points(read_log(write(tmp_path, line), columns)) == [CURVE]


@pytest.mark.parametrize(
    "line",
    [
        "Train loss: {loss}\nRound {count} finished",
        "loss {loss}\nRound {count}/20: test loss 7",
        "loss {loss}\n### end of round {count} ###\ntest loss 7",
        "loss {loss}\nEpoch {count} done",
    ],
)
def test_a_counter_may_follow_its_loss(tmp_path, line):
    assert points(read_log(write(tmp_path, line))) == [COUNTED]


def test_a_loss_before_the_first_heading_gets_a_notice(tmp_path):
    log = read_log(write(tmp_path, "Round {count}\nloss {loss}", "loss 99"))
    assert points(log) == [COUNTED]
    assert any("line 1 has none" in notice for notice in log.notices)
