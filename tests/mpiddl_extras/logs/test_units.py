"""`ask`, `check` and `show` convert a variant's lr and steps to a theorem's gam and T."""

from types import SimpleNamespace

import numpy as np
import pytest

import mpiddl
from mpiddl_extras.logs.ask import add_measured_constants
from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.output import answer_lines
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.planning.model import step_counts
from theory.catalogue import THEOREMS
from theory.common.errors import InputError
from theory.questions.ask import ask

pytestmark = pytest.mark.slow

SERVER = {"L": 1, "Delta": 0.5, "sigma2": 0.01, "tauC": 7, "tauavg": 7, "taumax": 7}


def test_lr_is_divided_among_the_workers_of_a_server_and_gam_is_not():
    by_lr = ask("asgd-nonconvex", **SERVER, n=8, lr=0.02, T=1600)
    by_gam = ask("asgd-nonconvex", **SERVER, n=8, gam=0.0025, T=1600)

    for answer in (by_lr, by_gam):
        assert (answer.step, answer.T, answer.lr, answer.steps) == (0.0025, 1600, 0.02, 200)
        assert answer.bound == by_gam.bound
        text = " ".join(text for _, text in answer_lines(answer))
        assert "gam = 0.0025" in text
        assert "lr = 0.02" in text


def test_the_workers_follow_from_the_gradients_in_flight():
    assert ask("asgd-nonconvex", **SERVER, lr=0.02).step == 0.0025


def test_without_the_number_of_workers_nothing_is_converted_and_the_answer_says_so():
    answer = ask("asgd-sc", L=1, mu=0.5, R2=1, sigma2=1, G2=2, tau=3, lr=0.01, T=100)

    assert (answer.step, answer.lr, answer.steps) == (0.01, None, None)
    assert any("n=..." in note for note in answer.notes)


def test_pairwise_gossip_counts_gradients_but_keeps_its_step_size():
    answer = ask("adpsgd-sync", L=1, Delta=1, G2=1, nu=0.5, n=4, lr=0.01, T=402)

    assert (answer.step, answer.lr, answer.steps) == (0.01, 0.01, 101)


def test_a_synchronous_answer_has_one_step_size():
    answer = ask("bsp-nonconvex", L=1, Delta=1, sigma2=1, n=8, lr=0.1, T=100)

    assert (answer.step, answer.lr, answer.steps) == (0.1, 0.1, 100)
    assert not any("lr" in text for _, text in answer_lines(answer))


def test_lr_and_gam_must_agree():
    with pytest.raises(InputError, match="set twice"):
        ask("asgd-nonconvex", **SERVER, n=8, lr=0.02, gam=0.02)


def test_the_workers_of_a_log_reach_a_theorem_without_n():
    assert add_measured_constants("asgd-sc", {}, {"n": 8, "zeta2": 1}) == {"n": 8}


def write_log(path, *, is_own):
    """Write gradient descent with lr = 0.02 on |x|^2 / 2, as 8 workers on a server run it."""
    extra = (",workers,consensus2", ",8,0") if is_own else ("", "")
    lines = [f"step,lr,loss,grad_norm2{extra[0]}"]
    for step in range(1, 201):
        x2 = np.exp(-0.04 * (step - 1))
        lines.append(f"{step},0.02,{x2 / 2},{x2}{extra[1]}")
    path.write_text("\n".join(lines))
    return path


def test_check_converts_a_log_of_the_library(tmp_path):
    log = read_log([write_log(tmp_path / "run.csv", is_own=True)])
    constants = {x: value for x, value in SERVER.items() if x != "Delta"}
    finding, evidence = check(log, "asgd-nonconvex", **constants, f_star=0)

    assert evidence.bound.values["gam"] == pytest.approx(0.0025)
    assert evidence.bound.values["Delta"] == 0.5
    assert evidence.comparison.step >= 1600
    assert evidence.comparison.status == "met"
    assert finding.verdict.name != "FAILS"


def test_check_takes_another_log_as_it_is_unless_told(tmp_path):
    path = write_log(tmp_path / "run.csv", is_own=False)
    _, as_it_is = check(read_log([path]), "asgd-nonconvex", **SERVER)
    _, told = check(read_log([path], steps_per_count=8), "asgd-nonconvex", **SERVER, n=8, lr=0.02)

    assert as_it_is.bound.values["gam"] == 0.02
    assert any("lr / n" in note for note in as_it_is.notes)
    assert told.bound.values["gam"] == 0.0025
    assert told.curve.t[-1] >= 1600


@pytest.mark.parametrize(
    ("variant", "divides"), [("asp / ps:servers=1", True), ("ssp:2 / ps", False), ("bsp", False)]
)
def test_show_states_the_units_where_they_differ(variant, divides):
    assert ("gam = lr / n" in mpiddl.theory_of(variant, 4).text()) == divides


@pytest.mark.parametrize("architecture", ["ps", "allreduce", "gossip"])
@pytest.mark.parametrize("sync", ["bsp", "local:4", "ssp:2", "asp"])
@pytest.mark.parametrize("channel", ["identity", "qsgd:4", "ef+topk:0.1"])
def test_advise_converts_T_as_the_theorem_says(architecture, sync, channel, monkeypatch):
    monkeypatch.setattr(step_counts, "_steps", lambda *_, **__: 8000.0)
    compressor = SimpleNamespace(text=channel, error=0.5, unbiased="ef+" not in channel)
    method = SimpleNamespace(
        sync=sync,
        architecture=architecture,
        architecture_name=architecture,
        compressor=compressor,
        group=1,
        uses_scatter=False,
    )
    name, steps = step_counts.guaranteed_steps(method, workers=8, nodes=8, epsilon=0.1, noise=1)

    assert name or architecture != "ps" or (sync, channel) == ("local:4", "qsgd:4")
    if name:
        assert steps * THEOREMS[name].units.updates_per_step(8) == 8000
