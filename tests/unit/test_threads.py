"""Which threads keep a trainer from making a collective call on the world."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from mpiddl.runtime.threads import other_thread_may_call_mpi


def users_function(barrier):
    barrier.wait()


@pytest.mark.parametrize(
    ("target", "daemon", "expected"),
    [
        (threading.Barrier.wait, True, False),
        (threading.Barrier.wait, False, True),
        (users_function, True, True),
    ],
    ids=["a library's daemon", "a library's thread", "the user's daemon"],
)
def test_only_the_daemon_of_a_library_is_known_to_be_harmless(
    monkeypatch, target, daemon, expected
):
    barrier = threading.Barrier(2)
    thread = threading.Thread(target=target, args=[barrier], daemon=daemon)
    monkeypatch.setattr(threading, "enumerate", lambda: [threading.main_thread(), thread])
    thread.start()
    while not barrier.n_waiting:
        thread.join(0.001)

    found = other_thread_may_call_mpi()
    barrier.wait()
    thread.join()
    assert found == expected


def test_a_pool_counts_only_while_it_has_work(monkeypatch):
    barrier = threading.Barrier(2)
    with ThreadPoolExecutor(max_workers=1) as pool:
        thread = pool.submit(threading.current_thread).result()
        monkeypatch.setattr(threading, "enumerate", lambda: [threading.main_thread(), thread])

        pool.submit(barrier.wait)
        while not barrier.n_waiting:
            thread.join(0.001)
        counts_while_busy = other_thread_may_call_mpi()

        barrier.wait()
        for _ in range(3000):  # until it is back at its queue
            if not other_thread_may_call_mpi():
                break
            thread.join(0.01)
        assert counts_while_busy
        assert not other_thread_may_call_mpi()
