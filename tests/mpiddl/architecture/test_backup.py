"""Backup workers: rounds complete without the slowest, whose updates are dropped."""

from collections import Counter
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import product
from math import ceil

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpiddl import stragglers
from mpiddl.architecture.backup import BackupClient, BackupServer
from mpiddl.comm.simulated import Network
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Deadlock, Diverged
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.problems import problem
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.absences import pushes_of
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.architecture.counted_costs import backup_workers
from tests.sampling import sweep

NETWORK = Network(alpha=1e-5, beta=1e-9)
GAM, D, LAYERS = 0.125, 6, 2
BUCKET, SERVER, CHOICE, WORKER, CLOCK, DELAY, STALENESS, UP, DOWN = range(len(EVENT_FIELDS))


def job(line, n, clocks=8, seed=1, d=D, pace="intermittent:1e-3,chance=0.2,factor=8", **options):
    made = problem("nc", n, seed=1, d=d, layers=LAYERS, zeta2=0.5)
    options.setdefault("compute_seconds", stragglers.parse(pace, seed))
    variant = Variant.parse(line if line.count(" / ") == 4 else f"{line} / sgd:{GAM}")
    return Run(variant, made, clocks, eval_every=1, **options)


def quorum(run, clock):
    """Return the number of pushes that complete a round."""
    active = sum(clock < end for end in run.worker_rounds)
    return max(1, active - run.variant.architecture.backup)


# -------------------------------------------------------------------------- reference recursion


def topk(v, ratio):
    kept = np.argsort(-np.abs(v), kind="stable")[: max(1, ceil(ratio * v.size))]
    return np.where(np.isin(np.arange(v.size), kept), v, 0)


def gradient(run, x, worker, step):
    g = np.empty_like(x)
    for _ in run.problem.gradient(x, run.problem.batch(worker, step), g):
        pass
    return g


def from_event_log(run, event_log, code=None, keeps_late=False):
    """Return the models of one server, taking only each round's participants from the event log.

    With `code`, workers use an inner optimizer and error feedback; without it, they send
    uncompressed gradients.
    """
    n, sync = run.problem.workers, run.variant.sync
    x, late, lost = [run.problem.start()], np.zeros((n, D)), np.zeros((n, D))
    came = {}
    for _, _, _, i, clock, delay, *_ in event_log.tolist():
        y = x[clock]  # a push for a round uses the model of that round
        if code is None:
            v = gradient(run, y, i, sync.start(clock)) + late[i]
            sent = v
        else:
            for h in range(sync.steps(clock)):
                y = y - GAM * gradient(run, y, i, sync.start(clock) + h)
            v = x[clock] - y + late[i] + lost[i]
            sent = code(v)
            lost[i] = v - sent
        late[i] = sent if delay and keeps_late else 0
        assert delay == len(x) - 1 - clock
        if not delay:
            came[i] = sent
        if len(came) == quorum(run, len(x) - 1):
            mean = sum(came[i] for i in sorted(came)) / len(came)
            x.append(x[-1] - (GAM if code is None else 1) * mean)
            came = {}
    assert not came
    return x


LINES = {
    "bsp / ps:servers=1,backup={} / identity / whole": None,
    "ssp:0 / ps:servers=1,backup={} / identity / whole / none>sgd:0.125": None,
    "local:3 / ps:servers=1,backup={} / identity / whole": lambda v: v,
    "post_local:2,after=3 / ps:servers=1,backup={} / ef+topk:0.4 / whole": lambda v: topk(v, 0.4),
    "growing:4,every=2 / ps:servers=1,backup={} / ef+topk:0.4 / whole": lambda v: topk(v, 0.4),
}


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize("n", [2, 3, 5])
@pytest.mark.parametrize("ends", [False, True])
def test_server_matches_the_recursion_from_the_event_log(line, n, ends):
    late = 0
    for spare in range(1, n):
        last = (*[8] * (n - 1), 5) if ends else None
        run = job(line.format(spare), n, rounds_per_worker=last)
        results = simulate(run, NETWORK, shuffle=n)
        event_log = pushes_of(results[0])
        x = from_event_log(run, event_log, LINES[line])
        assert len(x) == 9
        loss = [run.problem.loss(each) for each in x]
        assert np.allclose(results[0].curve["loss"], loss, rtol=0, atol=1e-13)
        late += np.count_nonzero(event_log[:, DELAY])
    assert late


@pytest.mark.sampled
@pytest.mark.parametrize("servers", ["servers=1,", "", "servers=3,"])
@pytest.mark.parametrize("compression", ["identity", "ef+topk:0.4", "ef+sign"])
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
def test_updates_are_conserved(servers, compression, plan, monkeypatch):
    """Workers' updates equal the applied updates plus dropped ones plus residuals."""
    moved, taken, ends = np.zeros(D), np.zeros(D), []
    push, close = BackupClient.push, BackupServer._close
    dropped, process = np.zeros(D), BackupServer.process

    def pushed(self, clock, finite):
        moved[spans[id(self)]] += self.delta
        if self.is_round_closed(clock):
            dropped[spans[id(self)]] += self.delta
        push(self, clock, finite)

    def processed(self, worker, request):
        if self.replied_round[worker] + 1 < self.round:
            dropped[self.span] += self.decode_push(worker, request.nbytes)
        process(self, worker, request)

    def closed(self):
        count = len(self.round_pushes)
        close(self)
        taken[self.span] += self.mean * count

    spans, make = {}, BackupClient.__init__

    def made(self, context, shard, *rest):
        make(self, context, shard, *rest)
        start = context.bucket.bucket.span.start
        spans[id(self)] = slice(start + shard.part.start, start + shard.part.stop)
        ends.append(self)

    monkeypatch.setattr(BackupClient, "push", pushed)
    monkeypatch.setattr(BackupClient, "__init__", made)
    monkeypatch.setattr(BackupServer, "_close", closed)
    monkeypatch.setattr(BackupServer, "process", processed)
    run = job(f"bsp / ps:{servers}backup=2 / {compression} / {plan} / sgd:{GAM}>sgd:1", 4)
    simulate(run, NETWORK, shuffle=2)
    rest = np.zeros(D)
    for end in ends:
        rest[spans[id(end)]] += getattr(end.up, "residual", 0)
    assert np.allclose(moved, taken + dropped + rest, rtol=0, atol=1e-13)
    assert not np.allclose(moved, taken + rest, rtol=0, atol=1e-6)


def test_a_stored_order_without_dropped_pushes_keeps_late_updates():
    run = job("bsp / ps:servers=1,backup=1 / identity / whole", 3)
    events = simulate(run, NETWORK, shuffle=3)[0].events
    stored = {(0, 0): events[:, WORKER].tolist()}
    replayed = simulate(replace(run, replay_order=stored))[0]
    assert replay_order_of(replayed.events) == stored
    for keeps_late in (True, False):
        loss = list(map(run.problem.loss, from_event_log(run, events, keeps_late=keeps_late)))
        assert np.allclose(replayed.curve["loss"], loss, rtol=0, atol=1e-13) == keeps_late


# ------------------------------------------------------------------------------ delivery orders

ORDERS = sweep(quick=8, full=200)
ANY = [
    "bsp / ps:servers=1,backup={} / identity / whole",
    "bsp / ps:backup={} / identity / layerwise",
    "local:2 / ps:servers=2,backup={} / ef+topk:0.4 / layerwise",
    "bsp / ps:down=diff+sign,backup={} / diff+topk:0.5 / whole",
    "local:2 / ps:servers=4,down=qsgd:4,backup={} / qsgd:4 / layerwise / sgd:0.1>sgd:1",
    "growing:2,every=2 / ps:servers=1,down=diff+topk:0.4,backup={} / ef+sign / whole",
]


@contextmanager
def note_order(n, spare, seed):
    """Add the failing delivery order to any exception."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"{n} workers, {spare} backup, seed {seed}")
        raise


def check_events(event_log, run):
    """Check that rounds complete correctly; return the number of late pushes."""
    for bucket, server in {(bucket, server) for bucket, server in event_log[:, :2].tolist()}:
        rows = event_log[(event_log[:, BUCKET] == bucket) & (event_log[:, SERVER] == server)]
        next_round, came, clock = Counter(), [], 0
        for _, _, choice, worker, of, delay, staleness, *_ in rows.tolist():
            assert choice == (-1 - worker if delay else worker)
            assert staleness == 0
            assert next_round[worker] <= of < run.worker_rounds[worker]
            assert delay == clock - of >= 0
            next_round[worker] = of + 1
            if not delay:
                assert worker not in came
                came.append(worker)
            if len(came) == quorum(run, clock):
                came, clock = [], clock + 1
        assert clock == run.rounds
        assert not came
    return np.count_nonzero(event_log[:, DELAY])


@pytest.mark.slow
@pytest.mark.parametrize("line", ANY)
def test_rounds_complete_in_any_delivery_order(line):
    late = skipped = 0
    for index in range(ORDERS):
        n, seed = 2 + index % 4, index // 4
        spare = 1 + seed % (n - 1)
        ends = (*[5] * (n - 1), 3) if seed % 3 == 0 else None
        run = job(line.format(spare), n, 5, seed, rounds_per_worker=ends)
        with note_order(n, spare, seed):
            result = simulate(run, NETWORK, shuffle=seed)[0]
            event_log, curve = pushes_of(result), result.curve
            late += check_events(event_log, run)
            pushes = np.count_nonzero(event_log[:, UP])
            places = len({tuple(place) for place in event_log[:, :2].tolist()})
            skipped += places * sum(run.worker_rounds) - len(event_log)
            assert np.isfinite(curve["loss"]).all()
            assert curve["messages"][-1] == 2 * pushes
            assert curve["bytes"][-1] == event_log[:, UP:].sum()
    assert late
    assert skipped


def test_checks_detect_a_corrupt_event_record():
    run = job(ANY[0].format(1), 4)
    event_log = simulate(run, NETWORK, shuffle=1)[0].events
    check_events(event_log, run)
    for change in (event_log[1:], event_log[::-1], np.concatenate([event_log, event_log[-1:]])):
        with pytest.raises(AssertionError):
            check_events(change, run)


def by_place(event_log):
    return event_log[np.lexsort((event_log[:, SERVER], event_log[:, BUCKET]))]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", ANY)
@pytest.mark.parametrize("ends", [None, (8, 3, 8, 8)])
def test_replay_reproduces_a_run_on_another_network(line, ends):
    run = job(line.format(2), 4, rounds_per_worker=ends)
    differs = False
    for seed in range(sweep(quick=2, full=6)):
        once = simulate(run, NETWORK, shuffle=seed)
        replay_order = replay_order_of(once[0].events)
        slow = stragglers.parse("slow:1e-3,worker=1,factor=3", 0)
        again = simulate(
            replace(run, replay_order=replay_order, compute_seconds=slow),
            Network(1e-3, 1e-6),
            shuffle=9,
        )
        assert np.array_equal(by_place(once[0].events), by_place(again[0].events))
        assert all(np.array_equal(a.x, b.x) for a, b in zip(once, again, strict=True))
        for name in ("loss", "grad_norm2", "bytes", "messages"):
            one, other = once[0].curve[name], again[0].curve[name]
            assert np.array_equal(one[[0, -1]], other[[0, -1]])
        assert np.array_equal(once[0].curve["loss"], again[0].curve["loss"])
        other = simulate(run, NETWORK, shuffle=seed + 10)[0].curve["loss"]
        differs |= not np.array_equal(once[0].curve["loss"], other)
    assert differs  # without the script


# ------------------------------------------------------------------------------- limiting cases


@pytest.mark.slow
@pytest.mark.parametrize("servers", ["servers=1,", "", "servers=2,"])
def test_one_local_step_is_bitwise_identical_to_bsp(servers):
    one, other = (
        simulate(
            job(f"{sync} / ps:{servers}backup=1 / identity / layerwise", 4), NETWORK, shuffle=3
        )
        for sync in ("bsp", "local:1")
    )
    assert all(np.array_equal(a.x, b.x) for a, b in zip(one, other, strict=True))
    assert one[0].curve == other[0].curve


def test_backup_option_round_trips_and_omits_zero():
    assert str(Variant.parse("bsp / ps:backup=0 / identity / whole / sgd:1")).startswith(
        "bsp / ps /"
    )
    text = "bsp / ps:servers=2,backup=1 / identity / whole / sgd:0.1"
    assert str(Variant.parse(text)) == text


@pytest.mark.parametrize("servers", [1, 2])
def test_always_late_worker_is_excluded(servers):
    """Worker 3 is always late, so the others run BSP at their own speed."""
    slow = stragglers.parse("slow:0.0009765625,worker=3,factor=1000", 0)
    line = f"bsp / ps:servers={servers},backup=1 / identity / whole"
    run = job(line, 4, compute_seconds=slow)
    result = simulate(run, NETWORK)[0]
    x = run.problem.start()
    for clock in range(run.rounds):
        x = x - GAM * (sum(gradient(run, x, worker, clock) for worker in range(3)) / 3)
    assert np.array_equal(result.x, x)
    rows = result.events
    assert rows[rows[:, WORKER] == 3][:, DELAY].tolist() == [8] * servers


def test_intermittent_straggler_costs_little_time():
    def pace(worker, step):
        return 8e-3 if step % 4 == worker else 1e-3  # a different straggler each round

    seconds = {
        spare: simulate(
            job(
                f"bsp / ps:servers=1,backup={spare} / identity / whole", 4, 24, compute_seconds=pace
            ),
            Network(0, 0),
        )[0].curve["seconds"][-1]
        for spare in (0, 1, 2)
    }
    assert seconds[0] == pytest.approx(24 * 8e-3)
    assert seconds[2] <= seconds[1] < 0.6 * seconds[0]


@pytest.mark.slow
def test_round_time_excludes_the_straggler():
    slow = stragglers.parse("slow:1e-3,worker=0,factor=50", 0)
    for servers in ("servers=1,", "", "servers=2,"):
        run = job(f"bsp / ps:{servers}backup=1 / identity / layerwise", 4, 40, compute_seconds=slow)
        seconds = simulate(run, Network(0, 0))[0].curve["seconds"]
        assert np.allclose(np.diff(seconds), 1e-3)
        run = job(f"bsp / ps:{servers}backup=0 / identity / layerwise", 4, 40, compute_seconds=slow)
        assert np.allclose(np.diff(simulate(run, Network(0, 0))[0].curve["seconds"]), 0.05)


# ------------------------------------------------------------------------------------- costs


@pytest.mark.parametrize(("n", "servers"), [(2, 1), (4, 1), (5, 1), (6, 2)])
def test_round_time_matches_the_cost_model(n, servers):
    network, unit, trace, spare = Network(2.0**-16, 2.0**-30), 2.0**-10, [], n // 2
    line = f"bsp / ps:servers={servers},backup={spare} / identity / whole"

    def pace(worker, step):
        return unit if worker < n - spare else 1.0

    simulate(job(line, n, 1, d=12, compute_seconds=pace), network, trace=trace)
    cost = backup_workers(n - spare, servers).at(
        n=n, b=12, w=8, latency=2.0**-16, byte_time=2.0**-30
    )
    spans = [span for span in trace if span.end < 0.1]
    assert max(span.end for span in spans) == unit + cost.time
    assert sum(span.kind == "transfer" for span in spans) == cost.messages


@pytest.mark.sampled
@pytest.mark.parametrize(("n", "servers"), [(2, 1), (4, 1), (5, 1), (4, 3), (3, 20)])
@pytest.mark.parametrize("spare", [1, 2])
def test_traffic_matches_the_cost_model(n, servers, spare):
    if spare >= n:
        return
    line, d = f"bsp / ps:servers={servers},backup={spare} / identity / whole", 12

    def pace(worker, step):
        return 1e-3 if worker < n - spare else 1e3

    result = simulate(job(line, n, 8, d=d, compute_seconds=pace), NETWORK)[0]
    curve, event_log, units = result.curve, result.events, {"b": d, "w": 8}
    cost = backup_workers(n - spare, servers).at(n=n, **units)
    late = (
        spare * min(servers, d),
        spare * 8 * d,
    )  # sent once; the replies arrive after the last round
    for clock in range(1, 8):
        assert curve["messages"][clock] == cost.messages * clock + late[0]
        assert curve["bytes"][clock] == cost.bytes * clock + late[1]
    everyone = backup_workers(n, servers).at(n=n, **units)
    assert curve["messages"][-1] == 7 * cost.messages + everyone.messages
    assert curve["bytes"][-1] == 7 * cost.bytes + everyone.bytes
    for server in range(min(servers, d)):
        rows = event_log[event_log[:, SERVER] == server]
        one = backup_workers(len(rows), 1).at(n=n, **(units | {"b": int(rows[0, UP]) // 8}))
        assert rows[:, UP:].sum() == one.bytes


# -------------------------------------------------------------------------------- divergence


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", [*ANY, "bsp / ps:servers=1,backup={} / ef+sign / layerwise"])
@pytest.mark.parametrize("spare", [1, 2])
def test_non_finite_value_stops_all_ranks(line, spare, monkeypatch):
    kind = type(problem("nc", 3))
    batch = kind.batch
    for seed, factor in product(range(4), (1, 6)):  # in time, and too late
        run = job(
            line.format(spare),
            3,
            24,
            compute_seconds=lambda worker, step, f=factor: 1e-3 * (f if worker == 1 else 1),
        )
        step = run.variant.sync.start(2)

        def poisoned(self, worker, at, when=step):
            found = batch(self, worker, at)
            if worker == 1 and at >= when:
                found[5] = np.inf
            return found

        monkeypatch.setattr(kind, "batch", poisoned)
        with pytest.raises(Diverged, match="rank .* round") as error:
            simulate(run, NETWORK, shuffle=seed if factor == 1 else None)
        monkeypatch.undo()
        result = error.value.result
        assert np.isnan(result.curve["loss"][-1])
        assert not np.isfinite(result.x).all()
        assert np.isfinite(result.curve["loss"][0])


# --------------------------------------------------------------------------------------- replay


def senders(replay_order):
    return {at: [max(one, -1 - one) for one in order] for at, order in replay_order.items()}


def scripts(draw, workers, places):
    """Generate a replay order per server, with arbitrary worker order and push counts."""
    some = st.lists(st.integers(0, workers - 1), min_size=1, max_size=3 * workers)
    return {(0, place): draw(some) for place in range(places)}


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.data())
def test_replay_scripts_are_rejected_iff_they_deadlock(data):
    servers = data.draw(st.integers(1, 2))
    ends = data.draw(st.sampled_from([(1, 1), (2, 2), (2, 1), (2, 2, 2), (1, 2, 3)]))
    spare = data.draw(st.integers(1, len(ends) - 1))
    line = f"bsp / ps:servers={servers},backup={spare} / identity / whole"
    run = job(line, len(ends), max(ends), rounds_per_worker=ends, compute_seconds=1e-3)
    if data.draw(st.booleans()):
        run = replace(run, replay_order=scripts(data.draw, len(ends), servers))
    else:  # a valid script with two adjacent entries swapped
        seed = data.draw(st.integers(0, 5))
        found = replay_order_of(simulate(run, NETWORK, shuffle=seed)[0].events)
        order = list(found[0, 0])
        at = data.draw(st.integers(0, len(order) - 1))
        order[at - 1], order[at] = order[at], order[at - 1]
        run = replace(run, replay_order={**found, (0, 0): order})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpiddl.architecture.backup.is_replayable", lambda *_: True)
        try:
            event_log = simulate(run)[0].events
            good = senders(replay_order_of(event_log)) == senders(run.replay_order)
        except Deadlock:
            good = False
    rejection = pytest.raises(ConfigurationError, match="record it from a run")
    with nullcontext() if good else rejection:
        simulate(run)


# ----------------------------------------------------------------------- devices and validation


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", ANY[:4])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    host = problem("nc", 3, seed=1, d=D, layers=LAYERS, dtype=dtype, zeta2=0.5)
    pace = stragglers.parse("intermittent:1e-3,chance=0.3,factor=8", 0)
    variant = Variant.parse(f"{line.format(1)} / sgd:0.25")
    on_host, on_device = (
        simulate(Run(variant, each, 12, eval_every=3, compute_seconds=pace), NETWORK)
        for each in (host, OnDevice(host, FakeDevice()))
    )
    assert np.count_nonzero(on_host[0].events[:, DELAY])
    for here, there in zip(on_host, on_device, strict=True):
        assert isinstance(there.x, FakeArray)
        assert np.array_equal(here.x, there.x.get())
    assert on_host[0].curve == on_device[0].curve


@pytest.mark.parametrize(
    ("line", "n", "message"),
    [
        ("bsp / ps:backup=-1", 4, "at least 0"),
        ("bsp / ps:backup=yes", 4, "an integer"),
        ("bsp / ps:backup=1.0", 4, "ps:backup=1"),
        ("bsp / ps:backup=4", 4, "below the number of workers"),
        ("bsp / ps:backup=1", 1, "below the number of workers"),
        ("bsp / ps:servers=2,backup=2", 2, "below the number of workers"),
        ("asp / ps:backup=1", 4, "use bsp or local:H"),
        ("ssp:2 / ps:backup=1", 4, "use bsp or local:H"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, n, message):
    with pytest.raises(ConfigurationError, match=message):
        simulate(job(f"{line} / identity / whole", n))
