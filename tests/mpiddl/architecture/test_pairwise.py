"""AD-PSGD against its recursion in event-log order: conservation, replay and termination."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.architecture.pairwise import Pairwise, partners
from mpiddl.architecture.topology import contraction
from mpiddl.comm.simulated import Network
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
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
from tests.mpiddl.recursions import bsp, fp16
from tests.sampling import sweep

ORDERS = sweep(quick=60, full=1000)  # delivery orders, for 2 to 5 workers
LINES = [
    "asp / pairwise:ring / identity / whole",
    "asp / pairwise:complete / identity / layerwise",
    "asp:period=3 / pairwise:star / identity / whole",
    "asp / pairwise:path / fp16 / layerwise",
    "asp / pairwise:hypercube / topk:1.0 / whole",
]
every_line = pytest.mark.parametrize("line", LINES)


def chosen_peers(run):
    """Return the peer that each worker chooses after each round."""
    links = run.variant.architecture.adjacency(run.ranks)
    return [one.tolist() for one in partners(links, run.problem.seed, run.worker_rounds)]


def unmarked(event_log):
    """Return the log without the marks of crossing requests."""
    result = event_log.copy()
    choices = column(result, "choice")
    choices[choices < 0] = -1 - choices[choices < 0]
    return result


def recursion(run, event_log, share=0.5, crossing_share=0.25):
    """Return the models (n, d) and the sum of their updates, following the event log."""
    event_log = unmarked(event_log)
    code = fp16 if str(run.variant.channel) == "fp16" else np.copy
    objective, n, whom = run.problem, run.ranks, chosen_peers(run)
    spans = [b.span for b in run.variant.schedule.plan(objective.layout, 8).buckets]
    buckets, total = range(len(spans)), np.zeros(objective.layout.size)
    live = np.tile(objective.start(), (n, 1))  # the models
    read, step = live.copy(), {}  # models when read; local updates
    sent, answer = {}, {}
    past = {(bucket, i): 0 for bucket in buckets for i in range(n)}
    left = {
        place: column(rows(event_log, lane=place[0], place=place[1]), "choice").tolist()[::-1]
        for place in past
    }
    moved = True
    while moved:
        moved = False
        for (bucket, i), events in left.items():
            span = spans[bucket]
            while events:
                who, (clock, reads) = events[-1], divmod(past[bucket, i], 2)
                if who != i:
                    if (bucket, who) not in sent or sent[bucket, who][0] != i:
                        break
                    factor = crossing_share if reads and whom[i][clock] == who else share
                    half = code((live[i, span] - sent.pop((bucket, who))[1]) * factor)
                    live[i, span] -= half
                    answer[bucket, who] = half
                elif reads:
                    if whom[i]:
                        if (bucket, i) not in answer:
                            break
                        live[i, span] += answer.pop((bucket, i))
                    read[i, span] = live[i, span]
                    past[bucket, i] += 1
                else:
                    if any(past[other, i] < past[bucket, i] for other in buckets):
                        break
                    if (i, clock) not in step:
                        y = local_update(objective, read[i], i, clock, run.variant.sync.period)
                        step[i, clock] = read[i] - y
                        total += step[i, clock]
                    live[i, span] -= step[i, clock][span]
                    if whom[i]:
                        sent[bucket, i] = whom[i][clock], code(live[i, span])
                    past[bucket, i] += 1
                events.pop()
                moved = True
    assert not any(left.values())
    return live, total


def check_events(event_log, run):
    """Check every event; return the most exchanges between a gradient and its update."""
    whom, buckets = chosen_peers(run), len(run.variant.schedule.plan(run.problem.layout, 8).buckets)
    delays = []
    for bucket in range(buckets):
        place = [rows(event_log, lane=bucket, place=i) for i in range(run.ranks)]
        answered = [
            (j, i, c) for i in range(run.ranks) for _, _, who, j, c, *_ in place[i] if who != i
        ]
        assert sorted(answered) == sorted(
            (j, i, c) for j in range(run.ranks) for c, i in enumerate(whom[j])
        )
        for i in range(run.ranks):
            own = rows(place[i], choice=i)
            assert column(own, "clock").tolist() == [
                c for c in range(run.worker_rounds[i]) for _ in "ab"
            ]
            pushed, met, before = 0, 0, 0
            for _, _, who, worker, clock, delay, stale, up, down in place[i].tolist():
                if who != i:
                    met += 1
                    behind = min(clock + 1, run.worker_rounds[i]) - (pushed + 1) // 2
                    is_crossing = pushed % 2 and whom[i][pushed // 2] == worker
                    assert who == (-1 - worker if is_crossing else worker)
                    assert (delay, stale) == (-1, max(0, behind))
                    assert up == down > 0
                    continue
                if pushed % 2:
                    assert (worker, delay, stale) == (whom[i][clock] if whom[i] else i, -1, -1)
                    before = met
                else:
                    assert (worker, delay, stale) == (i, met - before, -1)
                    delays.append(delay)
                assert up == down == 0
                pushed += 1
    return max(delays)


@pytest.mark.slow
@pytest.mark.sampled
@every_line
@pytest.mark.parametrize("n", [1, 2, 4, 8])
@pytest.mark.parametrize("ends", [False, True])
def test_pairwise_averaging_matches_the_recursion_and_keeps_the_sum(line, n, ends):
    run = job(line, n, 20, seed=n, rounds_per_worker=early(n, 20) if ends else None)
    results = simulate(run, NETWORK, shuffle=n)
    check_events(results[0].events, run)
    live, total = recursion(run, results[0].events)
    assert np.allclose(models(results), live, rtol=0, atol=1e-14)
    kept = n * run.problem.start() - total
    assert np.allclose(models(results).sum(axis=0), kept, rtol=0, atol=1e-13)


def test_comparison_detects_wrong_weight_and_order():
    run = job(LINES[0], 5, 20)
    results = simulate(run, NETWORK, shuffle=1)
    event_log = results[0].events
    right, total = recursion(run, event_log)
    assert np.allclose(models(results), right, rtol=0, atol=1e-14)
    wrong, _ = recursion(run, event_log, share=0.4)
    assert not np.allclose(models(results), wrong, rtol=0, atol=1e-5)
    other = simulate(run, NETWORK, shuffle=2)
    assert not np.allclose(models(other), right, rtol=0, atol=1e-5)
    assert not np.allclose(models(results)[:4].sum(axis=0), 5 * run.problem.start() - total)


@pytest.mark.slow
@every_line
def test_any_delivery_order_completes_and_can_be_replayed(line):
    late = 0
    for index in range(-(-ORDERS // len(LINES))):
        n, seed = 2 + index % 4, index // 4
        n = {3: 4, 5: 2}.get(n, n) if "hypercube" in line else n
        run = job(line, n, 4, seed, rounds_per_worker=early(n, 4) if index % 3 == 2 else None)
        with note_order(n, seed):
            results = simulate(run, NETWORK, shuffle=seed)
            event_log, curve = results[0].events, results[0].curve
            late = max(late, check_events(event_log, run))
            buckets = len(run.variant.schedule.plan(run.problem.layout, 8).buckets)
            assert curve["messages"][-1] == 2 * sum(run.worker_rounds) * buckets
            assert curve["bytes"][-1] == rows(event_log)[:, 7:].sum()
            if index % 10 == 0:
                again = simulate(
                    replace(run, replay_order=replay_order_of(event_log), compute_seconds=0.0)
                )
                assert np.array_equal(models(again), models(results))
                assert np.array_equal(again[0].curve["loss"], curve["loss"])
    assert late >= 2


def test_checks_detect_a_corrupt_event_record():
    run = job(LINES[0], 3)
    event_log = simulate(run, NETWORK, shuffle=1)[0].events
    check_events(event_log, run)
    changes = [event_log[1:], event_log[::-1]]
    for field, value in (("delay", 7), ("staleness", 7), ("clock", 5), ("choice", 2)):
        changes.append(event_log.copy())
        changes[-1][0, EVENT_FIELDS.index(field)] = value
    for change in changes:
        with pytest.raises(AssertionError):
            check_events(change, run)


@every_line
def test_one_worker_is_serial_sgd_without_messages(line):
    run = job(line, 1, 12)
    result = simulate(run)[0]
    steps = 12 * run.variant.sync.period
    assert np.allclose(result.x, bsp(run.problem, 1, steps)[0], rtol=0, atol=1e-14)
    assert result.curve["messages"][-1] == result.curve["bytes"][-1] == 0


@pytest.mark.slow
@every_line
def test_replay_reproduces_a_run_on_another_network(line):
    run = job(line, 4, 12, rounds_per_worker=early(4, 12))
    once = simulate(run, NETWORK, shuffle=3)
    replay_order = replay_order_of(once[0].events)
    other = replace(
        run, replay_order=replay_order, compute_seconds=lambda worker, step: 1e-3 * (worker + 1)
    )
    again = simulate(other, Network(1e-2, 1e-6), shuffle=8)
    for one, two in zip(once, again, strict=True):
        assert np.array_equal(one.x, two.x)
    for name in ("loss", "consensus2", "messages", "bytes"):
        assert once[0].curve[name][-1] == again[0].curve[name][-1]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            lambda replay_order: {**replay_order, (0, 1): [*replay_order[0, 1], 1]},
            "does not match the round counts",
        ),
        (lambda replay_order: {**replay_order, (0, 7): [1]}, "does not match the round counts"),
        (lambda replay_order: {**replay_order, (0, 1): replay_order[0, 1][::-1]}, "would deadlock"),
        (lambda replay_order: {**replay_order, (0, 1): [*replay_order[0, 1], 0]}, "would deadlock"),
    ],
)
def test_invalid_replay_order_is_rejected(change, message):
    run = job(LINES[0], 3)
    replay_order = replay_order_of(simulate(run, NETWORK, shuffle=1)[0].events)
    simulate(replace(run, replay_order=replay_order))
    with pytest.raises(ConfigurationError, match=message):
        simulate(replace(run, replay_order=change(replay_order)))


def test_stored_order_without_marks_replays_crossing_requests_with_halves():
    run = job(LINES[0], 2, compute_seconds=1.0)
    results = simulate(run, NETWORK)
    event_log = unmarked(results[0].events)
    replayed = simulate(replace(run, replay_order=replay_order_of(event_log)))

    expected, _ = recursion(run, event_log, crossing_share=0.5)
    assert np.allclose(models(replayed), expected, rtol=0, atol=1e-14)
    assert not np.allclose(models(results), expected, rtol=0, atol=1e-3)
    assert replay_order_of(replayed[0].events) == replay_order_of(event_log)


def test_replay_order_of_another_seed_is_rejected():
    run = job(LINES[1], 4)
    replay_order = replay_order_of(simulate(run)[0].events)
    other = replace(
        run, problem=problems["nc"](4, seed=2, d=6, layers=2), replay_order=replay_order
    )
    with pytest.raises(ConfigurationError, match="this seed does not pair"):
        simulate(other)


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("channel", ["identity", "fp16"])
@pytest.mark.parametrize("graph", ["ring", "star"])
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_all_ranks(channel, graph, value):
    objective = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    variant = Variant.parse(f"asp / pairwise:{graph} / {channel} / layerwise / sgd:{GAM}")
    run = Run(variant, objective, 20, eval_every=1, compute_seconds=compute_times(1))
    with pytest.raises(Diverged, match="round") as error:
        simulate(run, NETWORK, shuffle=2)
    assert error.value.result.diverged == (1, 5)
    assert not np.isfinite(error.value.result.x).any()
    assert not np.isfinite(error.value.result.curve["loss"][-1])


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
@every_line
def test_zero_gradients_leave_the_model_unchanged(line):
    objective = problems["nc"](4, seed=0, sigma2=0.0, radius=0.0, layers=2)
    variant = Variant.parse(f"{line} / sgd:{GAM}")
    assert not models(simulate(Run(variant, objective, 5), NETWORK, shuffle=1)).any()


@pytest.mark.slow
@pytest.mark.sampled
@every_line
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    host = problems["nc"](4, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    variant = Variant.parse(f"{line} / sgd:{GAM}")
    here, there = (
        simulate(Run(variant, each, 8, compute_seconds=compute_times(2)), NETWORK, shuffle=2)
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())


def test_outer_optimizer_scales_the_pairwise_update():
    """An outer step size of 0.5 halves the updates of a single worker."""
    run = job(LINES[0], 1, 12)
    optimizers = Optimizers(SGD(GAM), SGD(0.5))
    half = simulate(replace(run, variant=replace(run.variant, optimizers=optimizers)))[0].x
    optimizers = Optimizers(SGD(GAM / 2), SGD(1))
    other = simulate(replace(run, variant=replace(run.variant, optimizers=optimizers)))[0].x
    assert np.allclose(half, other, rtol=0, atol=1e-14)


# ------------------------------------------------------------------------------- peer selection


@pytest.mark.slow
@pytest.mark.parametrize(("graph", "n"), [("ring", 8), ("complete", 5), ("star", 6), ("path", 2)])
def test_mean_pairing_matches_the_mixing_matrix(graph, n):
    (mean,) = Pairwise(graph).matrices(n)
    links = Pairwise(graph).adjacency(n)
    found, count = np.zeros((n, n)), 0
    for i, whom in enumerate(partners(links, 3, [4000] * n)):
        for j in whom:
            e = np.eye(n)[i] - np.eye(n)[j]
            w = np.eye(n) - np.outer(e, e) / 2
            assert np.allclose(w.T @ w, w)
            found, count = found + w, count + 1
    assert np.allclose(found / count, mean, rtol=0, atol=6e-3)
    assert np.allclose(mean.sum(axis=0), 1)
    assert np.array_equal(mean, mean.T)


@pytest.mark.parametrize(("graph", "n"), [("ring", 8), ("complete", 5), ("hypercube", 8)])
def test_where_degrees_are_equal_rho_is_that_of_a_random_edge(graph, n):
    links = Pairwise(graph).adjacency(n)
    laplacian = np.diag(links.sum(axis=1)) - links
    rho = 1 - np.linalg.eigvalsh(laplacian)[1] / links.sum()  # each edge is there twice
    assert np.isclose(contraction(Pairwise(graph).matrices(n)[0]), rho, rtol=0, atol=1e-12)


def test_peers_of_a_short_run_are_a_prefix_of_a_longer_run():
    links = Pairwise("complete").adjacency(7)
    long, short = partners(links, 5, [40] * 7), partners(links, 5, [12] * 7)
    assert all(np.array_equal(one[:12], two) for one, two in zip(long, short, strict=True))
    assert len({tuple(one) for one in long}) == 7
    assert partners(links, 6, [40] * 7)[0].tolist() != long[0].tolist()


def test_workers_choose_their_peers_independently():
    links = Pairwise("ring").adjacency(5)
    rounds = 2000
    chose_lower = [chosen == chosen.min() for chosen in partners(links, 5, [rounds] * 5)]
    correlations = np.corrcoef(chose_lower) - np.eye(5)
    assert np.abs(correlations).max() < 5 / np.sqrt(rounds)  # five standard errors


@pytest.mark.slow
@pytest.mark.parametrize("graph", ["ring", "complete"])
def test_heterogeneous_workers_are_unbiased_only_at_equal_speed(graph):
    objective = problems["het"](8, seed=0, sigma2=0.0, zeta2=1.0, spectrum=(0.5, 0.6, 0.8, 1.0))
    variant = Variant.parse(f"asp / pairwise:{graph} / identity / whole / sgd:0.02")
    run = Run(variant, objective, 250, compute_seconds=1.0)
    slow = replace(
        run,
        compute_seconds=lambda worker, step: 1.0 + 9 * (worker < 2),
        rounds_per_worker=(25, 25, *[250] * 6),
    )
    even, uneven = (simulate(one, NETWORK, shuffle=1)[0].curve for one in (run, slow))
    start = even["distance2"][0]
    assert even["distance2"][-1] < 0.02 * start
    assert even["consensus2"][-1] < 0.1
    assert uneven["distance2"][-1] > 3 * even["distance2"][-1]  # the fast ones count more


@pytest.mark.parametrize("sync", ["bsp", "local:2", "ssp:2"])
def test_bounded_staleness_is_rejected_with_a_remedy(sync):
    with pytest.raises(ConfigurationError, match="use asp or asp:period=4"):
        simulate(job(f"{sync} / pairwise:ring / identity / whole", 4))


@pytest.mark.parametrize(
    ("graph", "message"),
    [
        ("exponential", "is directed: use another graph"),
        ("one_peer_exponential", "is time-varying: use another graph"),
    ],
)
def test_static_undirected_graph_is_required(graph, message):
    with pytest.raises(ConfigurationError, match=message.replace(":", ".*:", 1)):
        simulate(job(f"asp / pairwise:{graph} / identity / whole", 8))


@pytest.mark.parametrize("channel", ["ef+topk:0.1", "diff+topk:0.1", "topk:0.1", "qsgd:4", "sign"])
def test_lossy_or_stateful_channels_are_rejected_with_a_remedy(channel):
    with pytest.raises(ConfigurationError, match="use (identity|allreduce)"):
        simulate(job(f"asp / pairwise:ring / {channel} / whole", 4))


def test_disconnected_graph_and_missing_inner_optimizer_are_rejected(tmp_path):
    path = tmp_path / "pieces.txt"
    path.write_text("0 1\n2 3\n", "utf-8")
    with pytest.raises(ConfigurationError, match=r"no edge joins \{0, 1\}, \{2, 3\}"):
        simulate(job(f"asp / pairwise:{path} / identity / whole", 4))
    line = "asp / pairwise:ring / identity / whole / none>sgd:0.1"
    with pytest.raises(ConfigurationError, match="inner optimizer"):
        simulate(Run(Variant.parse(line), problems["iso"](4, seed=0), 2))
