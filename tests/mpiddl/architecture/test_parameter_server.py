"""Parameter servers: sharding, synchronization, replies and replay."""

from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from itertools import pairwise

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpiddl.architecture.shards import shards
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Deadlock, Diverged, ProtocolError
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.layout import intersect
from mpiddl.problems import problem, problems
from mpiddl.synchronization.ssp import SSP
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.absences import pushes_of
from theory.communication.cost import parameter_server

NETWORK = Network(alpha=1e-5, beta=1e-9)
GAM = 0.125
MODEL = ("loss", "grad_norm2", "consensus2", "distance2", "accuracy")
BUCKET, SERVER, CHOICE, WORKER, CLOCK, DELAY, STALENESS, UP, DOWN = range(len(EVENT_FIELDS))


def job(line, workers=4, clocks=12, **options):
    made = problem("nc", workers, seed=3, d=12, layers=3, zeta2=0.5)
    return Run(Variant.parse(f"{line} / sgd:{GAM}"), made, clocks, eval_every=1, **options)


def models(line, workers=4, clocks=12, **options):
    return [one.x for one in simulate(job(line, workers, clocks, **options), NETWORK)[:workers]]


def curves_agree(one, other, columns=MODEL):
    return all(np.array_equal(one[name], other[name], equal_nan=True) for name in columns)


# ------------------------------------------------------------------------------------- shards


def holdings(sizes, servers):
    """Entries that each server holds of consecutive buckets, one (servers,) per bucket."""
    ends = np.cumsum([0, *sizes])
    for start, stop in pairwise(map(int, ends)):
        held = np.zeros(servers, int)
        for shard in shards(slice(start, stop), servers, servers):
            held[shard.server] = shard.part.stop - shard.part.start
        yield held


@pytest.mark.slow
@given(st.lists(st.integers(1, 40), min_size=1, max_size=9), st.integers(1, 12))
def test_shards_are_a_balanced_partition(sizes, servers):
    total = np.zeros(servers, int)
    for size, held in zip(sizes, holdings(sizes, servers), strict=True):
        assert held.sum() == size
        assert held.max() - held.min() <= 1
        assert np.count_nonzero(held) == min(size, servers)
        total += held
    assert total.max() - total.min() <= 1


@given(st.integers(0, 30), st.integers(1, 40), st.integers(1, 12))
def test_shards_are_contiguous_on_the_last_ranks(start, size, servers):
    found = shards(slice(start, start + size), servers, 20)
    cut = sorted((shard.part.start, shard.part.stop) for shard in found)
    assert cut[0][0] == 0
    assert cut[-1][1] == size
    assert all(one[1] == next_[0] for one, next_ in pairwise(cut))
    assert all(shard.rank == 20 - servers + shard.server for shard in found)


@pytest.mark.parametrize("servers", [1, 2, 3, 5])
def test_one_large_layer_and_ten_small_ones_are_shared_evenly(servers):
    for sizes in ([10**6, *[10] * 10], [*[10] * 10, 10**6], [3, 1] * 20):
        total = sum(holdings(sizes, servers))
        assert total.max() <= 1.1 * total.min()


def test_layer_slices_of_a_shard():
    layers = (slice(0, 5), slice(5, 6), slice(6, 12))
    assert intersect(layers, slice(0, 12)) == layers
    assert intersect(layers, slice(3, 8)) == (slice(0, 2), slice(2, 3), slice(3, 5))
    assert intersect(layers, slice(5, 6)) == (slice(0, 1),)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("servers", [1, 2, 3, 5, 20])
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
def test_server_count_balances_traffic_and_preserves_the_result(servers, plan):
    results = simulate(job(f"bsp / ps:servers={servers} / identity / {plan}"), NETWORK)
    event_log = results[0].events
    for column in (UP, DOWN):
        at = np.bincount(event_log[:, SERVER], event_log[:, column])
        assert np.count_nonzero(at) == min(servers, 12)
        if servers <= 3:  # 12 entries can be shared evenly
            assert at.max() <= 1.1 * at.min()
    expected = models(f"bsp / allreduce:naive / identity / {plan}")
    for result, x in zip(results[:4], expected, strict=True):
        assert np.array_equal(result.x, x)


# ---------------------------------------------------------------------------------- synchronous

SYNCHRONOUS = [
    ("bsp", "identity", "sgd:0.125"),
    ("ssp:0", "identity", "sgd:0.125"),
    ("local:3", "identity", "sgd:0.125"),
    ("local:2", "identity", "sgd:0.1>adam:0.01"),
    ("bsp", "identity", "none>momentum:0.05"),
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("n", [1, 2, 3, 5, 8])
@pytest.mark.parametrize("servers", ["ps", "ps:servers=1", "ps:servers=3", "ps:servers=40"])
@pytest.mark.parametrize(("sync", "compression", "optimizer_spec"), SYNCHRONOUS)
def test_synchronous_server_is_bitwise_identical_to_naive_allreduce(
    n, servers, sync, compression, optimizer_spec
):
    made = problem("nc", n, seed=3, d=12, layers=3, zeta2=0.5)
    results = [
        simulate(
            Run(
                Variant.parse(f"{sync} / {whom} / {compression} / layerwise / {optimizer_spec}"),
                made,
                6,
            )
        )
        for whom in ("allreduce:naive", servers)
    ]
    for worker in range(n):
        assert np.array_equal(results[0][worker].x, results[1][worker].x)


@pytest.mark.slow
@pytest.mark.parametrize(
    "compression", ["sign", "ef+topk:0.2", "qsgd:4", "ef+sign", "diff+topk:0.3"]
)
def test_one_server_matches_compressed_allreduce(compression):
    line = f"bsp / {{}} / {compression} / layerwise"
    ours, theirs = (models(line.format(whom)) for whom in ("ps:servers=1", "allreduce"))
    assert np.array_equal(ours, theirs)


@pytest.mark.slow
@pytest.mark.parametrize("servers", ["ps", "ps:servers=1", "ps:servers=2"])
@pytest.mark.parametrize("sync", ["bsp", "asp", "ssp:2", "local:1"])
def test_one_worker_is_bitwise_identical_to_serial_sgd(servers, sync):
    run = job(f"{sync} / {servers} / identity / layerwise", 1)
    x, g = run.problem.start(), run.problem.start()
    for step in range(run.rounds):
        for _ in run.problem.gradient(x, run.problem.batch(0, step), g):
            pass
        x -= GAM * g
    assert np.array_equal(simulate(run, NETWORK)[0].x, x)


@pytest.mark.parametrize("servers", ["ps:servers=1", "ps", "ps:servers=2"])
def test_mean_excludes_finished_workers(servers):
    ends = (12, 6, 9, 12)
    run = job(f"bsp / {servers} / identity / whole", rounds_per_worker=ends)
    x, g = run.problem.start(), run.problem.start()
    for clock in range(12):
        total, active = np.zeros_like(x), [w for w in range(4) if clock < ends[w]]
        for worker in active:
            for _ in run.problem.gradient(x, run.problem.batch(worker, clock), g):
                pass
            total += g
        x = x - GAM * (total / len(active))
    results = simulate(run, NETWORK, shuffle=1)
    assert np.array_equal(results[0].x, x)
    assert Counter(results[0].events[:, WORKER].tolist())[1] == 6 * len(
        set(results[0].events[:, SERVER].tolist())
    )


def test_layerwise_optimizers_work_on_one_server():
    made = problem("nc", 3, seed=3, d=12, layers=3)
    ours, theirs = (
        simulate(Run(Variant.parse(f"bsp / {whom} / identity / whole / lars:0.1"), made, 6))
        for whom in ("ps:servers=1", "allreduce:naive")
    )
    assert np.array_equal(ours[0].x, theirs[0].x)


# --------------------------------------------------------------------------------- asynchronous


def from_event_log(run, event_log):
    """Return every model of one server: x_{t+1} = x_t - gam/n g(x_{t - delay})."""
    x = [run.problem.start()]
    for t, (_, _, _, worker, clock, delay, *_) in enumerate(event_log.tolist()):
        g = np.empty_like(x[0])
        for _ in run.problem.gradient(x[t - delay], run.problem.batch(worker, clock), g):
            pass
        x.append(x[t] - GAM * (g / run.problem.workers))
    return x


@pytest.mark.slow
@pytest.mark.parametrize("sync", ["asp", "ssp:1", "ssp:3"])
@pytest.mark.parametrize("n", [2, 4])
def test_gradient_delays_match_the_event_log(sync, n):
    run = job(f"{sync} / ps:servers=1 / identity / whole", n)
    results = simulate(run, NETWORK, shuffle=5)
    event_log = results[0].events
    assert len(event_log) == n * run.rounds
    assert event_log[:, DELAY].any()
    x = from_event_log(run, event_log)
    curve = results[0].curve
    expected = [run.problem.loss(x[n * clock]) for clock in range(run.rounds + 1)]
    assert np.allclose(curve["loss"], expected, rtol=0, atol=1e-14)
    event_log[3, DELAY] += 1 if event_log[3, DELAY] < 3 else -1  # negative control: a wrong delay
    assert not np.allclose(from_event_log(run, event_log)[-1], x[-1], rtol=0, atol=1e-10)


def distances(event_log, ends):
    """Return each worker's lead over the slowest active worker at every push."""
    for bucket, server in {(bucket, server) for bucket, server in event_log[:, :2].tolist()}:
        received = [0] * len(ends)
        for row in event_log[(event_log[:, BUCKET] == bucket) & (event_log[:, SERVER] == server)]:
            behind = [h for h, end in zip(received, ends, strict=True) if h < end]
            yield int(row[CLOCK] - min(behind))
            received[row[WORKER]] += 1


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("s", [0, 1, 3])
@pytest.mark.parametrize("ends", [None, (12, 6, 12, 12), (12, 12, 6, 12)])
@pytest.mark.parametrize("servers", ["ps", "ps:servers=2"])
def test_lead_over_a_straggler_respects_the_staleness_bound(s, ends, servers):
    slow = 0.05
    run = job(
        f"ssp:{s} / {servers} / identity / layerwise",
        compute_seconds=lambda worker, step: slow if worker == 2 else 1e-3,
        rounds_per_worker=ends,
    )
    result = simulate(run, NETWORK)[0]
    event_log, clocks = pushes_of(result), run.worker_rounds
    assert max(distances(event_log, clocks)) == s == event_log[:, STALENESS].max()
    assert event_log[:, STALENESS].min() >= 0
    assert event_log[:, DELAY].max() <= (2 * s + 1) * 3 * (s > 0)
    alone = 12 - clocks[2] - s if clocks[2] < 12 else 0  # rounds after the straggler finishes
    last = slow * clocks[2] + 1e-3 * alone
    assert last <= result.curve["seconds"][-1] <= last + 2e-3


def test_fast_workers_finish_early_under_asp():
    run = job(
        "asp / ps:servers=1 / identity / whole",
        compute_seconds=lambda worker, step: 0.05 if worker == 2 else 1e-3,
    )
    result = simulate(run, NETWORK)[0]
    assert result.events[-11:, WORKER].tolist() == [2] * 11
    assert max(distances(result.events, run.worker_rounds)) > 3
    assert result.events[:, DELAY].sum() <= 3 * len(result.events)


def test_staleness_violation_is_detected(monkeypatch):
    run = job("ssp:1 / ps / identity / whole", compute_seconds=lambda worker, step: float(worker))
    simulate(run, NETWORK)
    monkeypatch.setattr(SSP, "required_round", lambda self, clock: -1)
    with pytest.raises(ProtocolError, match=r"staleness \d+ of worker \d+ violates ssp:1"):
        simulate(run, NETWORK)


# -------------------------------------------------------------------------------------- replies


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("down", ["diff+topk:0.3", "diff+sign", "diff+qsgd:4", "fp16", "qsgd:64"])
@pytest.mark.parametrize("sync", ["bsp", "ssp:2"])
@pytest.mark.parametrize("servers", [0, 2])
def test_downlink_compression_error_and_traffic(down, sync, servers):
    line = f"{sync} / ps:servers={servers},down={down} / identity / whole"
    assert str(Variant.parse(f"{line} / sgd:0.125")).split(" / ")[1].endswith(f"down={down}")
    exact, coded = (
        simulate(job(text, clocks=40), NETWORK)
        for text in (line.replace(f",down={down}", ""), line)
    )
    for one, other in zip(exact[:4], coded[:4], strict=True):
        assert not np.array_equal(one.x, other.x)
        assert np.allclose(one.x, other.x, rtol=0, atol=0.1)
    full, short = (each[0].events[:, DOWN].sum() for each in (exact, coded))
    assert short < full
    assert np.array_equal(exact[0].events[:, UP], coded[0].events[:, UP])


@pytest.mark.parametrize("down", ["identity", "diff+topk:0.3", "diff+sign"])
def test_references_start_at_the_initial_model(down):
    run = job(f"bsp / ps:servers=2,down={down} / identity / whole", clocks=3)
    start = run.problem.start()
    assert start.any()
    still = replace(run, variant=Variant.parse(str(run.variant).replace("0.125", "1e-300")))
    assert all(np.array_equal(one.x, start) for one in simulate(still)[:4])


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("sync", ["bsp", "local:2", "ssp:1", "asp"])
@pytest.mark.parametrize("servers", ["ps", "ps:servers=2"])
@pytest.mark.parametrize("compression", ["identity", "ef+topk:0.2", "diff+topk:0.2", "qsgd:4"])
@pytest.mark.parametrize("down", ["identity", "topk:0.3", "diff+topk:0.3", "diff+sign"])
def test_non_finite_value_stops_all_ranks(sync, servers, compression, down, monkeypatch):
    text = f"{servers}{',' if '=' in servers else ':'}down={down}"
    run = job(f"{sync} / {text} / {compression} / layerwise", 3, clocks=8)
    kind = type(run.problem)
    batch = kind.batch

    def poisoned(self, worker, step):
        found = batch(self, worker, step)
        if (worker, step) == (1, 3):
            found[5] = np.inf
        return found

    monkeypatch.setattr(kind, "batch", poisoned)
    with pytest.raises(Diverged, match="rank 1 .* round") as error:
        simulate(run, NETWORK, shuffle=2)
    result = error.value.result
    assert result.diverged == (1, 3 // run.variant.sync.period)
    assert np.isnan(result.curve["loss"][-1])
    assert not np.isfinite(result.x).all()
    assert np.isfinite(result.curve["loss"][0])


# --------------------------------------------------------------------------------------- replay

AGAIN = [
    "asp / ps / identity / layerwise",
    "asp / ps:servers=2 / ef+topk:0.2 / whole",
    "ssp:2 / ps:servers=3,down=diff+topk:0.3 / qsgd:4 / layerwise",
    "ssp:1 / ps / diff+sign / whole",
]


def by_server(event_log):
    return event_log[np.lexsort((event_log[:, SERVER], event_log[:, BUCKET]))]  # keeps their order


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", AGAIN)
@pytest.mark.parametrize("ends", [None, (12, 5, 12)])
def test_replay_reproduces_a_run_on_another_network(line, ends):
    first = job(line, 3, rounds_per_worker=ends)
    once = simulate(first, NETWORK, shuffle=1)
    replay_order = replay_order_of(once[0].events)
    again = simulate(replace(first, replay_order=replay_order), Network(1e-3, 1e-6), shuffle=9)
    assert curves_agree(once[0].curve, again[0].curve)
    assert all(np.array_equal(a.x, b.x) for a, b in zip(once, again, strict=True))
    assert np.array_equal(by_server(once[0].events), by_server(again[0].events))
    if line.startswith("asp"):  # the order differs without the script
        assert not curves_agree(once[0].curve, simulate(first, NETWORK, shuffle=9)[0].curve)


def orders(draw, clocks, places):
    """Generate a replay order per server: a permutation of all workers' pushes."""
    pushes = [worker for worker, end in enumerate(clocks) for _ in range(end)]
    return {(0, place): draw(st.permutations(pushes)) for place in range(places)}


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.data())
def test_replay_scripts_are_rejected_iff_they_deadlock(data):
    sync = data.draw(st.sampled_from(["asp", "ssp:1", "ssp:2"]))
    servers = data.draw(st.integers(1, 2))
    ends = data.draw(st.sampled_from([(3, 3), (3, 1), (2, 2, 2), (1, 2, 3)]))
    run = job(
        f"{sync} / ps:servers={servers} / identity / whole",
        len(ends),
        max(ends),
        rounds_per_worker=ends,
    )
    run = replace(run, replay_order=orders(data.draw, ends, servers))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpiddl.architecture.replay.is_replayable", lambda *_: True)
        try:
            simulate(run)
            deadlock = False
        except Deadlock:
            deadlock = True
    with pytest.raises(ConfigurationError, match="would deadlock") if deadlock else nullcontext():
        simulate(run)


# ------------------------------------------------------------------------------------ costs


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("n", [1, 2, 3, 4, 8])
@pytest.mark.parametrize("servers", [None, 1, 2, 3, 20])
@pytest.mark.parametrize("sync", ["bsp", "asp", "ssp:2"])
def test_traffic_matches_the_cost_model(n, servers, sync):
    text = "ps" if servers is None else f"ps:servers={servers}"
    curve = simulate(job(f"{sync} / {text} / identity / layerwise", n), NETWORK)[0].curve
    cost = parameter_server(servers).at(n=n, b=4, w=8)  # 3 layers of 4 entries
    assert curve["messages"][-1] == 12 * 3 * cost.messages
    assert curve["bytes"][-1] == 12 * 3 * cost.bytes
    if sync == "bsp":
        assert curve["bytes"].tolist() == [3 * cost.bytes * clock for clock in range(13)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("n", "servers"), [(1, None), (2, None), (4, None), (12, None), (4, 1), (4, 2), (6, 3)]
)
def test_round_time_matches_the_cost_model(n, servers):
    network, trace = Network(2.0**-16, 2.0**-30), []
    text = "ps" if servers is None else f"ps:servers={servers}"
    run = job(f"bsp / {text} / identity / whole", n, clocks=1, compute_seconds=2.0**-10)
    simulate(run, network, trace=trace)
    cost = parameter_server(servers).at(
        n=n, b=12, w=8, latency=network.alpha, byte_time=network.beta
    )
    assert max(span.end for span in trace) == 2.0**-10 + cost.time
    assert sum(span.kind == "transfer" for span in trace) == cost.messages


# ----------------------------------------------------------------------------------- validation


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / ps:servers=-1 / identity / whole / sgd:0.1", "at least 0"),
        ("bsp / ps:servers=1.5 / identity / whole / sgd:0.1", "an integer"),
        ("bsp / ps:2 / identity / whole / sgd:0.1", "servers, down"),
        ("bsp / ps:down=ef+topk:0.1 / identity / whole / sgd:0.1", r"down=diff\+topk:0.1"),
        ("bsp / ps:down=morse / identity / whole / sgd:0.1", "morse"),
        ("bsp / ps:servers=4 / identity / whole / sgd:0.1", "every rank is both worker and server"),
        ("bsp / ps:servers=2 / identity / whole / lars:0.1", "servers=1"),
        ("bsp / ps / identity / whole / none>lamb:0.1", "servers=1"),
        ("bsp / ps / ef+topk:0.1 / whole / none>sgd:0.1", "requires an inner optimizer"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    def refused():
        variant = Variant.parse(line)
        workers = 4 - variant.architecture.servers or 4
        variant.check(problems["nc"](workers, seed=0), 4)

    with pytest.raises(ConfigurationError, match=message):
        refused()


def test_invalid_scripts_and_ends_are_rejected():
    run = job("asp / ps:servers=1 / identity / whole", 2, clocks=2)
    elsewhere = job("bsp / allreduce / identity / whole", 2, clocks=2)
    for wrong, message in [
        (replace(run, replay_order={(0, 0): [0, 1, 0]}), "does not match the round counts"),
        (replace(run, replay_order={(1, 0): [0, 1, 0, 1]}), "bucket 0 on server 0"),
        (replace(run, replay_order={(0, 0): [0, 1, 0.0, 1]}), "must be integers, got 0.0"),
        (replace(run, rounds_per_worker=(2, 3)), "workers 1 to 2 rounds"),
        (replace(run, rounds_per_worker=(2,)), "2 workers"),
        (replace(run, rounds_per_worker=(2, 1.0)), "an integer"),
        (replace(elsewhere, replay_order={}), "is deterministic"),
        (replace(elsewhere, rounds_per_worker=(2, 1)), "use ps"),
    ]:
        with pytest.raises(ConfigurationError, match=message):
            simulate(wrong)
