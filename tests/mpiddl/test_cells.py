"""All twelve taxonomy cells under random delivery orders, and their limiting cases."""

from functools import cache
from math import inf

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.mpiddl.cached_noise import with_cached_noise
from tests.mpiddl.delivery_orders import note_order
from tests.sampling import sweep

NETWORK = Network(alpha=1e-5, beta=1e-9)
WORKERS, CLOCKS, D, GAM = (2, 3, 4, 5), 3, 4, 0.1
ORDERS = sweep(quick=12, full=250)  # for each n
STEPS = 2 * CLOCKS
STALENESS = EVENT_FIELDS.index("staleness")
SYNCHRONOUS = [
    f"{sync} / {architecture}"
    for sync in ("bsp", "local:2")
    for architecture in ("allreduce", "ps:servers=1", "gossip:ring")
]
ASYNCHRONOUS = [
    "ssp:1 / allreduce:quorum=solo",
    "ssp:2 / allreduce:quorum=majority",
    "ssp:1 / ps:servers=1",
    "ssp:1 / gossip:ring",
    "asp / allreduce:quorum=solo",
    "asp / ps:servers=1",
    "asp / gossip:ring",
    "asp / pairwise:complete",
]
OTHERS = [  # further variants in the same cells
    "ssp:1 / allreduce",
    "bsp / ps:servers=1,backup=1",
    "local:2 / easgd:servers=1",
    "asp:period=2 / easgd:servers=1",
    "bsp / d2:ring",
    "bsp / dcd:ring",
    "bsp / ecd:ring",
    "bsp / tracking:ring",
    "bsp / push_sum:exponential",
]


parse = cache(Variant.parse)


def job(line, n, compute=0.0, **more):
    variant = parse(f"{line} / identity / whole / sgd:{GAM}")
    return Run(
        variant, with_cached_noise(n, D), CLOCKS, eval_every=CLOCKS, compute_seconds=compute, **more
    )


def pace(seed):
    """Return compute times that vary by worker and step."""

    times = np.random.default_rng(seed).exponential(0.1, (STEPS, max(WORKERS))).tolist()

    def seconds(worker, step):
        return times[step % STEPS][worker % max(WORKERS)]

    return seconds


def orders():
    """Yield (n, seed of a random order)."""
    for n in WORKERS:
        for seed in range(ORDERS):
            yield n, seed


@pytest.mark.slow
@pytest.mark.parametrize("line", SYNCHRONOUS)
def test_synchronous_runs_are_independent_of_delivery_order(line):
    expected = {n: [result.x for result in simulate(job(line, n))] for n in WORKERS}
    for n, seed in orders():
        with note_order(n, seed):
            found = simulate(job(line, n, compute=pace(seed)), NETWORK, shuffle=seed)
            for x, result in zip(expected[n], found, strict=True):
                assert np.array_equal(x, result.x)


@pytest.mark.slow
@pytest.mark.parametrize("line", ASYNCHRONOUS)
def test_asynchronous_runs_terminate_within_the_staleness_bound(line):
    oldest = 0
    for n, seed in orders():
        run = job(line, n, compute=pace(seed))
        with note_order(n, seed):
            results = simulate(run, NETWORK, shuffle=seed)
            staleness = results[0].events[:, STALENESS]
            assert -1 <= staleness.min()
            assert staleness.max() <= run.variant.sync.staleness
            oldest = max(oldest, int(staleness.max()))
            assert all(np.isfinite(result.x).all() for result in results)
            if seed % 25 == 0:  # timing-dependent choices are recorded
                replay_order = replay_order_of(results[0].events)
                again = simulate(
                    job(line, n, compute=pace(seed), replay_order=replay_order), NETWORK
                )
                for one, other in zip(results, again, strict=True):
                    assert np.array_equal(one.x, other.x)
    if "pairwise" not in line:  # no rank receives from all others there
        assert oldest == run.variant.sync.staleness or oldest >= CLOCKS - 1


@pytest.mark.parametrize("line", [*SYNCHRONOUS, *ASYNCHRONOUS, *OTHERS])
def test_one_worker_is_serial_sgd(line):
    if line in ("bsp / ps:servers=1,backup=1", "ssp:1 / allreduce"):
        pytest.skip("backup needs two workers; pipelining delays even one worker's gradients")
    run = job(line, 1)
    x, g = run.problem.start(), np.empty(D)
    steps = run.variant.sync.period * CLOCKS
    for step in range(steps):
        for _ in run.problem.gradient(x, run.problem.batch(0, step), g):
            pass
        x -= GAM * g
    found = simulate(run)[0].x
    if "easgd" in line:  # pulled back to the centre
        assert not np.array_equal(found, x)
    else:
        assert np.allclose(found, x, rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("n", [1, 2, 3, 5, 8])
@pytest.mark.parametrize("architecture", ["allreduce", "ps", "ps:servers=1", "gossip:ring"])
@pytest.mark.parametrize("sync", ["local:1", "ssp:0", "post_local:1,after=2", "growing:1,every=1"])
def test_period_one_and_staleness_zero_equal_bsp(sync, architecture, n):
    one, other = (simulate(job(f"{which} / {architecture}", n)) for which in ("bsp", sync))
    for result, same in zip(one, other, strict=True):
        if architecture == "gossip:ring" or sync == "ssp:0":
            assert np.array_equal(result.x, same.x)
        else:  # the step is taken before or after the mean
            assert np.allclose(result.x, same.x, rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("line", ASYNCHRONOUS)
def test_virtual_time_is_reproducible(line):
    one, other = (simulate(job(line, 5, compute=pace(3)), NETWORK) for _ in range(2))
    assert one[0].curve.rows == other[0].curve.rows
    assert all(np.array_equal(a.x, b.x) for a, b in zip(one, other, strict=True))


@pytest.mark.slow
@pytest.mark.parametrize("line", [*SYNCHRONOUS, *ASYNCHRONOUS, *OTHERS])
def test_runs_on_256_ranks_are_reproducible(line):
    one, other = (simulate(job(line, 256, compute=pace(3)), NETWORK) for _ in range(2))
    assert one[0].curve.rows == other[0].curve.rows
    assert all(np.array_equal(a.x, b.x) for a, b in zip(one, other, strict=True))


@pytest.mark.parametrize("line", [one for one in ASYNCHRONOUS if one.startswith("asp")])
def test_asp_produces_stale_reads(line):
    def slow(worker, step):
        return 1.0 if worker == 0 else 0.01

    run = job(line, 3, compute=slow)
    assert run.variant.sync.staleness == inf
    assert simulate(run, NETWORK)[0].events[:, STALENESS].max() >= ("pairwise" not in line)
