"""Stale gossip against its recursion from the event log: bounds, replay and termination."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.architecture.stale_gossip import SKIPPED
from mpiddl.architecture.topology import find_topology
from mpiddl.comm.simulated import Network
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.event_log import EVENT_FIELDS, SNAPSHOT_LOG, replay_order_of
from mpiddl.problems import problems
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.architecture.gossip_runs import (
    GAM,
    NETWORK,
    column,
    compute_times,
    early,
    job,
    local_update,
    models,
    rows,
)
from tests.mpiddl.delivery_orders import note_order
from tests.mpiddl.poisoned import Poisoned
from tests.mpiddl.recursions import bsp, sign, topk
from tests.sampling import sweep

ORDERS = sweep(quick=56, full=1000)  # delivery orders, for 2 to 5 workers


def neighbours(run):
    """Return each rank's in-neighbours, in rank order."""
    w = run.variant.architecture.matrices(run.ranks)[0]
    return [[j for j in range(run.ranks) if w[i, j] and j != i] for i in range(run.ranks)]


def recursion(run, event_log, code=lambda v: v, refer=False):
    """Return the models (n, d), mixing at every pull the rounds given in the event log."""
    objective, of, n = run.problem, run.variant.architecture, run.ranks
    w, period = find_topology(of.graph).matrix(n), run.variant.sync.period
    spans = [b.span for b in run.variant.schedule.plan(objective.layout, 8).buckets]
    sources, x = neighbours(run), np.tile(objective.start(), (n, 1))
    received = [{-1: row.copy()} for row in x]  # by rank and round
    mixed = {}
    for bucket in range(len(spans)):
        for rank in range(n):
            choices = column(rows(event_log, lane=bucket, place=rank), "choice").tolist()
            k = len(sources[rank])
            for clock in range(run.worker_rounds[rank]):
                mixed[bucket, rank, clock] = choices[clock * k : (clock + 1) * k]
    waiting = {}  # the model sent after a round, and the step
    done, moved = [0] * n, True
    while moved:
        moved = False
        for i in range(n):
            clock = done[i]
            if clock == run.worker_rounds[i]:
                continue
            if i not in waiting:
                y = local_update(objective, x[i], i, clock, period)
                outgoing = x[i] if of.order == "cta" else y
                before = received[i][clock - 1] * refer
                parts = [code((outgoing - before)[span]) for span in spans]
                received[i][clock] = before + np.concatenate(parts)
                waiting[i], moved = (outgoing, x[i] - y), True
            wanted = [mixed[bucket, i, clock] for bucket in range(len(spans))]
            if any(
                v != SKIPPED and v not in received[j]
                for each in wanted
                for j, v in zip(sources[i], each, strict=True)
            ):
                continue
            outgoing, step = waiting.pop(i)
            new = outgoing.copy()
            for span, each in zip(spans, wanted, strict=True):
                total = w[i, i] * received[i][clock][span]
                for j, v in zip(sources[i], each, strict=True):
                    model = received[i][clock] if v == SKIPPED else received[j][v]
                    total = total + w[i, j] * model[span]
                new[span] += of.gamma * (total - received[i][clock][span])
            x[i] = new - step * (of.order == "cta")
            done[i], moved = clock + 1, True
    assert tuple(done) == run.worker_rounds
    is_early = np.array(done) < run.rounds
    x[is_early] = x[~is_early].mean(axis=0)
    return x


def check_events(event_log, run):
    """Check what every pull mixed; return the greatest staleness."""
    s, ends, sources = run.variant.sync.staleness, run.worker_rounds, neighbours(run)
    buckets = len(run.variant.schedule.plan(run.problem.layout, 8).buckets)
    found = 0
    for bucket in range(buckets):
        for i in range(run.ranks):
            mine = rows(event_log, lane=bucket, place=i)
            assert column(mine, "worker").tolist() == sources[i] * ends[i]
            assert column(mine, "clock").tolist() == sorted([*range(ends[i])] * len(sources[i]))
            for j in sources[i]:
                one = rows(mine, worker=j)
                clock, mixed = column(one, "clock"), column(one, "choice")
                choice = np.maximum.accumulate(mixed.clip(min=-1))
                is_repeated = np.diff(choice, prepend=-1) == 0
                is_skipped = is_repeated & (np.isinf(s) | (clock >= ends[j]))
                assert (mixed == np.where(is_skipped, SKIPPED, choice)).all()
                behind = np.maximum(0, np.minimum(clock, ends[j] - 1) - choice)
                assert (column(one, "staleness") == behind).all()
                assert (behind <= s).all()
                assert (choice < ends[j]).all()
                assert choice[-1] >= min(ends[i], ends[j]) - 1  # the last pull waits for all
                assert ((column(one, "up_bytes") > 0) == (mixed >= 0)).all()
            found += len(mine)
    assert found == len(rows(event_log))
    return int(column(rows(event_log), "staleness").max(initial=0))


CASES = [  # variant, compression function, whether it keeps references
    ("ssp:2 / gossip:ring / identity / whole", lambda v: v, False),
    ("asp / gossip:complete,gamma=0.5 / identity / layerwise", lambda v: v, False),
    ("asp / gossip:exponential,order=cta / identity / whole", lambda v: v, False),
    ("ssp:1,period=3 / gossip:star / identity / layerwise", lambda v: v, False),
    ("ssp:3 / gossip:ring,gamma=0.3 / diff+topk:0.4 / layerwise", lambda v: topk(v, 0.4), True),
    ("asp / gossip:ring,gamma=0.2,order=cta / diff+sign / whole", sign, True),
    ("asp:period=2 / gossip:path,gamma=0.3 / topk:0.4 / whole", lambda v: topk(v, 0.4), False),
]
LINES = [line for line, *_ in CASES]
every_line = pytest.mark.parametrize("line", LINES)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("line", "code", "refer"), CASES, ids=LINES)
@pytest.mark.parametrize("n", [1, 2, 3, 5, 8])
@pytest.mark.parametrize("ends", [False, True])
def test_stale_gossip_matches_the_recursion(line, code, refer, n, ends):
    run = job(line, n, 20, seed=n, rounds_per_worker=early(n, 20) if ends else None)
    results = simulate(run, NETWORK, shuffle=n)
    check_events(results[0].events, run)
    expected = recursion(run, results[0].events, code, refer)
    assert np.allclose(models(results), expected, rtol=0, atol=1e-14)


def test_comparison_detects_wrong_round_and_order():
    run = job(LINES[0], 5, 20)
    results = simulate(run, NETWORK, shuffle=1)
    events = results[0].events
    late = np.flatnonzero((column(events, "staleness") > 0) & (column(events, "clock") < 18))
    changed = events.copy()
    changed[late[0], EVENT_FIELDS.index("choice")] += 1
    other = replace(run, variant=Variant.parse(str(run.variant).replace("ring", "ring,order=cta")))
    for one, event_log in ((run, changed), (other, events)):
        assert not np.allclose(models(results), recursion(one, event_log), rtol=0, atol=1e-5)


@pytest.mark.slow
@every_line
def test_any_delivery_order_respects_staleness_and_can_be_replayed(line):
    attained, s = 0, Variant.parse(f"{line} / sgd:1").sync.staleness
    for index in range(-(-ORDERS // len(LINES))):
        n, seed = 2 + index % 4, index // 4
        run = job(line, n, 4, seed, rounds_per_worker=early(n, 4) if index % 3 == 2 else None)
        with note_order(n, seed):
            results = simulate(run, NETWORK, shuffle=seed)
            event_log, curve = results[0].events, results[0].curve
            attained = max(attained, check_events(event_log, run))
            sent = [run.worker_rounds[j] for received in neighbours(run) for j in received]
            buckets = len(run.variant.schedule.plan(run.problem.layout, 8).buckets)
            assert curve["messages"][-1] == sum(sent) * buckets
            if index % 10 == 0:
                again = simulate(
                    replace(run, replay_order=replay_order_of(event_log), compute_seconds=0.0)
                )
                assert np.array_equal(models(again), models(results))
                assert np.array_equal(again[0].curve["loss"], curve["loss"])
    assert attained == min(s, 3)  # the last pull waits for all


def test_checks_detect_a_corrupt_event_record():
    run = job(LINES[0], 3)
    event_log = simulate(run, NETWORK, shuffle=1)[0].events
    assert check_events(event_log, run) > 0
    newer, fresh = event_log.copy(), event_log.copy()
    newer[0, EVENT_FIELDS.index("choice")] = 9
    fresh[:, EVENT_FIELDS.index("staleness")] = 0
    for change in (event_log[1:], event_log[::-1], newer, fresh):
        with pytest.raises(AssertionError):
            check_events(change, run)
    with pytest.raises(AssertionError):
        check_events(event_log, job(LINES[0].replace("ssp:2", "ssp:0"), 3))


def synchronous(line):
    """Return the synchronous counterpart of a variant."""
    sync, rest = line.split(" / ", 1)
    period = Variant.parse(f"{line} / sgd:1").sync.period
    return f"{f'local:{period}' if period > 1 else 'bsp'} / {rest}", sync


@pytest.mark.slow
@pytest.mark.sampled
@every_line
@pytest.mark.parametrize("n", [1, 3, 5])
def test_zero_staleness_is_bitwise_identical_to_gossip(line, n):
    plain, sync = synchronous(line)
    period = Variant.parse(f"{line} / sgd:1").sync.period
    expected = models(simulate(job(plain, n)))
    none = line.replace(sync, f"ssp:0,period={period}")
    assert np.array_equal(models(simulate(job(none, n), NETWORK, shuffle=1)), expected)
    # so is a stale run in which every pull mixes models of the current round
    run = job(line, n)
    event_log = simulate(run)[0].events
    own = event_log.copy()
    mixed = own[:, 0] != SNAPSHOT_LOG
    own[mixed, EVENT_FIELDS.index("choice")] = own[mixed, EVENT_FIELDS.index("clock")]
    again = simulate(replace(run, replay_order=replay_order_of(own)), NETWORK, shuffle=2)
    assert np.array_equal(models(again), expected)


@pytest.mark.parametrize("line", ["asp / gossip:ring / identity", "ssp:2 / gossip:star / identity"])
def test_one_worker_is_serial_sgd(line):
    run = job(f"{line} / whole", 1, 30)
    results = simulate(run)
    assert np.allclose(results[0].x, bsp(run.problem, 1, 30)[0], rtol=0, atol=1e-14)
    assert not rows(results[0].events).size
    assert results[0].curve["messages"][-1] == 0


@pytest.mark.slow
@every_line
def test_replay_reproduces_a_run_on_another_network(line):
    run = job(line, 5, 12, rounds_per_worker=early(5, 12))
    once = simulate(run, NETWORK, shuffle=3)
    replay_order = replay_order_of(once[0].events)
    other = replace(
        run, replay_order=replay_order, compute_seconds=lambda worker, step: 1e-3 * (worker + 1)
    )
    again = simulate(other, Network(1e-2, 1e-6), shuffle=8)
    assert np.array_equal(models(once), models(again))
    for one, two in zip(once, again, strict=True):
        assert np.array_equal(one.x, two.x)
    for name in ("loss", "consensus2", "messages", "bytes"):
        assert once[0].curve[name][-1] == again[0].curve[name][-1]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            lambda replay_order: {**replay_order, (0, 1): replay_order[0, 1][:-1]},
            "11 entries for location 1 of bucket 0",
        ),
        (lambda replay_order: {**replay_order, (0, 7): [1]}, "location 7"),
        (lambda replay_order: {**replay_order, (0, 0): [-1] * 12}, "too stale or unavailable"),
        (lambda replay_order: {**replay_order, (0, 0): [6] * 12}, "too stale or unavailable"),
        (
            lambda replay_order: {**replay_order, (0, 0): [1, 1, 0, 0, *[5] * 8]},
            "too stale or unavailable",
        ),
        (
            lambda replay_order: {**replay_order, **{(0, i): [5] * 12 for i in range(3)}},
            "would deadlock",
        ),
    ],
)
def test_invalid_replay_order_is_rejected(change, message):
    run = job(LINES[0], 3)
    replay_order = replay_order_of(simulate(run, NETWORK, shuffle=1)[0].events)
    simulate(replace(run, replay_order=replay_order))
    with pytest.raises(ConfigurationError, match=message):
        simulate(replace(run, replay_order=change(replay_order)))


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("channel", ["identity", "topk:0.2", "diff+topk:0.2", "diff+qsgd:2"])
@pytest.mark.parametrize("where", ["ssp:1 / gossip:complete", "asp / gossip:ring,order=cta"])
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_all_ranks(channel, where, value):
    objective = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    variant = Variant.parse(f"{where} / {channel} / layerwise / sgd:{GAM}").with_gamma()
    run = Run(variant, objective, 12, eval_every=1, compute_seconds=compute_times(1))
    with pytest.raises(Diverged, match="rank 1 .* round 5") as error:
        simulate(run, NETWORK, shuffle=2)
    assert not np.isfinite(error.value.result.x).any()
    assert not np.isfinite(error.value.result.curve["loss"][-1])


@pytest.mark.filterwarnings("error")
@every_line
def test_zero_gradients_leave_the_model_unchanged(line):
    objective = problems["nc"](3, seed=0, sigma2=0.0, radius=0.0, layers=2)
    variant = Variant.parse(f"{line} / sgd:{GAM}")
    assert not models(simulate(Run(variant, objective, 5), NETWORK, shuffle=1)).any()


@pytest.mark.slow
@pytest.mark.sampled
@every_line
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    host = problems["nc"](3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    variant = Variant.parse(f"{line} / sgd:{GAM}")
    here, there = (
        simulate(Run(variant, each, 8, compute_seconds=compute_times(2)), NETWORK, shuffle=2)
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())


@pytest.mark.parametrize("whom", ["gossip:ring", "pairwise:ring"])
@pytest.mark.parametrize("n", [1, 4])
def test_curve_advances_by_round_with_zero_compute_time(whom, n):
    run = job(f"asp / {whom} / identity / whole", n, 6, compute_seconds=0.0)
    results = simulate(run)
    curve = results[0].curve
    assert curve["messages"].tolist() == (2 * n * (n > 1) * curve["clock"]).tolist()
    assert curve["loss"][0] == run.problem.loss(run.problem.start())
    assert np.isclose(curve["loss"][-1], run.problem.loss(models(results).mean(axis=0)))
    assert (np.diff(curve["loss"]) < 0).all()


def test_straggler_blocks_only_workers_at_the_staleness_bound():
    """Times 20 rounds on a ring of 4, where one worker is five times slower."""
    seconds = {}
    for sync in ("bsp", "ssp:3", "asp"):
        slow = job(f"{sync} / gossip:ring / identity / whole", 4, 20)
        slow = replace(slow, compute_seconds=lambda worker, step: 5.0 if worker == 2 else 1.0)
        if sync == "asp":
            slow = replace(slow, rounds_per_worker=(20, 20, 4, 20))
        seconds[sync] = simulate(slow, NETWORK)[0].curve["seconds"][-1]
    assert 96 <= seconds["bsp"] < 96.1  # rank 0 waits for it through a neighbour
    assert 100 <= seconds["ssp:3"] < 100.1  # the slowest is waited for in the end
    assert 20 <= seconds["asp"] < 20.1


@pytest.mark.slow
def test_stale_and_synchronous_gossip_share_a_fixed_point():
    """Bounded staleness has no effect at a fixed point; one worker is three times slower."""
    objective = problems["het"](6, seed=0, sigma2=0.0, zeta2=1.0, spectrum=(0.5, 0.6, 0.8, 1.0))
    found = {}
    for sync in ("bsp", "ssp:2"):
        variant = Variant.parse(f"{sync} / gossip:ring / identity / whole / sgd:0.1")
        run = Run(
            variant, objective, 250, compute_seconds=lambda worker, step: 1.0 + 2 * (worker == 1)
        )
        found[sync] = models(simulate(run, NETWORK, shuffle=1))
    assert np.abs(found["bsp"] - found["bsp"].mean(axis=0)).max() > 1e-2  # they do differ
    assert np.allclose(found["bsp"].mean(axis=0), objective.optimum, rtol=0, atol=1e-4)
    assert np.allclose(found["ssp:2"], found["bsp"], rtol=0, atol=1e-4)


@pytest.mark.slow
def test_asynchronous_gossip_leaves_that_fixed_point_only_for_the_faster_workers():
    objective = problems["het"](3, seed=0, sigma2=0.0, zeta2=1.0, spectrum=(0.8, 1.0))

    def train(sync, rounds):
        run = Run(
            Variant.parse(f"{sync} / gossip:ring / identity / whole / sgd:0.1"),
            objective,
            max(rounds),
            compute_seconds=lambda worker, step: max(rounds) / rounds[worker],
            rounds_per_worker=rounds if sync == "asp" else None,
        )
        return models(simulate(run, NETWORK))

    even = 210, 210, 210
    assert np.allclose(train("asp", even), train("bsp", even), rtol=0, atol=1e-4)

    # With a slow worker, the mean is nearer the minimum of the losses weighted by speed.
    uneven = 210, 70, 210
    mean = train("asp", uneven).mean(axis=0)
    gradients = np.empty((3, mean.size))
    for worker, out in enumerate(gradients):
        list(objective.gradient(mean, objective.batch(worker, 0), out))
    by_speed = np.average(gradients, axis=0, weights=uneven)
    assert np.linalg.norm(by_speed) < np.linalg.norm(gradients.mean(axis=0))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssp:2 / gossip:ring / ef+sign / whole / sgd:0.1", "keeps a residual of updates: use"),
        ("asp / gossip:ring / identity / whole / none>sgd:0.1", "requires an inner optimizer"),
        ("ssp:2 / gossip:one_peer_exponential / identity / whole / sgd:0.1", "use a static graph"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        simulate(Run(Variant.parse(line), problems["iso"](4, seed=0), 2))
