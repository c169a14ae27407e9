"""The reader of logs shows what it read, and decides by values before words."""

import json
import random
import re
import tracemalloc

import numpy as np
import pytest

from mpiddl.system.inputs.tables import decode
from mpiddl_extras.logs.baseline import against_baseline
from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.reading.reader import Log, LoggedSeries, read_log
from mpiddl_extras.logs.symptoms import find_bad_values, find_freeze
from mpiddl_extras.logs.verdict import Verdict
from tests.mpiddl_extras.logs.log_results import hints, points
from tests.mpiddl_extras.logs.log_samples import sample
from tests.mpiddl_extras.logs.log_texts import CURVE, TEXTS, csv, printed
from theory.__main__ import main
from theory.common.errors import InputError

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


READABLE = {
    "mmengine": printed("06/05 20:10:13 - INFO - Epoch(train)  [{e}][ {i}/100]  loss: {y}"),
    "mmengine by iteration": printed("2023/06/05 20:10:13 - Iter(train) [  {t}/400]  loss: {y}"),
    "epoch of epochs": printed("[{e}/4][{i}/100] Loss {y} (7.0)", "Test: [3/9] Loss 7.0"),
    "date": printed("[12/26 10:11:12] iter: {t} total_loss: {y} loss_cls: 9"),
    "date after a name": printed("step 2024-05-01 10:11:12 step {t} loss {y}"),
    "megatron": printed(
        " iteration {t}/ 400 | consumed samples: 64 | lm loss: {y} | aux_loss: 9 | grad norm: 1 |",
        " validation loss at iteration {t} | lm loss value: 7.0 | lm loss PPL: 99 |",
    ),
    "torchtitan": printed(
        "[rank0]:[titan] INFO - \x1b[31mstep: {t} \x1b[32mloss: {y}  tps: 3,502",
        "[rank0]:[titan] INFO - validate step: {t}  loss: 7.0",
    ),
    "fairseq json": printed(
        '[train_inner] {{"epoch": {e}, "update": {fraction}, "loss": "{y}", "num_updates": "{t}"}}',
        '[train] {{"epoch": {e}, "train_loss": "7", "train_num_updates": "{t}"}}',
    ),
    "fairseq text": printed(
        "epoch 00{e}:  {i} / 100 loss={y}, nll_loss=9, num_updates={t}, lr=0.1",
        "epoch 00{e} | loss 7 | num_updates {t}\nvalid on 'valid' | loss 7 | num_updates {t}",
    ),
    "settings": "{'seed': 1, 'loss_weight': 2, 'aux_loss': 1}\n" + printed("step {t} loss {y}"),
    "two print statements": printed("iter {t}: loss {y}", "step {t}: train loss 7, val loss 7"),
    "mean of an epoch": printed("epoch {e} batch {i} loss {y}", "epoch {e} loss 7"),
    "summary with a step": printed("step {t} loss {y}", "Epoch finished at step {t}, loss 7"),
    "split after the loss": printed(
        "step {t}: loss {y} on the training set", "step {t}1: loss 7 on the validation set, acc 1"
    ),
    "split as the last word": printed("step {t} loss {y} | train", "step {t} loss 7 | valid"),
    "tags after two losses": printed("step {t} loss {y} (train) loss 7 (val)"),
    "tags before two losses": printed("step {t} [train] loss {y} [val] loss 7"),
    "one loss twice": printed("step {t} loss {y} | loss={y}"),
    "best loss": printed("step {t} loss {y} | best: loss 1"),
    "host and path": printed("step {t} loss {y} on test_node", "step {t} loss {y} in runs/test"),
    "remark": printed("step {t} loss {y}", "step {t} loss {y}, running validation"),
    "current steps": printed('{{"current_steps": {t}, "loss": {y}, "epoch": {fraction}}}'),
    "tag at the end": printed("step {t} loss {y}", "step {t} loss 7 (val)"),
    "split after many settings": " ".join(f"a{k}=1" for k in range(300))
    + " aux_loss=1\n"
    + printed("step={t} loss={y} split=train", "step={t} loss=7 split=val"),
    "named split": printed("step={t} loss={y} split=train", "step={t} loss=7 split=val"),
    "batch size": printed("batch 32 warmup steps 5 it {t} loss np.float32({y})"),
    "sentence": printed("Step {t}, mean loss so far is {y}", "val loss is 7"),
    "test after a heading": printed("step {t} loss {y}", "running the test set\nstep {t} loss 7"),
    "heading of no loss": printed("step {t} loss {y}", "Evaluating\naccuracy 0.9"),
    "evaluation rows": "step,loss,val_loss\n" + printed("{t},{y},", "{t},6,7"),
    "evaluation lines": printed("step {t} loss {y}", "step {t} loss 6 val_loss 7"),
    "percentage before the loss": printed("step {t} 45% loss {y} elapsed 3 s"),
    "number before the step": printed("17.5 step {t} loss {y} done"),
    "number before the loss": printed("step {t} 17.5 loss {y} train acc 0.4"),
    "numbers before names": printed("step {t}: {y} loss 0.4 acc"),
    "numbers before many names": printed("step {t}: 40% acc {y} loss 12 tokens/s"),
    "numbers before two losses": printed("step {t}: 7 val loss {y} train loss"),
    "test at every step": printed("step {t} loss {y}\nTesting\nstep {t} loss 7"),
    "test before every step": printed("Testing\nstep {t} loss 7\nstep {t} loss {y}"),
    "test of two ranks": printed("step {t} loss {y}", "Test\nstep {t} loss 7\nstep {t} loss 7"),
    "test before the first step": "Test\nstep 10 loss 7\n"
    + printed("step {t} loss {y}\nstep {t} loss {y}", "Test\nstep {t} loss 7"),
    "test between steps": re.sub(
        "(.0)0 loss 7", r"\g<1>1 loss 7", printed("step {t} loss {y}", "Test\nstep {t} loss 7")
    ).removesuffix("step 401 loss 7"),
    "held-out metric at every step": printed("step {t} loss {y}\nstep {t} loss 7 val_acc {y}"),
    "closing word": printed("step {t} loss {y}", "step {t}1 loss 7 - validation"),
    "flag of validation": "step,is_val,loss\n" + printed("{t},0,{y}", "{t},1,7"),
    "flag of training": "step,is_train,loss\n" + printed("{t},0,7\n{t},1,{y}"),
    "flag as pandas writes it": "step,is_val,loss\n0,1.0,7\n" + printed("{t},0.0,{y}\n{t},1.0,7"),
    "fit and eval": "step,kind,loss\n" + printed("{t},fit,{y}", "{t}5,eval,7"),
    "train and another label": "step,kind,loss\n" + printed("{t},ema,7\n{t},train,{y}"),
    "split between numbers": "0 val 7\n0 score 0.2\n" + printed("{t} train {y}", "{t} val 7"),
    "decimal comma": printed("step {t} loss {y}").replace(".", ","),
    "split column": "step,phase,loss\n" + printed("{t},Train,{y}", "{t}5,Test,7"),
    "split in json": printed(
        '{{"step": {t}, "mode": "train", "loss": {y}}}', '{{"step": 3, "mode": "val", "loss": 7}}'
    ),
    "lists by split": json.dumps(
        {
            "val": [{"step": step, "loss": 7} for step, _ in CURVE],
            "train": [{"step": step, "loss": loss} for step, loss in CURVE],
        }
    ),
    "another counter of other rows": printed('{{"step": {t}, "loss": {y}}}', '{{"step": {e}}}'),
    "wandb history": "_step,trainer/global_step,loss\n" + printed("{i}{e},{t},{y}"),
    "ranks": "step,rank,loss\n" + printed("{t},0,{y}\n{t},1,{y}"),
    "checkpoint names": "step,loss,file\n" + printed("{t},{y},epoch={e} loss=7"),
    "long with tabs": "key\tvalue\tstep\n" + printed("loss\t{y}\t{t}"),
    "long with spaces": "step metric value\n" + printed("{t} loss {y}"),
    "row of totals": "name,step,loss\n" + printed("a,{t},{y}") + "\nTotal,8200,120",
    "not available": "step,loss,train_loss\n" + printed("{t},{y},NA") + "\n400,NA,7",
    "fenced json": "```json\n"
    + json.dumps([{"epoch": 0.5, "loss": y, "step": t} for t, y in CURVE], indent=1)
    + "\n```",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", READABLE)
def test_only_the_training_curve_is_read(name, read):
    log = read(READABLE[name])
    assert (points(log), log.unit, log.held_out) == ([CURVE], "step", False)


def test_no_length_of_a_banner_makes_printed_lines_a_table(read):
    for length in range(20):
        assert points(read("=" * length + "\n" + printed("step {t} loss {y}"))) == [CURVE]


def test_an_epoch_lasts_for_the_total_of_its_counter(read):
    curve = [(107 * epoch + batch, 9.0 - epoch) for epoch in range(3) for batch in (50, 100)]
    text = printed("Epoch [{e}][{i}/107] loss: {y}", curve=curve, length=107)
    assert points(read(text)) == [curve]
    resumed = text + "\nEpoch [2][100/107] loss: 1\nEpoch [3][50/107] loss: 0.5"
    assert points(read(resumed)) == [[*curve[:3], (207, 1), (264, 0.5)]]


@pytest.mark.parametrize(
    ("line", "factor"),
    [
        ("Train Epoch: {e} [{samples}/6400 (2%)]\tLoss: {y}", 1 / 64),
        ("Epoch {e}\nloss: {y}  [{samples}/ 6400]", 1 / 64),
        ("Instance [{samples}/6400]\tEpoch {e}\tMinibatch Loss= {y}", 1 / 64),
        ("Epoch [{e}][{samples}/6400] loss {y}", 1 / 64),
        ("Train on 6400 samples\nEpoch {e}/4\n{samples}/6400 - 1s 2ms/step - loss: {y}", 1 / 64),
        ("download 5/5 [9.5it/s]\nTrain: [{t}/400] loss {y}", 1),
    ],
)
def test_a_counter_without_a_name_needs_its_unit(line, factor, read):
    with pytest.raises(InputError, match=r"steps or samples.*--steps-per-count"):
        read(printed(line))
    assert points(read(printed(line), options={"steps_per_count": factor})) == [CURVE]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (printed("12/26 loss {y}"), "steps or samples"),
        (printed("0{e}/12 epoch {e} loss {y}"), "steps or samples"),
        (printed("step {t} | critic: loss 7 | model: loss {y}"), "'loss#2'.*--column loss="),
        (printed('{{"step": {t}, "loss": {y}, "data": {{"loss": 7}}}}'), "'loss#2'"),
        (printed('{{"step": {t}, "loss": {y}, "loss": 7}}'), "'loss#2'"),
        (
            printed("step {t} loss {y} lr 1") + printed("step {t} loss 7 lr 2"),
            "--where lr=1.*--where lr=2",
        ),
        (printed("step {t}k loss {y}"), "'10k'"),
        (printed("step {t} iter {samples} loss {y}"), "could each be the step"),
        (printed("step {t} loss {y}\nstep {t} train loss 7"), "could each be the loss"),
        ("Step,a - loss,a - loss__MAX\n1,,\n2,,", "no column loss.* with values"),
        (printed("epoch {e} step {i} loss {y}", "step 10 loss 7\nstep 20 loss 7"), "--restarts"),
    ],
    ids=lambda value: value[:30],
)
def test_a_log_without_one_curve_is_refused(text, message, read):
    with pytest.raises(InputError, match=message):
        read(text)


def test_where_selects_rows(read):
    text = READABLE["named split"]
    log = read(text, options={"where": {"split": "val"}})
    assert (points(log), log.held_out) == ([[(step, 7) for step in (100, 200, 300, 400)]], True)
    assert "no column 'spilt'" in str(read(text, options={"where": {"spilt": "val"}}).notices)


def test_rows_that_share_a_rounded_epoch_are_separate_points(read):
    rows = [{"loss": loss, "epoch": round(step / 3000, 2)} for step, loss in CURVE]
    text = "\n".join(map(str, [*rows, {"train_runtime": 6.0, "train_loss": 7, "epoch": 0.13}]))
    assert points(read(text, options={"steps_per_count": 10})) == [CURVE]


@pytest.fixture
def command(tmp_path, monkeypatch, capsys):
    """Return the exit status and the output of `check run --baseline base`."""
    monkeypatch.chdir(tmp_path)

    def command(run, base, options=""):
        (tmp_path / "run").write_text(run)
        (tmp_path / "base").write_text(base)
        status = main(["check", "run", "--baseline", "base", "--no-plot", *options.split()])
        return status, "".join(capsys.readouterr())

    return command


PLAIN = csv("step,loss", CURVE)


def refusal(read, text, **options):
    with pytest.raises(InputError) as error:
        read(text, options=options)
    return str(error.value)


def series_in(message):
    return [choice for _, choice in hints(message.partition("Choose one")[0])]


def test_the_report_accounts_for_every_line(command):
    text = "Starting\n" + READABLE["named split"] + "\nloss=7\nstep=400 loss=1.25 split=train"
    _, output = command(text, PLAIN, "--restarts last")
    assert (
        "read             run: step from 'step', loss from 'loss'\n"
        "  points         40, from 5.899 at step 10 to 1.25 at step 400 (line 2 to line 47)\n"
        "  lines left out 1 without loss; 1 without 'step'; 4 held out by "
        "'split'; 1 repeated, replaced or not finite\n"
        "read             base: "
    ) in output
    record = json.loads(command(text, PLAIN, "--restarts last --format json")[1])
    assert record["read"][-1] == ["  lines left out", "none"]


def trainer(every):
    rows = ({"loss": loss, "epoch": step / 400} for step, loss in CURVE if step % every == 0)
    return "\n".join(map(str, rows))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("run", "base", "options"),
    [
        (printed("Epoch {e} [{samples}/6400] loss {y}"), PLAIN, "--steps-per-count 1/64"),
        (PLAIN, printed("Epoch {e} [{samples}/6400] loss {y}"), "--steps-per-count 1 1/64"),
        (trainer(10), trainer(20), "--steps-per-count 10 20"),
        (csv("_step,loss", [(t // 10, y) for t, y in CURVE]), PLAIN, "--steps-per-count 10"),
        ("step,model,loss\n" + printed("{t},a,{y}") + printed("{t},b,7"), PLAIN, "--where model=a"),
        (printed("step {t} a {y} b 7"), PLAIN, "--column loss=a --baseline-column loss=loss"),
        (PLAIN + "\n" + printed("{t},{y}").replace("5.899", "5.9"), PLAIN, "--restarts last"),
    ],
    ids=lambda value: value[:20],
)
def test_the_option_that_is_named_gives_the_verdict(run, base, options, command):
    status, output = command(run, base)
    assert status == 2
    assert options.split()[0] in output
    assert command(run, base, options)[0] == 0


@pytest.mark.parametrize(
    "text",
    [
        printed("-- generator --\nstep {t} loss {y}\n-- critic --\nstep {t} loss 7"),
        printed("[G] step {t} loss {y}\n[D] step {t} loss 7"),
        printed("step {t} loss {y} (student)\nstep {t} loss 7 (teacher)"),
        "step,lr,loss\n" + printed("{t},0.1,{y}\n{t},0.2,7"),
        "step,model name,loss\n" + printed('{t},"it\'s a, b",{y}\n{t},z,7'),
    ],
    ids=lambda text: text[:40],
)
def test_series_that_no_word_tells_apart_are_refused(text, read):
    message = refusal(read, text)
    assert re.search(r"2.3093 \(--where .* and 7 \(--where ", message)
    picked = [read(text, options={"where": choice}) for choice in series_in(message)]
    assert [points(log) for log in picked] == [[CURVE], [[(step, 7) for step, _ in CURVE]]]
    assert "--where occurrence=all" in message
    mean = read(text, options={"where": {"occurrence": "all"}})
    assert points(mean) == [[(step, (loss + 7) / 2) for step, loss in CURVE]]


@pytest.mark.parametrize("ranks", [1, 2])
@pytest.mark.parametrize("test_comes_first", [False, True])
def test_no_hint_leads_to_an_occasional_extra_loss(ranks, test_comes_first, read):
    rows = []
    for step, loss in CURVE:
        training = [(step, loss)] * ranks
        test = [] if step % 50 else [(step, 7)]
        rows += test + training if test_comes_first else training + test
    text = csv("step,loss", rows)
    if test_comes_first and ranks == 1:  # as after a resumption
        assert points(read(text)) == [CURVE]
        return
    choices = series_in(refusal(read, text))
    assert len(choices) == ranks
    for choice in choices:
        assert points(read(text, options={"where": choice})) == [CURVE]


def test_runs_that_each_begin_with_the_size_of_a_test_set_lead_to_restarts(read):
    banner = "900 training rows and 300 test rows\n"
    text = banner + printed("step {t} loss 7") + banner + printed("step {t} loss {y}")

    with pytest.raises(InputError, match="--restarts last"):
        read(text)
    assert points(read(text, options={"restarts": "last"})) == [CURVE]


@pytest.mark.parametrize("name", ["stepsize", "step_size", "Step size", "current_lr", "gam"])
@pytest.mark.parametrize("form", ["step,loss,{name}\n1,4,0.5\n2,3,0.25\n", None])
def test_other_names_of_the_step_size_are_read_as_lr(read, name, form):
    form = form or "step 1, loss 4.0, {name}: 0.5\nstep 2, loss 3.0, {name}: 0.25\n"

    assert points(read(form.format(name=name)), "lr") == [[(1, 0.5), (2, 0.25)]]


def test_the_learning_rate_comes_before_a_step_size(read):
    log = read("step,loss,step_size,learning_rate\n1,4,0.7,0.5\n2,3,0.6,0.25\n")

    assert points(log, "lr") == [[(1, 0.5), (2, 0.25)]]


def test_models_drift_apart_unless_the_workers_share_one_until_the_end(read):
    def finding(shared_until):
        rows = [f"{t},{1 / t},{t},{1 if t <= shared_until else ''}\n" for t in range(1, 41)]
        return find_bad_values(read("step,loss,consensus2,shared_model\n" + "".join(rows)))

    assert finding(shared_until=40) is None
    assert "drift apart" in finding(shared_until=20).reason
    assert "drift apart" in finding(shared_until=0).reason


def test_no_hint_leads_to_a_loop_over_test_data(read):
    text = printed("step {t} loss {y}") + "Testing\n" + printed("step {t} loss 7")
    with pytest.raises(InputError) as refusal:
        read(text)
    assert "--restarts" not in str(refusal.value)
    for flag, choice in hints(str(refusal.value)):
        if flag == "--where":
            assert points(read(text, options={"where": choice})) == [CURVE]


@pytest.mark.parametrize("between", ["", "Testing\n", "Validation accuracy: 0.9\n"])
def test_losses_that_agree_are_averaged_whatever_the_words(between, read):
    rng = random.Random(0)
    rows = [(step, loss + rng.gauss(0, 0.3), loss + rng.gauss(0, 0.3)) for step, loss in CURVE]
    line = "[alpha] step {0} loss {1}\n" + between + "[beta] step {0} loss {2}\n"
    log = read("".join(line.format(*row) for row in rows))
    assert points(log) == [[(step, (first + second) / 2) for step, first, second in rows]]


def test_the_batches_of_an_epoch_are_one_series(read):
    log = read(printed("epoch {e} loss {y}", "Validating...", length=50))
    assert len(points(log)[0]) == 8


def test_a_banner_does_not_set_the_first_batch_of_a_steep_curve_apart(read):
    rows = [f"epoch {k // 4 + 1} loss {1 + 5 * 0.9**k:.4f}" for k in range(160)]
    rows[39::40] = [f"{row}\nValidating..." for row in rows[39::40]]
    log = read("\n".join(["Loaded 60000 training and 10000 test images", *rows]))
    assert len(points(log)[0]) == 40


def test_two_series_get_no_verdict_and_their_option_suits_the_baseline(command):
    text = printed("step {t} loss {y}\nstep {t} loss 7")
    assert command(text, PLAIN)[0] == command(text, PLAIN, "--restarts last")[0] == 2
    assert command(text, PLAIN, "--where occurrence=1")[0] == 0


def test_where_takes_the_numbers_of_columns(read, command):
    text = printed("{t} a {y} 0.1\n{t} b 7 0.1")
    assert points(read(text, options={"where": {"2": "a"}}, step="1", loss="3")) == [CURVE]
    assert command(READABLE["split between numbers"], PLAIN, "--where 2=train")[0] == 0


def test_the_number_on_either_side_of_a_name_can_be_chosen(read):
    text = printed("step {t} {y} loss 7.0 err")
    after = [[(step, 7) for step, _ in CURVE]]
    assert points(read(text, loss="loss#2")) == after
    assert points(read(text, loss="loss")) == [CURVE]
    choices = hints(refusal(read, text))
    assert [points(read(text, **choice)) for _, choice in choices] == [[CURVE], after]


def test_the_first_of_two_columns_with_one_name_is_offered_by_its_number(read):
    text = "step,loss,loss\n" + printed("{t},{y},7")
    with pytest.raises(InputError) as refusal:
        read(text)
    assert points(read(text, **hints(str(refusal.value))[0][1])) == [CURVE]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_a_generated_log_gives_its_curve(seed, read):
    text, curve, shape = sample(seed)
    may_differ = shape["ranks"] > 1 and shape["spread"] and not shape["names_ranks"]
    log = read(text, options={"where": {"occurrence": "all"} if may_differ else {}})
    np.testing.assert_allclose(points(log), [curve], rtol=1e-9, err_msg=str(shape))


@pytest.mark.parametrize("length", [20, 100])
def test_the_later_of_two_values_can_be_chosen(length, read):
    text = printed("step {t} loss {y}", "step {t} loss 7", length=length)
    expected = [(step, loss if step % length else 7) for step, loss in CURVE]
    assert points(read(text, options={"restarts": "last"})) == [expected]


def test_a_worker_that_also_evaluates_stays_in_the_mean(read):
    rows = [(t, 1 + k, "" if k or t % 100 else 7) for t, _ in CURVE for k in (0, 2)]
    log = read(csv("step,loss,val_loss", rows), options={"where": {"occurrence": "all"}})
    assert points(log) == [[(t, 2) for t, _ in CURVE]]


def test_dense_early_probes_do_not_outweigh_the_later_steps():
    steps = np.r_[np.arange(1.0, 400), np.arange(400, 2001, 50)]

    def series(values):
        return [LoggedSeries(steps, values)]

    settles = Log({"consensus2": series(1 - np.exp(-steps / 100))})
    assert find_bad_values(settles) is None
    assert "drift apart" in find_bad_values(Log({"consensus2": series(steps)})).reason
    (frozen,) = series(1 + 1 / np.minimum(steps, 1000) ** 0.5)
    assert find_freeze("loss", frozen) is not None
    log = Log({"grad_norm2": series(1 / steps), "grad_variance": series(1.0 + (steps >= 400))})
    assert check(log, "bsp-nonconvex")[1].bound.values["sigma2"] == pytest.approx(1.8, abs=0.01)


def test_a_last_row_after_a_longer_interval_is_no_overflow(read):
    rows = [(step, 1, 1, 1) for step in range(198, 201)] + [(204, 1, "", "")]
    assert read(csv("step,loss,grad_norm2,grad_variance", rows)).blank_from is None


LARGE = {  # each once took time or memory in proportion to the square of its size
    "lists": json.dumps({"loss": [1] * 1000} | {f"a{k}": [1] for k in range(1000)}),
    "names": "".join(f"step {k} loss 1 a{k}=2\n" for k in range(1000)),
    "long key": json.dumps({"k" * 50_000: {f"a{k}": 1 for k in range(1000)}}),
    "long epoch": "epoch " + "1" * 50_000 + "\n" + "loss 1\n" * 1000,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LARGE)
def test_memory_follows_the_size_of_the_file(name, read):
    tracemalloc.start()
    try:
        read(LARGE[name])
    except InputError as error:
        assert "log.txt" in str(error)  # noqa: PT017
    finally:
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < 10e6


def assert_read_or_refused(read, text, **options):
    try:
        log = read(text, options=options)
    except InputError:
        return False
    for runs in log.columns.values():
        for run in runs:
            assert len(run.steps) == len(run.values) > 0
            assert (np.diff(run.steps, prepend=-1) >= 1).all()
    str(log.report).encode()
    return True


@pytest.mark.slow
def test_a_damaged_log_is_read_or_refused(read):
    rng, texts = random.Random(0), [*TEXTS.values(), *(x[:400] for x in READABLE.values())]
    words = [*'\n,;/[]{}":=-.', "nan", "1e999", "0", " loss ", " epoch ", "val", "NA", "\\ud800"]
    outcomes = []
    for _ in range(250):
        text = rng.choice(texts)
        for _ in range(rng.randint(1, 4)):
            start = rng.randrange(len(text))
            text = text[:start] + rng.choice(words) + text[start + rng.choice([0, 1, 5]) :]
        outcomes.append(assert_read_or_refused(read, text, restarts=rng.choice([None, "continue"])))
    assert 0.2 < np.mean(outcomes) < 0.9


@pytest.mark.slow
@pytest.mark.parametrize("empty", ["{}", "[]"])
def test_a_log_of_countless_empty_records_is_refused_before_it_is_parsed(tmp_path, empty):
    path = tmp_path / "log.json"
    path.write_text("[" + f"{empty}," * 5_000_000 + "{}]", "utf-8")
    with pytest.raises(InputError, match="limit of 5,000,000 JSON objects"):
        read_log([path])


@pytest.mark.parametrize(
    "line", ["Train: {e} [ {i}/100 ( 10%)]  Loss: {y} (7.0)", "[{e},    {i}] loss: {y}"]
)
def test_an_epoch_without_a_name_is_read_once_the_counters_unit_is_given(tmp_path, line):
    path = tmp_path / "train.log"
    path.write_text(printed(line, "Test: [  0/20]  Loss:  9.0 ( 9.0)"), "utf-8")
    with pytest.raises(InputError, match="--steps-per-count 1"):
        read_log([path])
    assert points(read_log([path], steps_per_count=1)) == [CURVE]


def test_the_second_loss_of_a_line_can_be_chosen(read):
    text = printed("step {t} | critic: loss 7 | model: loss {y}")
    assert points(read(text, loss="loss#2")) == [CURVE]


@pytest.mark.parametrize(
    ("text", "columns", "role", "last"),
    [
        (printed("step {t} loss {y} elapsed {t}ms"), {}, "seconds", 0.4),
        (printed("step {t} elapsed {t} min loss {y}"), {}, "seconds", 24000),
        (printed("step {t} loss {y} time 1h 2m {t}s"), {}, "seconds", 4120),
        (printed("step {t} loss {y} time {t} h=3"), {}, "seconds", 400),
        (printed("step {t} loss {y} took {t} ms"), {"seconds": "took"}, "seconds", 0.4),
        (printed("step {t} loss {y} bytes {t} KiB"), {}, "bytes", 409600),
        ("step,loss,Time (ms)\n" + printed("{t},{y},{t}"), {}, "seconds", 0.4),
        ("step,loss,wallMs\n" + printed("{t},{y},{t}"), {"seconds": "3"}, "seconds", 0.4),
        ("step,loss,time\n" + printed("{t},{y},1700000{t:03}000"), {}, "seconds", 390),
    ],
    ids=lambda value: str(value)[:40],
)
def test_costs_are_converted_to_seconds_and_bytes(text, columns, role, last, read):
    log = read(text, **columns)
    assert points(log) == [CURVE]
    assert log.costs[role][0].values[-1] == pytest.approx(last)


@pytest.mark.parametrize("unit", ["ticks", ":30", "ms/step", " MB"])
def test_a_time_in_an_unknown_unit_is_not_used(unit, read):
    log = read(printed("step {t} loss {y} time {t}" + unit))
    assert not log.costs
    assert any("is not used" in notice for notice in log.notices)


@pytest.mark.parametrize(("name", "restarts"), [("lr", None), ("lr", "last"), ("bs", "last")])
def test_a_run_is_resumed_with_another_setting(name, restarts, read):
    abandoned = CURVE[:20] + [(step, 7) for step, _ in CURVE[20:30]]
    line = "step {t} loss {y} " + name
    text = printed(f"{line} 2", curve=abandoned) + printed(f"{line} 1", curve=CURVE[20:])
    assert points(read(text, options={"restarts": restarts})) == [CURVE]
    interleaved = printed(f"{line} 2\nstep {{t}} loss 7 {name} 1")
    assert f"--where {name}=2" in refusal(read, interleaved, restarts=restarts)


MANY_POINTS = [(step, 0.5) for step in range(1, 1001)]
MANY_LINES = printed(
    "step {t} | loss {y:.8f} | lr 0.0001 | grad_norm {y:.8f} | acc {y:.8f} | mfu {y:.8f}",
    curve=MANY_POINTS,
)
MANY_RECORDS = [
    {"step": step, "loss": loss, **dict.fromkeys("abcdefgh", 0.125)} for step, loss in MANY_POINTS
]
DENSE_LOGS = {
    "printed": MANY_LINES,
    "comment and emoji": "\N{ROCKET}\n# run\n\N{ROCKET}\n" + MANY_LINES,
    "json document": json.dumps(MANY_RECORDS, separators=",:"),
    "json with emoji": json.dumps(
        {"run": "\N{ROCKET}", "log_history": MANY_RECORDS}, separators=",:", ensure_ascii=False
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "multiple"),
    [("printed", 6), ("comment and emoji", 9), ("json document", 8), ("json with emoji", 8)],
)
def test_memory_is_a_small_multiple_of_the_file(name, multiple, read, monkeypatch):
    monkeypatch.setattr("mpiddl_extras.logs.reading.formats.BLOCK_ROWS", 50)
    monkeypatch.setattr("mpiddl_extras.logs.reading.formats.MAX_PREAMBLE", 100)
    text = DENSE_LOGS[name]
    read(PLAIN)  # for the imports
    tracemalloc.start()
    log = read(text)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert points(log) == [MANY_POINTS]
    assert peak < multiple * len(text)


def test_mixed_line_ends_need_no_third_copy_of_the_text():
    data = b"step 1 loss 2.0\rstep 2 loss 1.0\r\n" * 10_000
    tracemalloc.start()
    text = decode("log.txt", data)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert text == "step 1 loss 2.0\nstep 2 loss 1.0\n" * 10_000
    assert peak < 2.5 * len(data)


@pytest.mark.parametrize("name", ["lr", "step_size", "stepsize"])
@pytest.mark.parametrize(("size", "curvature"), [(0.4, 1), (4, 0.1)])
def test_a_run_that_is_too_slow_for_its_step_size_fails(read, name, size, curvature):
    rows = "".join(f"{t},{0.998**t},{size}\n" for t in range(0, 800, 4))
    log = read(f"step,distance2,{name}\n{rows}")
    finding, _ = check(log, "bsp-sc-const", L=curvature, mu=curvature / 4, n=2, sigma2=0)

    assert finding.verdict is Verdict.FAILS


@pytest.mark.parametrize("name", ["lr", "step_size"])
def test_a_lower_loss_at_the_same_step_sizes_is_suspect(read, name):
    def log(floor):
        rows = "".join(f"{t},{floor + 0.95**t},1\n" for t in range(200))
        return read(f"step,loss,{name}\n{rows}")

    assert against_baseline(log(floor=0.1), log(floor=0.5))[0].verdict is Verdict.UNDECIDED


@pytest.mark.parametrize("name", ["distance", "dist", "dist_to_opt", "mean distance"])
@pytest.mark.parametrize("form", ["step,{0}\n1,3.5\n2,1.5\n", "step 1 {0} 3.5\nstep 2 {0} 1.5\n"])
def test_a_distance_is_squared(read, name, form):
    columns = {}
    if name not in ("distance", "dist"):
        with pytest.raises(InputError) as refusal:
            read(form.format(name))
        ((_, columns),) = hints(str(refusal.value).partition("Choose")[2])

    assert points(read(form.format(name), **columns), "distance2") == [[(1, 12.25), (2, 2.25)]]


@pytest.mark.parametrize(
    "text",
    ["step,loss,dist\n" + printed("{t},{y},iid"), printed("step {t} loss {y} edit distance 3")],
)
def test_other_things_are_not_taken_for_the_distance(read, text):
    assert list(read(text).columns) == ["loss"]
