"""Small runs under many delivery orders, and the invariants of their event logs."""

from collections import Counter
from contextlib import contextmanager
from functools import cache

from mpiddl.comm.simulated import Network
from mpiddl.train import Run
from mpiddl.variant import Variant
from tests.mpiddl.cached_noise import with_cached_noise
from tests.sampling import sweep

NETWORK = Network(alpha=1e-5, beta=1e-9)
ORDERS = sweep(quick=8, full=200)
CLOCKS, D, LAYERS = 4, 6, 2

parse = cache(Variant.parse)


def job(line, n, ends=None):
    variant = parse(f"{line} / sgd:0.1")
    return Run(
        variant, with_cached_noise(n, D, LAYERS), CLOCKS, eval_every=2, rounds_per_worker=ends
    )


@contextmanager
def note_order(n, seed):
    """Add the failing delivery order to any exception."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"{n} workers, shuffle={seed}")
        raise


def orders():
    """Yield (workers, seed), with equally many delivery orders for 2 to 5 workers."""
    for index in range(ORDERS):
        yield 2 + index % 4, index // 4


def check_events(event_log, run):
    """Check that every push got one reply and that the staleness bound held."""
    s = run.variant.sync.staleness
    ends, found = dict(enumerate(run.worker_rounds)), 0
    for bucket, server in {(bucket, server) for bucket, server in event_log[:, :2].tolist()}:
        rows = event_log[(event_log[:, 0] == bucket) & (event_log[:, 1] == server)]
        found += len(rows)
        received = Counter()
        for _, _, _, worker, clock, delay, missing, *_ in rows.tolist():
            assert clock == received[worker]
            behind = [received[each] for each, end in ends.items() if received[each] < end]
            assert clock - min(behind) <= s
            assert 0 <= missing <= s
            assert 0 <= delay <= (2 * s + 1) * (len(ends) - 1)
            received[worker] += 1
        assert received == ends
    assert found == len(event_log)
    return int(event_log[:, 6].max())
