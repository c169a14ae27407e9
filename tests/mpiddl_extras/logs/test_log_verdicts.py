"""No value that the reader leaves out, and none of its guesses, decides a verdict."""

import numpy as np
import pytest

from mpiddl_extras.logs.baseline import against_baseline
from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.reading import formats
from mpiddl_extras.logs.reading.reader import Log, LoggedSeries
from tests.mpiddl_extras.logs.log_results import points
from tests.mpiddl_extras.logs.noisy_curves import NOISES, alarms
from theory.common.errors import InputError

CURVE = [(10 * count, round(4 / count, 4)) for count in range(1, 61)]
PLAIN = "step {step} loss {loss}"
COST = "Cost after iteration {step}: {loss}"
ROWS_ARE_STEPS = {"steps_per_count": 1}


def lines(form, curve=CURVE):
    return "".join(form.format(step=step, loss=loss) + "\n" for step, loss in curve)


def verdict(log):
    return check(log, "bsp-nonconvex", f_star=0)[0].verdict.name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "closing"),
    [
        (PLAIN, "loss 0.01"),
        (PLAIN, "loss nan\nstep 610 loss 0.06"),
        (PLAIN, "Final loss: nan"),
        (PLAIN, "Initial loss: nan"),
        (PLAIN, "Initial loss: 5.2, final loss: 90.5"),
        (PLAIN, "step 610 WARNING loss 90.5"),
        (PLAIN, "step 610 loss ******"),
        ("loss: tensor({loss})", "loss: None"),
        ("loss: {loss}", "loss: nan\nRestoring the model\nloss: 0.07"),
        (PLAIN, "NaN loss at step 610"),
        (PLAIN, "No NaN in the inputs, but a NaN loss"),
        (PLAIN, "Bad loss, value=nan"),
        (PLAIN, "Bad loss, value=inf"),
        (PLAIN, "aborted with loss='tensor(nan)'"),
        (PLAIN, 'Stopping, loss: "got NaN"'),
        (PLAIN, "loss='mse' returned inf"),
        (PLAIN, "loss_type='mse', value=nan"),
        (PLAIN, "Final loss: 600"),
        (PLAIN, "Loss now: 600.5"),
        (PLAIN, "Loss exploded to 9e+04"),
        (PLAIN, "The loss is too high (9000.5), stopping"),
        (PLAIN, "WARNING loss spike at step 610: 812.5"),
        (PLAIN, "The loss went from 0.07 to 4411.2."),
        (PLAIN, "Loss now: 90000"),
        (PLAIN, "loss_type='mse' gave a NaN loss"),
        (PLAIN, "step 610 loss nan\nstep 610 loss 0.06"),
        (PLAIN, "step 610 loss nan\nstep 620 loss nan\nstep 630 loss 0.06"),
        (PLAIN, "step 610 loss nan\nstep 590 loss 0.07"),
        ('{{"step": {step}, "loss": {loss}}}', '{"step": 610, "loss": nan}'),
        ('{{"step": {step}, "loss": {loss}}}', '{"step": 610, "loss": null}'),
    ],
)
def test_an_unplaced_value_rules_out_a_pass(form, closing, read):
    options = {} if "step" in form else ROWS_ARE_STEPS
    whole = read(lines(form), options=options)
    damaged = read(lines(form) + closing, options=options)
    assert (verdict(whole), verdict(damaged)) == ("HOLDS", "UNDECIDED")
    assert "line 61" in damaged.objection.reason
    assert against_baseline(damaged, whole)[0].verdict.name != "HOLDS"


@pytest.mark.slow
@pytest.mark.parametrize(
    "closing",
    [
        "Final loss: 0.07",
        "Initial loss: 5.2\nFinal loss: 0.07",
        "Starting loss 5.2, final loss 0.07",
        "Result: loss 0.07",
        "test loss nan",
        "Saved loss.png",
        "loss reduction 98.3%",
        "step 610 loss",
        "The loss went from 400.5 to 0.07",
        "The loss went down to 0.07 from 400.5",
        "The loss fell by a factor of 600.0",
        "The loss curve was drawn in 123.4 s",
        "The loss did not improve for 500 steps",
        "The loss scale is now 65536.0",
        "No NaN loss detected",
        "The loss had no NaN or Inf",
        "Finished without nan/inf in the loss",
        "Namespace(loss='mse', clip=inf)",
        "Evaluating on the test set\nloss 0.35 accuracy 0.9",
    ],
)
def test_a_closing_remark_leaves_the_pass(closing, read):
    assert verdict(read(lines(PLAIN) + closing)) == "HOLDS"


@pytest.mark.slow
@pytest.mark.parametrize("closing", ["loss nan", "loss 90.5", "loss 0.3\n" * 3])
def test_the_heading_of_a_test_hides_no_divergence(closing, read):
    assert verdict(read(lines(PLAIN) + "Evaluating on the test set\n" + closing)) == "UNDECIDED"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("closing", "expected"),
    [
        ("NaN loss at step 610", "UNDECIDED"),
        ("Loss rose to 812.5", "UNDECIDED"),
        ("No NaN loss detected", "HOLDS"),
    ],
)
def test_colours_and_other_spaces_change_no_verdict(closing, expected, read):
    assert verdict(read(lines(PLAIN) + f"\x1b[31m{closing}\x1b[0m")) == expected
    assert verdict(read(lines("step {step} loss \x1b[1m{loss}\x1b[0m") + closing)) == expected
    assert verdict(read(lines(PLAIN) + closing.replace(" ", "\N{NO-BREAK SPACE}"))) == expected


def test_a_summary_like_the_earlier_ones_leaves_the_pass(read):
    text = lines(PLAIN, CURVE[:30]) + "loss 9\n" + lines(PLAIN, CURVE[30:]) + "loss 8\n"
    assert verdict(read(text)) == "HOLDS"
    assert verdict(read(text + "loss 8")) == "UNDECIDED"


@pytest.mark.slow
def test_an_unused_counter_is_asked_for(read):
    text = "n,grad_norm2\n" + lines("{step},{loss}", [(k**5, 1 / k) for k in range(1, 81)])
    with pytest.raises(InputError, match="--steps-per-count N.*--column step=n"):
        read(text)
    assert verdict(read(text, step="n")) == "FAILS"
    assert verdict(read(text, options=ROWS_ARE_STEPS)) == "HOLDS"


@pytest.mark.parametrize(
    "text",
    [
        "INFO:root:step, loss\n" + lines("INFO:root:{step}, {loss}"),
        "_step,loss\n" + lines("{step},{loss}", [(t // 10, loss) for t, loss in CURVE]),
    ],
    ids=["logging", "calls of log"],
)
def test_counted_rows_are_compared_only_in_steps(text, read):
    with pytest.raises(InputError, match="--steps-per-count N"):
        read(text)
    base = read(lines(PLAIN))
    for steps, expected in (10, "HOLDS"), (30, "FAILS"):
        run = read(text, options={"steps_per_count": steps})
        assert against_baseline(run, base)[0].verdict.name == expected


def in_epochs(length, logged, rate=0.995, name="loss"):
    """Return a log of 1,000 steps whose counter starts again in each epoch."""
    steps = (t for t in range(1000) if t % length in logged)
    return f"epoch,step,{name}\n" + "".join(
        f"{t // length},{t % length},{rate**t}\n" for t in steps
    )


@pytest.mark.parametrize("logged", [(0, 20, 24), (0, 10, 20, 24), range(25)])
def test_a_row_at_the_end_of_each_epoch_gives_its_length(logged, read):
    log = read(in_epochs(25, logged))
    assert points(log) == [[(t, 0.995**t) for t in range(1000) if t % 25 in logged]]
    assert log.step_factors == (1, 1)


@pytest.mark.parametrize("length", [21, 25, 39])
@pytest.mark.parametrize("logged", [(0, 20), (10, 20), (20,)])
def test_the_interval_covers_every_length_that_an_epoch_may_have(logged, length, read):
    if length > 20 + logged[-1] - (0, *logged)[-2]:
        logged = (*logged, 30)
    sparse, full = read(in_epochs(length, logged)), read(in_epochs(1000, range(1000)))
    for pair in (sparse, full), (full, sparse):
        finding, costs = against_baseline(*pair)
        assert costs.ratios["steps"].low < 1 < costs.ratios["steps"].high
        assert finding.verdict.name != "FAILS"


def test_a_slow_run_does_not_pass_against_overcounted_epochs(read):
    slow = read(in_epochs(1000, range(1000), 0.98 ** (1 / 2)))
    assert against_baseline(slow, read(in_epochs(21, (0, 20), 0.98)))[0].verdict.name == "UNDECIDED"


@pytest.mark.slow
def test_no_bound_is_violated_by_overcounted_epochs(read):
    def verdict(logged, rate):
        log = read(in_epochs(21, logged, rate, "distance2"))
        return check(log, "bsp-sc-const", L=1, mu=1, sigma2=0, n=1, gam=0.01)[0].verdict.name

    assert verdict(range(21), 0.98) == "HOLDS"
    assert verdict((0, 20), 0.98) == "UNDECIDED"
    assert verdict((0, 20), 0.998) == "FAILS"


@pytest.mark.slow
def test_runs_with_an_unknown_name_are_asked_for(read):
    text = "fold,n,loss\n" + "".join(lines(fold + ",{step},{loss}") for fold in "123")
    with pytest.raises(InputError, match="--column step=n seed=fold"):
        verdict(read(text))
    assert verdict(read(text, step="n", seed="fold")) == "HOLDS"


def test_where_reads_the_named_run_or_none(read):
    text = lines(PLAIN + " Graph: ring") + lines("step {step} loss 7 Graph: star")
    assert points(read(text, options={"where": {"Graph": "ring"}, "restarts": "last"})) == [CURVE]
    for where in {"topology": "ring"}, {"occurrence": "1"}:
        with pytest.raises(InputError, match="--where selects none"):
            read(text, options={"where": where, "restarts": "last"})


@pytest.mark.parametrize("name", ["Iteration", "Epoch", "Round"])
@pytest.mark.parametrize("form", ["NAME {step}\nloss {loss}", "loss {loss}\nNAME {step} done"])
def test_counters_on_their_own_lines_are_read_alike(form, name, read):
    text = "Initial loss 9\n" + lines(form.replace("NAME", name)) + f"Saved {name.lower()} 600"
    assert points(read(text)) == points(read(text, step=name)) == [CURVE]


def test_steps_per_count_converts_rows_despite_a_heading(read):
    log = read(lines("Step {step}\nloss {loss}"), options={"steps_per_count": 10})
    assert points(log) == [CURVE]


def test_a_picked_field_outlasts_its_prefix(read):
    text = lines("Fri " + COST, CURVE[:50]) + lines("Sat " + COST, CURVE[50:])
    text += "Sat Score after iteration 610: 91.5"
    log = read(text, loss="6", step="5")
    assert (points(log), log.objection) == ([CURVE], None)


@pytest.mark.parametrize("key", ["5", "iteration #"])
def test_a_field_is_picked_after_a_long_preamble(key, read, monkeypatch):
    monkeypatch.setattr(formats, "SAMPLE_LINES", 100)
    assert points(read("Opened one file of 12\n" * 180 + lines(COST), loss=key)) == [CURVE]


def test_a_counter_that_restarts_is_no_loss(read):
    text = 2 * lines("Loss after {step} passes: {loss}")
    with pytest.raises(InputError, match="--column loss=passes"):
        read(text)
    with pytest.raises(InputError, match="the steps go back"):
        read(text, loss="3", step="2")


def test_a_number_that_means_a_column_says_so(read):
    log = read(lines(PLAIN + " acc 0.5"), loss="4")
    assert "loss=4 is the column 'acc', and not field 4 of the line" in log.notices


def test_too_many_rows_are_refused_before_they_are_parsed(read, monkeypatch):
    monkeypatch.setattr(formats, "MAX_ROWS", len(CURVE))
    assert points(read("step,loss\n" + lines("{step},{loss}"))) == [CURVE]
    monkeypatch.delattr(formats, "_table")
    with pytest.raises(InputError, match="limit of 60 rows"):
        read(lines(PLAIN) + "step 610 loss 0.06")


def test_a_remark_does_not_capture_the_chosen_step(read):
    text = lines("Loss after Epoch {step}: {loss}") + "Saved at epoch 600"
    assert points(read(text, loss="epoch #", step="epoch")) == [CURVE]


@pytest.mark.parametrize("form", [PLAIN, "loss {loss}"])
@pytest.mark.parametrize("end", ["nan", "900.5"])
def test_joining_runs_hides_no_divergence(form, end, read):
    first = lines(form, [*CURVE, (610, end)])
    options = {"restarts": "continue"} | ROWS_ARE_STEPS
    assert (
        "line 61: the run diverges" in read(first + lines(form), options=options).objection.reason
    )
    resumed = lines(form, [(step, loss / 70) for step, loss in CURVE])
    assert read(first + resumed, options=options).objection is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("closing", "expected"),
    [
        ("val_acc 0.1 loss nan", "UNDECIDED"),
        ("step 610 test accuracy: 10%, loss: inf", "UNDECIDED"),
        ("val_loss=nan loss=nan", "UNDECIDED"),
        ("val_acc 0.1 val_loss nan", "HOLDS"),
        ("val_acc 0.1 loss 0.3", "HOLDS"),
    ],
)
def test_a_validation_metric_hides_no_overflow(closing, expected, read):
    assert verdict(read(lines(PLAIN) + closing)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("columns", [{}, {"loss": "a - loss"}])
def test_a_chart_that_ends_blank_does_not_pass(columns, read):
    text = "Step,a - loss,a - loss__MIN\n" + lines("{step},{loss},{loss}")
    assert verdict(read(text, **columns)) == "HOLDS"
    assert verdict(read(text + "610,,\n", **columns)) == "UNDECIDED"


def test_an_option_that_cannot_help_is_not_advised(read):
    assert "--column" not in read(lines(PLAIN) + "overflow, loss is nan").objection.advice
    assert "--column" not in read(lines(PLAIN) + "Final loss: nan", loss="loss:").objection.advice


def test_printed_values_are_reported_by_name(read):
    log = read(lines(PLAIN) + "[resumed] it=8 loss=1,280.0")
    assert log.report[0][1].endswith("step from 'step', loss from 'loss'")


def test_the_last_line_may_change_its_level(read):
    text = lines("INFO loss {loss}", CURVE[:-1]) + lines("WARNING loss {loss}", CURVE[-1:])
    assert "--column 'loss=loss:'" in read(text, options=ROWS_ARE_STEPS).notices[-1]
    assert len(points(read(text, options=ROWS_ARE_STEPS, loss="loss:"))[0]) == len(CURVE)


def test_a_lone_summary_does_not_capture_a_field(read):
    text = lines("[INFO] epoch={step}\n[INFO] trial=0, error={loss}") + "Final loss: 0.07"
    assert len(points(read(text, loss="3"))[0]) == len(CURVE)


def test_a_loss_in_percent_is_still_a_curve(read):
    assert points(read(lines(PLAIN + "%") + "Final loss: 0.07")) == [CURVE]


@pytest.mark.parametrize("form", ["loss:{}", "val_loss: {0}\nloss: {0}", "{{'train_losses': {}}}"])
@pytest.mark.parametrize("kind", [list, np.array])
def test_a_printed_list_is_refused(form, kind, read):
    with pytest.raises(InputError, match="Print one value on each line"):
        read(form.format(kind([4 / count for count in range(1, 400)])))


def test_a_list_of_numpy_scalars_gives_no_point(read):
    with pytest.raises(InputError, match="no data rows"):
        read(f"loss: {[*np.linspace(4, 1)]}")


def test_lists_beside_a_curve_are_not_refused(read):
    assert points(read(lines("step {step} loss [{loss}, 0.5, 0.9]"))) == [CURVE]
    assert points(read(lines(PLAIN) + f"losses: {[0.5] * 600}")) == [CURVE]


@pytest.mark.parametrize(("label", "validation"), [("", "val loss 0.5\n"), ("train | ", "")])
def test_a_restart_after_a_mention_of_validation_names_its_option(label, validation, read):
    text = 3 * (lines(label + PLAIN) + validation + "wrote model_val.pt\n")
    with pytest.raises(InputError, match="--restarts continue") as refusal:
        read(text)
    assert "val_loss" not in str(refusal.value)
    assert len(points(read(text, options={"restarts": "continue"}))[0]) == 3 * len(CURVE)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3, 10, 25])
@pytest.mark.parametrize("height", [4.5, 11])
def test_a_late_rise_rules_out_a_pass(count, height):
    steps = np.arange(4000.0)
    losses = 3 + 8 / np.sqrt(1 + steps / 30) + np.random.default_rng(count).normal(0, 0.05, 4000)
    healthy = Log({"loss": [LoggedSeries(steps, losses.copy())]})
    losses[-count:] = height
    risen = Log({"loss": [*healthy.columns["loss"], LoggedSeries(steps, losses)]})
    assert against_baseline(healthy, healthy)[0].verdict.name == "HOLDS"
    assert against_baseline(risen, healthy)[0].verdict.name != "HOLDS"


@pytest.mark.slow
def test_noise_is_rarely_taken_for_a_late_rise():
    assert sum(alarms(noise, range(167)) for noise in NOISES) <= 5
