"""Groups in a job of four ranks, which pretend to be on two hosts; test_launch.py starts it."""

import re
import warnings
from copy import deepcopy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import mpiddl
from mpiddl.architecture.placement_check import ROUNDS
from mpiddl.arrays import BLOCK_ENTRIES
from mpiddl.comm import mpi
from mpiddl.examples import host_as_worker
from mpiddl.pytorch import DistributedOptimizer
from mpiddl_extras.pytorch.bypass import Bypass
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD, seeded, values
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network
from tests.mpiddl_extras.launch.scripts.in_process import call

pytestmark = pytest.mark.filterwarnings("error:the replicas", "error:load_state_dict does not")
UNGROUPED = "bsp / allreduce:auto / int8"
GROUPED = "bsp / allreduce:auto,group=2 / int8"


@pytest.fixture
def place(monkeypatch):
    """Return a function that puts rank r on the host `hosts[r]`."""

    def on_hosts(hosts):
        monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(int(hosts[RANK])))

    return on_hosts


def are_equal(first, second):
    return all(map(torch.equal, first, second))


def traffic_warnings(variant):
    """Return the warnings of all ranks, and the bytes between hosts over those of dense means."""
    layers = {name: np.zeros(4096, np.float32) for name in "ab"}
    gradient = {name: np.random.default_rng(RANK).random(4096, np.float32) for name in "ab"}
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with mpiddl.Trainer(layers, f"{variant} / layerwise") as trainer:
            for _ in range(3):
                trainer.step(gradient)
            comm = trainer._comm
            remote = set(range(comm.size)) - comm.local_ranks
            sent = sum(comm.traffic.sent_to[peer].bytes for peer in remote)
    dense = 3 * 2 * sum(layer.nbytes for layer in layers.values())
    return WORLD.allreduce([str(one.message) for one in caught]), WORLD.allreduce(sent) / dense


@pytest.mark.parametrize("channel", ["identity", "fp16", "int8", "ef+sign"])
@pytest.mark.parametrize(
    "form", ["auto", "auto,reduce=gather", "auto,gather=ring,reduce=gather", "auto,group=2"]
)
def test_one_warning_comes_exactly_if_more_bytes_cross_between_hosts(place, form, channel):
    place("0011")
    messages, ratio = traffic_warnings(f"bsp / allreduce:{form} / {channel}")
    assert len(messages) == (ratio > 1)
    for message in messages:
        assert f"about {ratio:.1f} times" in message
        assert "allreduce:auto,group=2" in message
    if "group" in form:
        share = {"identity": 1, "fp16": 1 / 2, "int8": 1 / 4, "ef+sign": 1 / 32}[channel]
        assert ratio == pytest.approx(share, rel=0.02)


@pytest.mark.parametrize(
    ("hosts", "architecture", "expected"),
    [
        ("0011", "allreduce:group=4", "spans hosts.*group=2"),
        ("0101", "allreduce:group=2", "spans hosts.*place G consecutive ranks"),
        ("0123", "allreduce:group=2", "spans hosts.*omit"),
        ("0001", "allreduce", "between hosts.*place G consecutive ranks"),
        ("0011", "dynamic:0", "between hosts.*group=2.*needs allreduce"),
        ("0000", "allreduce:group=2", ""),
        ("0123", "allreduce:auto", ""),
    ],
)
def test_the_remedy_fits_the_placement(place, hosts, architecture, expected):
    place(hosts)
    messages, _ = traffic_warnings(f"bsp / {architecture} / fp16")
    assert len(messages) == bool(expected)
    assert re.search(expected, "".join(messages))


def train_with_trainer(variant):
    with mpiddl.Trainer(np.zeros(64), variant) as trainer:
        for _ in range(ROUNDS + 4):
            trainer.step(np.ones(64))


def train_with_run(variant):
    mpiddl.run(mpiddl.Run(variant, mpiddl.problem("het", 4), 4))


def train_with_optimizer(variant):
    model = nn.Linear(8, 8)
    with DistributedOptimizer(model, torch.optim.SGD(model.parameters()), variant) as optimizer:
        for _ in range(4):
            optimizer.zero_grad()
            model(torch.ones(8)).sum().backward()
            optimizer.step()


@pytest.mark.parametrize("train", [train_with_trainer, train_with_run, train_with_optimizer])
@pytest.mark.parametrize(
    ("hosts", "variant", "expected"),
    [
        ("0101", "bsp / allreduce", 1),
        ("0101", "local:2 / gossip:ring", 1),
        ("0101", "bsp / allreduce:auto", 0),
        ("0101", "bsp / ps", 0),
        ("0011", "bsp / allreduce", 0),
    ],
)
def test_round_robin_ranks_are_reported_if_they_cost_more(place, train, hosts, variant, expected):
    place(hosts)
    with warnings.catch_warnings(record=True, action="always") as caught:
        train(variant)
    assert WORLD.allreduce(sum("-ppn" in str(one.message) for one in caught)) == expected


def test_a_warm_up_is_not_judged(place):
    place("0011")
    assert not traffic_warnings("bsp / allreduce:auto / ef+after:2*sign")[0]
    (message,), _ = traffic_warnings("bsp / allreduce:auto / after:2*fp16")
    assert "about 1.1 times" in message


def test_a_run_equals_its_simulation():
    variant = "ssp:2 / allreduce:auto,group=2 / ef+qsgd:4 / layerwise"
    job = mpiddl.Run(variant, mpiddl.problem("nc", 4, layers=3, zeta2=0.5), 8)
    assert np.array_equal(mpiddl.run(job).x, mpiddl.simulate(job)[RANK].x)


@pytest.mark.parametrize("architecture", ["allreduce", "ps", "gossip:ring"])
@pytest.mark.parametrize("sync", ["bsp", "local:4", "ssp:2", "asp"])
def test_the_example_makes_a_host_one_worker(sync, architecture):
    if (sync, architecture) == ("asp", "allreduce"):
        architecture += ":quorum=solo"
    variant = f"{sync} / {architecture}"
    host = WORLD.Split(RANK // 2)
    models = WORLD.allgather(host_as_worker.train(variant, WORLD, host)[0])
    host.Free()

    assert models[::2] == models[1::2]
    # The hosts' targets are 0.5 and 2.5. Without synchrony, the one that ends last has more weight.
    tolerance = 1.1 if mpiddl.Variant.parse(variant).timing_dependent else 0.01
    assert models == pytest.approx([1.5] * 4, abs=tolerance)


def launched(variant, start=0, stop=7, saved=None):
    """Return the final weights, and this rank's state dicts before closing."""

    def script():
        model = DDP(network(nn.Linear(12, 256), nn.Linear(256, 12)))
        optimizer = torch.optim.AdamW(model.parameters(), 0.01)
        if saved:
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(deepcopy(saved[1]))
        for x in batches(7)[start:stop]:
            optimizer.zero_grad()
            loss(model, x).backward()
            optimizer.step()
        return model, deepcopy([model.state_dict(), optimizer.state_dict()])

    model, states = call(seeded(script), "--variant", variant)
    return values([model]), states


@pytest.mark.parametrize("architecture", ["ps:group=2", "gossip:complete,group=2"])
def test_launched_groups_average_like_all_reduce(architecture):
    found, _ = launched(f"local:2 / {architecture}")
    torch.testing.assert_close(found, launched("local:2 / allreduce")[0])


@pytest.mark.parametrize(
    "variant",
    ["bsp / ps:group=2", "local:2 / ps:servers=1,group=3", "bsp / gossip:complete,group=2"],
)
def test_a_trainer_in_groups_works_in_the_memory_of_long_vectors(variant):
    gradient = np.linspace(0, 1, 4 * BLOCK_ENTRIES)
    with mpiddl.Trainer(np.zeros_like(gradient), f"{variant} / sgd:1") as trainer:
        for _ in range(4 if trainer.is_worker else 0):
            trainer.step(RANK * gradient)
    assert np.allclose(trainer.params, -4 * (trainer.workers - 1) / 2 * gradient)


def test_every_rank_learns_that_a_member_of_a_group_has_closed_early():
    def train():
        with mpiddl.Trainer(np.zeros(8), "bsp / ps:servers=1,group=3") as trainer:
            for _ in range((4, 2, 4, 0)[RANK]):
                trainer.step(np.ones(8))

    with pytest.raises(mpiddl.ConfigurationError, match=r"rank 1 called close\(\) after 2 rounds"):
        train()


def test_int8_groups_by_name_and_reports_hosts_that_fit_no_group(place, capsys):
    ungrouped, _ = launched(UNGROUPED)
    grouped, _ = launched(GROUPED)
    assert not are_equal(grouped, ungrouped)
    for hosts in "0000", "0123", "0001", "0011":
        place(hosts)
        assert are_equal(launched("int8")[0], grouped if hosts == "0011" else ungrouped), hosts
        notices = capsys.readouterr().err.count("no group size fits")
        assert WORLD.allreduce(notices) == (hosts == "0001")
    assert are_equal(launched(UNGROUPED)[0], ungrouped)


@pytest.mark.parametrize("variant", ["int8", "auto:int8"])
@pytest.mark.parametrize(("before", "after"), [("0011", "0000"), ("0000", "0011")])
def test_a_state_resumes_in_the_form_in_which_it_was_saved(place, capsys, variant, before, after):
    place(before)
    whole, _ = launched(variant)
    _, saved = launched(variant, stop=3)
    place(after)
    assert are_equal(launched(variant, start=3, saved=saved)[0], whole)
    suitable = GROUPED if after == "0011" else UNGROUPED
    assert f'pass --variant "{suitable}"' in WORLD.bcast(capsys.readouterr().err)
    assert not are_equal(launched(variant)[0], whole)


@pytest.mark.parametrize(
    "variant",
    [
        "bsp / allreduce:auto,group=2 / ef+powersgd:2 / layerwise",
        "local:2 / allreduce:reduce=scatter,group=2 / ef:0.9+topk:0.1*sign",
        "ssp:1 / allreduce:group=2 / ef+int8 / layerwise",
        "post_local:2,after=2 / allreduce:group=2",
        "local:2 / ps:down=diff+int8,group=2 / ef+topk:0.1 / layerwise",
        "bsp / gossip:ring,gamma=0.3,group=2 / diff+int8",
    ],
)
def test_state_dicts_resume_exactly(place, variant):
    place("0011")
    _, saved = launched(variant, stop=3)
    assert are_equal(launched(variant, start=3, saved=saved)[0], launched(variant)[0])


@pytest.mark.parametrize(
    ("variant", "percentage"),
    [
        ("dense", 100),
        ("int8", 100 / 8),  # of float64
        ("auto:int8", (100 + 6 * 100 / 8) / 7),
        # Four vectors cross in a step. With a dedicated server, the final sum crosses and returns.
        ("bsp / ps", 100 * (7 * 4) / 14),
        ("bsp / ps:group=2", 100),
        ("bsp / ps:servers=1", 100 * (7 * 4 + 2) / 14),
    ],
)
def test_the_summary_has_the_bytes_between_hosts(place, capsys, variant, percentage):
    def script():
        model = DDP(network(nn.Linear(12, 4096), nn.Linear(4096, 12)))
        optimizer = torch.optim.SGD(model.parameters(), 0.001)
        for x in batches(7):
            optimizer.zero_grad()
            loss(model, x).backward()
            optimizer.step()

    place("0011")
    call(seeded(script), "--variant", variant)
    line = WORLD.bcast(capsys.readouterr().err)
    (found,) = re.findall(r"bytes between hosts in all \((\S+) % of dense", line)
    assert float(found) == pytest.approx(percentage, abs=1)


def undelivered_after_a_spike(reduce):
    """Return how far the delivered means stay from the sum of all exact ones."""
    model = nn.ParameterList(torch.zeros(8, dtype=torch.float64) for _ in range(3))
    gradients = torch.from_numpy(np.random.default_rng(0).normal(size=(14, WORLD.size, 3, 8)))
    gradients[5, 3, 1] *= 1000  # on a rank that leads no group, after its first bucket has left
    gradients[7:] = 0  # the residuals drain

    variant = f"bsp / allreduce:reduce={reduce},group=2 / ef+topk:0.5 / layerwise"
    with DistributedOptimizer(model, torch.optim.SGD(model.parameters(), 1), variant) as optimizer:
        for gradient in gradients[:, RANK]:
            optimizer.zero_grad()
            (torch.stack(list(model)) * gradient).sum().backward()
            optimizer.step()
        assert optimizer._exchange.exceptional_passes == 1
    return (torch.stack(list(model)) + gradients.mean(1).sum(0)).abs().max().item()


@pytest.mark.parametrize("reduce", ["gather", "scatter"])
def test_an_exceptional_gradient_leaves_the_residual_of_its_group_right(reduce, monkeypatch):
    assert undelivered_after_a_spike(reduce) < 1e-10
    monkeypatch.setattr(Bypass, "reduce_in_group", lambda *_: iter(()))
    assert undelivered_after_a_spike(reduce) > 0.1
