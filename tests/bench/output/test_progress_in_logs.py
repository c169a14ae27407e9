"""What a log shows of a run's progress."""

from io import StringIO
from types import SimpleNamespace

import pytest
from rich.console import Console

from bench.output.console import Progress


@pytest.mark.parametrize(("prints_lines", "lines"), [(True, 2), (False, 0)])
def test_progress_can_stay_out_of_a_log(prints_lines, lines):
    console = Console(file=StringIO(), force_terminal=False)
    progress = Progress(console)
    progress.prints_lines = prints_lines
    progress.stage("rows", 2)
    progress.advance()
    progress.estimate()
    assert len(console.file.getvalue().splitlines()) == lines


@pytest.mark.parametrize("seconds", [1, 100, 3600, 86_400])
def test_a_wait_has_one_line_in_a_log_which_grows_while_it_lasts(monkeypatch, seconds):
    now = 0
    monkeypatch.setattr("bench.output.console.time", SimpleNamespace(monotonic=lambda: now))
    console = Console(file=StringIO(), force_terminal=False)
    progress = Progress(console)
    progress.prints_lines = False
    progress.stage("comparing methods on clusters", 1000)

    grown_at = 0
    for tick in range(1, 1001):
        now = tick * seconds / 1000
        length = console.file.tell()
        progress.stage("a part", 2)
        progress.advance()
        progress.estimate()
        progress._log_if_silent()
        if console.file.tell() > length:
            grown_at = now
        assert now - grown_at <= max(16, now / 6)

    progress.clear()
    now += 2 * seconds
    progress._log_if_silent()  # a table is being printed
    progress.clear()
    (line,) = console.file.getvalue().splitlines()
    assert line.startswith("  [comparing methods on clusters...")
    assert line.endswith(f" {seconds} s]")
    assert len(line) <= 100
