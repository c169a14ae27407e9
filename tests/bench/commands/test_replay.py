"""Recorded runs round-trip through their files, and the simulator reproduces them."""

import json
from dataclasses import replace
from io import StringIO

import numpy as np
import pytest
from rich.console import Console

from bench.commands.replay import _print_table, differences, replay_recording, trace_path
from bench.harness.recordings import load, load_all, to_json
from bench.output.files import write
from bench.perfmodel.cluster import NETWORKS
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

LINES = {
    "asp": "asp / ps / identity / whole / sgd:1",
    "ssp": "ssp:2 / ps:servers=2 / ef+topk:0.1 / layerwise / sgd:0.3",
    "noisy": "asp / ps:servers=1,down=diff+topk:0.5 / qsgd:4 / whole / sgd:1",
}
NETWORK = NETWORKS["1gbe"]


def record(folder, name, problem_name="breast_cancer", **options):
    """Record a variant on a network that shuffles messages; return the file."""
    run = Run(
        Variant.parse(LINES[name]), problem(problem_name, 3, 5, **options), rounds=12, eval_every=3
    )
    result = simulate(run, NETWORK.network, shuffle=8)[0]
    path = folder / "replays" / f"{name}--{problem_name}.json"
    path.parent.mkdir(exist_ok=True)
    write(path, to_json(run, result.curve, result.events, NETWORK, 1e-5))
    return path


@pytest.fixture
def path(tmp_path):
    return record(tmp_path, "asp")


@pytest.mark.slow
@pytest.mark.parametrize("name", LINES)
def test_a_replay_is_bitwise_identical(tmp_path, name):
    again = replay_recording(load(record(tmp_path, name)))
    assert not again.mismatches
    assert again.network.network == NETWORK.network
    assert again.replayed_curve["seconds"][-1] > 0
    assert again.recording.column("staleness").max() > 0


def test_options_of_the_problem_are_recorded(tmp_path):
    path = record(tmp_path, "asp", sharding="disjoint", sort=True)
    recorded = load(path)
    assert dict(recorded.run.problem.options) == {"sharding": "disjoint", "sort": True}
    assert not replay_recording(recorded).mismatches


def test_another_network_changes_the_time_but_not_the_replayed_curve(path):
    slow, fast = replay_recording(load(path)), replay_recording(load(path), NETWORKS["ib100"])
    assert not fast.mismatches
    assert fast.replayed_curve["seconds"][-1] < slow.replayed_curve["seconds"][-1]
    assert not np.array_equal(slow.simulated_curve["loss"], slow.replayed_curve["loss"])


def changed(path, change):
    content = json.loads(path.read_text())
    change(content)
    path.write_text(json.dumps(content))
    return path


@pytest.mark.slow
@pytest.mark.parametrize("cpu", [{}, {"rounding_ids": ["another"]}, {"rounding_ids": []}])
def test_a_changed_arrival_order_is_detected(path, cpu):
    def swap(content):
        """Swap two events of different workers on one server."""
        content.update(cpu)
        events = content["event_log"]
        rows = list(zip(*(events[name] for name in EVENT_FIELDS), strict=True))
        at = next(
            i
            for i in range(9, len(rows))
            if rows[i][:2] == rows[i + 1][:2] and rows[i][2] != rows[i + 1][2]
        )
        rows[at], rows[at + 1] = rows[at + 1], rows[at]
        content["event_log"] = dict(
            zip(EVENT_FIELDS, map(list, zip(*rows, strict=True)), strict=True)
        )

    assert replay_recording(load(changed(path, swap))).mismatches


@pytest.mark.slow
@pytest.mark.parametrize("column", ["loss", "distance2", "consensus2", "clock"])
def test_the_last_bit_of_a_curve_is_compared(path, column):
    again = replay_recording(load(path))
    value = again.recording.curve[column][1]
    changed(path, lambda content: content["curve"][column].__setitem__(1, np.nextafter(value, 9e9)))
    (message,) = differences(load(path), again.replayed_curve)
    assert message.startswith(f"{column}, row 1: recorded ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recorded_on", "error", "verdict"),
    [
        ("this CPU", 0, "yes"),
        ("this CPU", 3e-16, "DIFFERS"),
        *[(cpu, 0, "yes") for cpu in ("another", "unknown")],
        *[(cpu, 3e-16, "up to rounding") for cpu in ("another", "unknown")],
        *[(cpu, 1e-4, "DIFFERS") for cpu in ("another", "unknown")],
    ],
)
def test_rounding_errors_are_allowed_unless_the_cpu_is_the_same(path, recorded_on, error, verdict):
    def change(content):
        content["curve"]["loss"][2] *= 1 + error
        if recorded_on == "another":
            content["rounding_ids"] = ["another"]
        elif recorded_on == "unknown":  # as recorded by version 0.1
            del content["rounding_ids"]

    assert replay_recording(load(changed(path, change))).verdict == verdict


def test_the_name_stays_readable_in_80_columns_on_another_cpu(path):
    def change(content):
        content["curve"]["loss"][2] *= 1 + 3e-16
        content["rounding_ids"] = ["another"]

    replayed = replay_recording(load(changed(path, change)))
    replayed = replace(replayed, recording=replace(replayed.recording, name="asp--digits"))
    console = Console(width=80, file=StringIO(), force_terminal=True)
    _print_table(console, [replayed])
    assert "asp--digits" in console.file.getvalue()
    assert "…" not in console.file.getvalue()


def test_bytes_are_compared_at_the_end(path):
    again = replay_recording(load(path))
    changed(path, lambda content: content["curve"]["bytes"].__setitem__(1, 1.0))
    assert not differences(load(path), again.replayed_curve)
    changed(path, lambda content: content["curve"]["bytes"].__setitem__(-1, 1.0))
    assert differences(load(path), again.replayed_curve)


def test_a_diverged_run_is_replayed(tmp_path):
    """Non-finite values are stored as null."""
    run = Run(Variant.parse("asp / ps / identity / whole / sgd:1e200"), problem("iso", 3), 6, 1)
    with pytest.raises(Diverged) as ended:
        simulate(run, NETWORK.network, shuffle=8)
    result = ended.value.result
    path = tmp_path / "wild.json"
    write(path, to_json(run, result.curve, result.events, NETWORK, 0.0))
    again = replay_recording(load(path))
    assert again.recording.curve["loss"][-1] is None
    assert not again.mismatches


BROKEN = {
    "another format": lambda content: content.update(format=99),
    "no format": lambda content: content.pop("format"),
    "no variant": lambda content: content.pop("variant"),
    "an unknown variant": lambda content: content.update(variant="bsp / nosuch"),
    "a variant without servers": lambda content: content.update(
        variant="bsp / allreduce / identity / whole / sgd:1"
    ),
    "another number of servers": lambda content: content.update(servers=7),
    "an unknown problem": lambda content: content.update(problem="nosuch"),
    "an unknown option": lambda content: content.update(options={"nosuch": 1}),
    "more rounds than events": lambda content: content.update(rounds=13),
    "no column": lambda content: content["event_log"].pop("worker"),
    "a column too many": lambda content: content["curve"].update(more=[1]),
    "a short column": lambda content: content["curve"]["loss"].pop(),
    "a text for a worker": lambda content: content["event_log"]["worker"].__setitem__(0, "x"),
    "a fractional worker": lambda content: content["event_log"]["worker"].__setitem__(0, 0.5),
    "no events": lambda content: content.update(event_log={name: [] for name in EVENT_FIELDS}),
    "no network": lambda content: content.update(network={}),
    "a negative latency": lambda content: content["network"].update(alpha=-1),
    "a text for a number": lambda content: content.update(n="3"),
}


@pytest.mark.slow
@pytest.mark.parametrize("what", BROKEN)
def test_an_invalid_recording_is_refused_by_name(path, what):
    with pytest.raises(ConfigurationError, match=r"asp--breast_cancer\.json"):
        load(changed(path, BROKEN[what]))


@pytest.mark.parametrize("text", ["", "{", "[]", "3", '{"format": NaN}'])
def test_malformed_json_is_refused_by_name(path, text):
    path.write_text(text)
    with pytest.raises(ConfigurationError, match=r"asp--breast_cancer\.json"):
        load(path)


def test_a_folder_without_runs_and_an_unknown_run_are_refused(tmp_path, path):
    assert [one.name for one in load_all(tmp_path)] == ["asp--breast_cancer"]
    assert load_all(tmp_path, path.name)
    with pytest.raises(ConfigurationError, match="available runs: asp--breast_cancer"):
        load_all(tmp_path, "nosuch")
    with pytest.raises(ConfigurationError, match="no recorded run"):
        load_all(tmp_path / "nosuch")


def test_every_run_has_a_trace_of_its_own(tmp_path):
    assert trace_path(tmp_path / "t.json", "a", several=False) == tmp_path / "t.json"
    assert trace_path(tmp_path / "t.json", "a", several=True) == tmp_path / "t-a.json"


def test_a_recording_keeps_its_hosts(path):
    changed(path, lambda content: content["network"].update(ranks_per_host=2))
    assert load(path).network.network.ranks_per_host == 2

    changed(path, lambda content: content["network"].update(ranks_per_host=0))
    with pytest.raises(ConfigurationError, match="ranks_per_host"):
        load(path)
