"""The warning about ranks that are not consecutive, on simulated ranks that are given hosts."""

import re
import warnings

import pytest

import mpiddl
from mpiddl.architecture import placement_check
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.train import rank_program

ROUND_ROBIN = "01010101"


def run_on(hosts, text, rounds=4, seed=0):
    """Return a run's advice about placement, and its bytes between `hosts`."""
    variant = mpiddl.Variant.parse(f"{text} / sgd:0.01")
    workers = len(hosts) - variant.architecture.servers
    job = mpiddl.Run(variant, mpiddl.problem("het", workers, seed), rounds, curve=False)

    def program(comm, engine):
        yield from rank_program(job, comm, engine)
        sent = comm.traffic.sent_to
        return sum(sent[peer].bytes for peer in sent if hosts[peer] != hosts[comm.rank])

    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        patch.setattr(SimulatedCommunicator, "hosts", hosts, raising=False)
        crossing = sum(Simulator(len(hosts), batched=False).run(program))
    return [str(one.message) for one in caught if "-ppn" in str(one.message)], crossing


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [ROUND_ROBIN, "012012", "01010", "001101"])
@pytest.mark.parametrize(
    "variant",
    [
        "bsp / allreduce",
        "bsp / allreduce:tree",
        "bsp / allreduce:hierarchical",
        "bsp / allreduce:recursive_doubling",
        "local:2 / allreduce:ring",
        "ssp:2 / allreduce:ring",
        "bsp / gossip:ring",
        "bsp / gossip:complete",
        "bsp / gossip:exponential",
        "asp / gossip:ring",
        "bsp / ps",
        "asp / ps:servers=2",
    ],
)
def test_one_warning_comes_exactly_if_consecutive_ranks_send_less(hosts, variant):
    messages, actual = run_on(hosts, variant)
    none, consecutive = run_on(sorted(hosts), variant)
    assert not none
    assert len(messages) == (actual > 1.1 * consecutive)
    for message in messages:
        assert f"{actual:,} bytes between hosts instead of {consecutive:,}" in message


def test_a_long_run_is_warned_once_and_before_its_end(monkeypatch):
    monkeypatch.setattr(placement_check, "ROUNDS", 4)
    (message,), _ = run_on("0101", "bsp / gossip:ring", rounds=10)
    assert re.search("-ppn.*--map-by", message)

    monkeypatch.setattr(placement_check.PlacementCheck, "close", lambda _: iter(()))
    assert run_on("0101", "bsp / gossip:ring", rounds=10)[0] == [message]


@pytest.mark.parametrize("variant", ["allreduce:group=2 / int8", "allreduce:gather=ring / int8"])
def test_the_advice_of_another_warning_is_not_repeated(variant):
    messages, _ = run_on(ROUND_ROBIN, f"bsp / {variant}")
    assert len(messages) == 1


@pytest.mark.slow
def test_random_partners_do_not_cause_a_warning(monkeypatch):
    def is_any_seed_warned():
        return any(run_on("0101", "asp / pairwise:complete", 32, seed)[0] for seed in range(16))

    assert not is_any_seed_warned()
    monkeypatch.setattr(placement_check, "MIN_SHARE_OF_ROUNDS", 0)
    assert is_any_seed_warned()
