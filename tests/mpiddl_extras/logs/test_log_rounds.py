"""Federated logs count rounds, which never replace a counter of steps or epochs."""

import pytest

from mpiddl_extras.logs.reading.reader import read_log
from tests.mpiddl_extras.logs.log_results import points
from theory.common.errors import InputError

CURVE = [(count, round(2 / count, 4)) for count in range(1, 21)]
COUNTS_ROUNDS = [
    ("round,loss", "{round},{loss}"),
    ("Communication Round;train_loss;val_loss", "{round};{loss};7"),
    ("round,epoch,loss", "{round},1,{loss}"),
    ("round,client,loss", "{round},0,{loss}\n{round},1,{loss}"),
    ("round,metric,value", "{round},loss,{loss}\n{round},accuracy,0.5"),
    ("", '{{"server_round": {round}, "loss": {loss}}}'),
    ("", "INFO:root:{{'round_idx': {round}, 'loss': {loss}}}"),
    ("", "Round {round:3}, Average loss {loss}"),
    ("", "Round {round}/20 - loss: {loss}"),
    ("", "Starting round {round} of 20\nloss {loss}\ntest loss 7"),
    ("", "INFO : [ROUND {round}]\nclients per round: 5\nloss={loss}"),
    ("", "### Round {round}/20 ###\nBest accuracy 0.9 in round 1\nloss {loss}"),
    ("", " | Global Training Round : {round} |\nround time 3\nTraining Loss : {loss}"),
    ("rounds: 20\nlocal epoch: 1", "-----Round number: {round}-----\nAveraged Train Loss: {loss}"),
]


def read(folder, header, line, **columns):
    lines = [line.format(round=count, step=5 * count, loss=loss) for count, loss in CURVE]
    (folder / "train.log").write_text("\n".join([header, *lines]))
    return read_log([folder / "train.log"], columns)


@pytest.mark.parametrize(("header", "line"), COUNTS_ROUNDS)
def test_rounds_are_counted(tmp_path, header, line):
    log = read(tmp_path, header, line)
    assert points(log) == [CURVE]
    assert log.unit == "round"


@pytest.mark.parametrize(
    ("header", "line", "unit"),
    [
        ("round,step,loss", "{round},{step},{loss}", "step"),
        ("round,epoch,loss", "{round},{step},{loss}", "epoch"),
        ("", "Round {round}\niter {step} loss {loss}", "step"),
        ("", "Epoch {step}\nround {round} loss {loss}", "epoch"),
    ],
)
def test_steps_and_epochs_come_first_unless_rounds_are_chosen(tmp_path, header, line, unit):
    log = read(tmp_path, header, line)
    assert points(log) == [[(5 * count, loss) for count, loss in CURVE]]
    assert log.unit == unit
    assert points(read(tmp_path, header, line, step="round")) == [CURVE]


def test_steps_that_restart_in_each_round_need_an_option(tmp_path):
    line = "Round {round}\nstep 1 loss {loss}\nstep 2 loss {loss}"
    with pytest.raises(InputError, match="--column step=round"):
        read(tmp_path, "", line)
    assert points(read(tmp_path, "", line, step="round")) == [CURVE]
    log = read(tmp_path, "", line, epoch="round")
    assert log.columns["loss"][0].steps.tolist() == list(range(1, 41))


def test_local_epochs_do_not_add_to_the_rounds(tmp_path):
    log = read(tmp_path, "round,epoch,loss", "{round},1,{loss}\n{round},2,{loss}", step="round")
    assert points(log) == [CURVE]


@pytest.mark.parametrize("words", ["background", "seconds per round:", "num_round ="])
def test_other_numbers_are_no_rounds(tmp_path, words):
    with pytest.raises(InputError, match="if each row is N steps"):
        read(tmp_path, "", words + " {step}\nloss {loss}")


@pytest.mark.parametrize("name", ["Client Index", "client"])
def test_the_losses_of_clients_may_differ(tmp_path, name):
    rows = "{round},0,{loss}\n{round},1,5"
    assert read(tmp_path, f"round,{name},loss", rows).columns["loss"][0].values[0] == 3.5
    with pytest.raises(InputError, match="--where model=0"):
        read(tmp_path, "round,model,loss", rows)


def test_flowers_history_is_read_as_held_out_losses(tmp_path):
    header = (
        "INFO : [ROUND 20]\nINFO : History (loss, distributed):\nINFO : \tround 1: 7.5\n"
        "INFO : History (loss, centralized):"
    )
    line = "INFO : \tround {round}: {loss}"
    with pytest.raises(InputError, match="centralized_eval_loss.*--column loss="):
        read(tmp_path, header, line)
    log = read(tmp_path, header, line, loss="centralized_eval_loss")
    assert points(log) == [CURVE]
    assert log.unit == "round"
    assert log.held_out
