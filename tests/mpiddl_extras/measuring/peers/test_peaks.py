"""`peers --only peaks` sees the copies of a job, and rejects a rung that needs too many."""

import pytest

pytest.importorskip("torch")

from mpiddl_extras.measuring.peers import peaks
from mpiddl_extras.measuring.peers.peaks_script import LAUNCH, Peaks

RUNG = "adaptive_loco_4"


def test_a_rung_is_judged_by_its_whole_life():
    dense = Peaks(in_steps=3, whole_life=4)
    assert peaks.judge_rung(RUNG, Peaks(in_steps=6, whole_life=9), dense).holds
    assert not peaks.judge_rung(RUNG, Peaks(in_steps=6, whole_life=11), dense).holds


@pytest.mark.slow
def test_a_sparse_rung_needs_no_more_than_auto_expects(monkeypatch):
    monkeypatch.setattr(peaks, "PEAK_RANKS", 2)
    found = peaks.run_job(LAUNCH, [RUNG, "dense"])
    assert round(found["dense"].in_steps) == 3  # weights, gradient and buckets
    assert found[RUNG].whole_life > found[RUNG].in_steps + 2
    assert peaks.judge_rung(RUNG, found[RUNG], found["dense"]).holds


@pytest.mark.parametrize(("kept", "holds"), [(0.1, True), (1.0, False)])
def test_a_moved_model_is_judged_with_the_defaults_of_malloc(monkeypatch, kept, holds):
    def run_job(interface, variants, tunes_malloc=True):
        is_kept = interface == LAUNCH and not tunes_malloc
        return dict.fromkeys(variants, Peaks(3, 4, after_move=kept if is_kept else 0))

    monkeypatch.setattr(peaks, "run_job", run_job)
    assert all(row.holds for row in peaks._with_default_malloc()) == holds
