"""Logs as real trainers write them, and one log for each special case of the reader."""

import random

import pytest

from tests.mpiddl_extras.logs.log_results import hints, points
from tests.mpiddl_extras.logs.log_texts import CURVE, csv, printed
from theory.common.errors import InputError

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")
PLAIN = "step {t} loss {y}"


def at_epoch_ends(remark):
    """Return a log whose last line of each epoch ends in `remark`."""
    return "\n".join(f"step {t} loss {y}{'' if t % 100 else remark}" for t, y in CURVE)


def resumed(before, after):
    """Return a log that repeats ten steps, with one line format for each part."""
    abandoned = CURVE[:20] + [(step, 7) for step, _ in CURVE[20:30]]
    return printed(before, curve=abandoned) + printed(after, curve=CURVE[20:])


CASES = {
    "qualified counter": printed("warmup step {i} step {t} loss {y}"),
    "counter of two words": printed("step {i}0 global step {t} loss {y}"),
    "word before a label": printed(PLAIN + " | a split=train", "step {t}1 loss 7 | b split=dev1"),
    "percentage before the loss": printed("step {t} | 45% loss {y} ppl"),
    "value and its mean": printed("step {t} mse {y}/7"),
    "fraction of right answers": printed("accuracy {e}/9 | {t}/400 [9.5it/s] loss {y}"),
    "name of the loss function": "step=1 loss=mse\n" + printed(PLAIN),
    "announcement": at_epoch_ends(", running validation"),
    "phrase about another value": at_epoch_ends(" val_acc 0.9 on the test set"),
    "closing tag and a held-out metric": printed(PLAIN, "step {t}1 loss 7 val_acc 0.9 (val)"),
    "words between values": printed(PLAIN + "\nstep {t} loss 7 (validation), tokens=3"),
    "only held-out rows": printed("step={t} loss={y} split=val"),
    "measurement in a resumed run": resumed(PLAIN + " tokens {i}", PLAIN + " tokens {e}"),
    "notes in a resumed run": resumed(PLAIN, PLAIN)
    .replace("loss 7", "loss 7 note=slow", 1)
    .replace("loss 7\n", "loss 7 note=lost\n", 1),
    "seed in the settings": "seed 3 aux loss 1\n" + printed(PLAIN),
    "two times": printed(PLAIN + " elapsed {t} runtime {samples}"),
    "loss beside a norm": "step,mse,grad_norm\n" + printed("{t},{y},1"),
    "llm.c": printed(
        "step {t}/400 | loss {y} (+nanz)| norm 1.52 (+nanz)| 301.2 ms | 45.1% bf16 MFU",
        "val loss 7",
    ),
    "lightning": "epoch,lr-Adam,step,train_loss_epoch,train_loss_step,val_loss\n"
    + printed(",0.001,{t},,,\n{e},,{t},,{y},", "{e},,{t},,,7\n{e},,{t},6,,"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_the_training_curve_is_read(name, read):
    log = read(CASES[name])
    assert points(log) == [CURVE]


def test_a_step_may_have_a_separator_of_thousands(read):
    curve = [(100 * step, loss) for step, loss in CURVE]
    assert points(read(printed("step {t:,} loss {y}", curve=curve))) == [curve]


def test_a_validation_loss_has_one_name(read):
    assert points(read(printed("step {t} loss 7 validation loss {y}"), loss="val loss")) == [CURVE]


def test_two_bare_counters_need_a_choice(read):
    with pytest.raises(InputError, match="could each be the step"):
        read(printed("{e}/4 | {t}/400 [9.5it/s] loss {y}"))


def test_a_resumed_table_without_a_header_may_change_a_column(read):
    assert points(read(resumed("{t},{y},2", "{t},{y},1"), step="1", loss="2")) == [CURVE]


def test_a_log_without_repeats_suits_any_occurrence(read):
    assert points(read(printed(PLAIN), options={"where": {"occurrence": "2"}})) == [CURVE]


def test_an_occasional_test_is_left_out_even_within_the_noise(read):
    rng = random.Random(0)
    noisy = [(step, round(loss + rng.gauss(0, 0.5), 3)) for step, loss in CURVE]
    assert points(read(printed(PLAIN, "Testing\nstep {t} loss 3", curve=noisy))) == [noisy]


def test_dense_early_steps_after_a_heading_are_of_training(read):
    curve = [(step, 6.0) for step in range(1, 10)] + CURVE
    assert points(read(printed("Validating...\n" + PLAIN, curve=curve))) == [curve]


@pytest.mark.parametrize("test_batches", [3, 13])
def test_the_loss_of_keras_evaluate_is_no_point_of_training(test_batches, read):
    line = "Epoch {e}/40\n10/10 - 2s - 4ms/step - loss: {y} - val_loss: 7"
    closing = f"{test_batches}/{test_batches} - 0s - 2ms/step - loss: 7"
    assert points(read(printed(line, length=10) + closing)) == [CURVE]


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("test_batches", [3, 10, 13])
def test_an_evaluation_bar_in_every_epoch_is_never_read_in_silence(test_batches, is_first, read):
    bars = [f"{test_batches}/{test_batches} - 2ms/step - loss: 7", "10/10 - 4ms/step - loss: {y}"]
    text = printed("\n".join(["Epoch {e}/40", *(bars if is_first else bars[::-1])]), length=10)
    with pytest.raises(InputError, match="--where"):
        read(text)
    if test_batches != 10:
        chosen = read(text, options={"where": {"end of counter": "10"}})
        assert points(chosen) == [CURVE]


@pytest.mark.parametrize("prefix", ["", "[rank{rank}]: "])
@pytest.mark.parametrize("lag", [15, 150])
def test_ranks_that_print_at_their_own_pace_are_averaged(prefix, lag, read):
    rows = [(step + lag * rank, step, rank) for step, _ in CURVE for rank in range(2)]
    line = prefix + "step {step} loss {loss}"
    lines = [line.format(rank=rank, step=step, loss=1 + 2 * rank) for _, step, rank in sorted(rows)]
    assert points(read("\n".join(lines))) == [[(step, 2) for step, _ in CURVE]]


def test_ranks_with_the_prefix_of_pytorch_may_differ(read):
    text = printed("[rank0]: step {t} loss 1\n[rank1]: step {t} loss 3")
    assert points(read(text)) == [[(step, 2) for step, _ in CURVE]]


def test_whole_runs_on_two_devices_are_not_taken_for_lagging_ranks(read):
    text = printed("gpu 0 step {t} loss 1") + printed("gpu 1 step {t} loss 3")
    with pytest.raises(InputError, match="the steps go back"):
        read(text)


def test_no_hint_leads_to_a_sparse_run_with_an_unknown_label(read):
    rows = [(step, "va", 7) for step, _ in CURVE[4::5]] + [(t, "tr", loss) for t, loss in CURVE]
    with pytest.raises(InputError) as refusal:
        read(csv("step,mode,loss", rows))
    choices = [choice for flag, choice in hints(str(refusal.value)) if flag == "--where"]
    assert choices == [{"mode": "tr"}]


def test_a_result_is_no_heading_of_the_next_rank(read):
    text = printed("Validation accuracy: 0.9\nstep {t} loss 1\nstep {t} loss 3")
    assert points(read(text, options={"where": {"occurrence": "all"}})) == [
        [(step, 2) for step, _ in CURVE]
    ]


def test_all_batches_of_a_test_are_left_out_of_their_epoch(read):
    text = printed("epoch {t} loss {y}\nTesting\nepoch {t} loss 7\nepoch {t} loss 8")
    assert points(read(text)) == [CURVE]


def test_a_tag_may_go_on_after_its_quantity(read):
    log = read(csv("Step,Value", CURVE), "run-a-tag-grad_norm2_mean.csv")
    assert points(log, "grad_norm2") == [CURVE]


def test_a_norm_beside_its_square_is_no_second_run(read):
    log = read("step,grad_norm,grad_norm2\n" + printed("{t},9,{y}"))
    assert points(log, "grad_norm2") == [CURVE]


def test_a_counter_that_restarts_at_0_is_counted_on(read):
    rows = [(step % 100, 1) for step in range(0, 300, 10)]
    log = read(csv("step,loss", rows), options={"restarts": "continue"})
    assert points(log) == [[(step, 1) for step in range(0, 300, 10)]]
