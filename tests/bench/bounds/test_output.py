"""The table of proved bounds, which is printed without the extras."""

from dataclasses import replace

import pytest
from rich.cells import cell_len

from bench import cli
from bench.bounds.record import BoundRecord, BoundTerm
from bench.bounds.table import conclusions
from bench.perfmodel.cluster import NETWORKS
from bench.question import Request
from bench.run.questions import prepare
from mpiddl.errors import ConfigurationError
from tests.bench.outputs import run_output


def printed(bounds):
    output, text = run_output("--only", "bounds")
    output.ask("bounds").add(bounds)
    return text().splitlines()


def test_only_a_rule_with_dashes_gets_their_reason():
    term = BoundTerm(measured=0.5, proved=0.6)
    record = BoundRecord("qsgd", "HOLDS", "", workers=4, steps=8, step_size=0.1, isolated=1)
    for terms, has_dashes in ((["noise_floor"], True), (["rate", "noise_floor"], False)):
        sentences = conclusions([replace(record, terms=dict.fromkeys(terms, term))])
        assert ("qsgd mixes its parameters" in " ".join(sentences)) == has_dashes


@pytest.mark.parametrize("verdict", ["FAILS", "UNDECIDED"])
def test_a_bound_that_does_not_hold_is_printed_with_its_reason(verdict):
    good = BoundRecord("sgd", "HOLDS", "", workers=4, steps=8, step_size=0.1, isolated=1)
    bad = replace(good, rule="d2", verdict=verdict, reason="the reason")
    *above, line, reason = printed([good, bad])
    assert "bugs caught" in " ".join(above)
    assert (line.split()[0], line.split()[-1], reason) == ("d2", verdict, "  the reason")


def test_a_name_stays_text_and_keeps_the_columns_in_place():
    bound = BoundRecord("sgd", "FAILS", "", workers=4, steps=8, step_size=0.1, isolated=1)
    names = "sgd", "[/b]:smile:", "梯度", "a\x1b\n", "long name" * 20
    lines = printed([replace(bound, rule=name) for name in names])
    rows = [line for line in lines if line.endswith("FAILS")]
    assert [row.split()[0] for row in rows[:4]] == [*names[:3], r"a\x1b\n"]
    assert len({cell_len(row) for row in rows}) == 1
    assert names[-1] in lines


def test_without_the_extras_the_question_is_refused_before_it_runs(monkeypatch):
    request = Request(None, cli.parse(["--only", "bounds"]), NETWORKS["10gbe"])
    assert prepare("bounds", request).measure
    monkeypatch.setattr("mpiddl.system.extras.are_installed", lambda: False)
    with pytest.raises(ConfigurationError, match="mpiddl_extras"):
        prepare("bounds", request)
