"""The template of a shape of line saves its parsing, and gives what the grammar would."""

import random
import re

import pytest

from mpiddl_extras.logs.reading import printed
from mpiddl_extras.logs.reading.cells import LineReader
from mpiddl_extras.logs.reading.phrases import as_pairs
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.reading.shapes import by_shape
from tests.mpiddl_extras.logs import log_samples, log_texts

LINES = [
    *(line.format(step=120, loss=2.25) for line in log_samples.LINES),
    *(line.format(120, 2.25) for line in log_texts.LINES.values()),
    "step 1,500/9,000 loss 0,500 tokens 12,500,000",
    "step 1 f1 91/100 dist2 0.5 top5 acc 0.9 layer-1 0.3 loss 1.5e-03",
    "[rank3]: [7][10/50] loss \x1b[1m2.5\x1b[0m time 1h 5m split=val2",
    "step 1 loss 2.5 f\x081 0.5",
    "step \u0661\u0660 loss 2.5 {0} {}",
    "step 1 " + "loss 2.5 " * 100,
    "step 1: .2 loss .2 loss 0.4 done",  # its numbers can be equal
]


def read(line):
    return LineReader(as_pairs(line, ()), ()).read()


@pytest.mark.parametrize("line", LINES, ids=range(len(LINES)))
def test_any_digits_give_the_cells_of_the_grammar(line):
    choose = random.Random(0).choice
    read_by_shape = by_shape(read)
    for _ in range(30):
        other = re.sub("[0-9]", lambda _: choose("0129"), line)
        assert [*read_by_shape(other).items()] == [*read(other).items()], other


def test_a_long_log_is_parsed_only_for_each_new_shape(tmp_path, monkeypatch):
    parsed = []
    monkeypatch.setattr(printed, "as_pairs", lambda *line: parsed.append(line) or as_pairs(*line))
    path = tmp_path / "train.log"
    path.write_text("".join(f"step {t} loss {1 / t:.3e} top5 0.9\n" for t in range(2, 1000)))
    (run,) = read_log([path]).columns["loss"]
    assert run.values == pytest.approx(1 / run.steps, rel=1e-3)
    assert (len(run.steps), len(parsed)) == (998, 2 * 3)  # steps have 1, 2 or 3 digits
