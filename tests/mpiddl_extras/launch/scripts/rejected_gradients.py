"""What the manual promises of gradients that a script rejects or keeps apart, against DDP.

It shares a job of test_launch.py, and runs on any number of ranks from two.
"""

import csv
import re
import warnings
from copy import deepcopy
from functools import partial
from math import inf, nan

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl.errors import CheckpointError
from mpiddl.pytorch import DistributedOptimizer
from mpiddl.runtime.log_file import FORMER_HEADER, LogFile, WorkerRecord
from mpiddl_extras.pytorch import exchange
from mpiddl_extras.pytorch.gradients import spikes, undelivered
from tests.fake_device import FakeDevice
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD, by_hand, seeded, values
from tests.mpiddl_extras.launch.scripts.in_process import call

WIDTH = 24
LAST = WORLD.size - 1
FEEDBACK = [
    "powersgd",
    "bsp / allreduce:auto / ef+powersgd:2 / layerwise",
    "bsp / allreduce:reduce=scatter / ef+topk:0.5 / partitioned:1KB,credit=2KB",
]
COMPRESSED = ["int8", *FEEDBACK, "bsp / allreduce:auto / mc+topk:0.5"]
close = partial(torch.testing.assert_close, rtol=1e-9, atol=1e-12, equal_nan=True)
same = partial(torch.testing.assert_close, rtol=0, atol=0)


def network():
    return nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh(), nn.Linear(WIDTH, WIDTH)).double()


def loss(model):
    x = torch.randn(32, WIDTH, dtype=torch.float64)
    return (model(x) - x).square().mean()


def gradient_of(model):
    return torch.cat([parameter.grad.flatten() for parameter in model.parameters()])


def printed(capsys):
    return WORLD.bcast(capsys.readouterr().err)


def gradients(variant, factors, steps=12, own_loop=False, passes=1, options=()):
    """Return each step's mean at fixed weights; `variant` None is DDP itself.

    In the steps of `factors`, the last rank multiplies a part of the first layer's gradient, which
    is the last to be sent.
    """

    def script():
        module = network()
        optimizer = torch.optim.SGD(module.parameters(), 0.0)
        model = module if own_loop else DDP(module)
        if own_loop:
            optimizer = DistributedOptimizer(module, optimizer, variant)
        found = []
        factor = torch.ones(WIDTH, WIDTH)
        module[0].weight.register_hook(lambda gradient: gradient * factor)
        for step in range(steps):
            optimizer.zero_grad(set_to_none=step % 2 == 0)
            for number in range(passes):
                own = factors.get(step, 1) if RANK == LAST and number == 0 else 1
                factor.fill_(1).diagonal().fill_(own)
                loss(model).backward()
            found.append(gradient_of(module))
            for parameter in module.parameters():
                parameter.grad.nan_to_num_(0, 0, 0)
            optimizer.step()
        if own_loop:
            optimizer.close()
        return torch.stack(found)

    if own_loop:
        return seeded(script)()
    if variant is None:
        with by_hand():
            return seeded(script)()
    return call(seeded(script), "--variant", variant, *options)


def exceptional_count(capsys):
    counts = re.findall(r"sent uncompressed: (\d+)", printed(capsys))
    return sum(map(int, counts))


@pytest.mark.parametrize("own_loop", [False, True])
@pytest.mark.parametrize("variant", COMPRESSED)
def test_an_exceptional_step_equals_ddp_and_does_not_return(variant, own_loop):
    factors = {4: 1e5, 7: nan, 9: inf}
    found = gradients(variant, factors, own_loop=own_loop)
    expected = gradients(None, factors)
    close(found[list(factors)], expected[list(factors)])
    ordinary = [step for step in range(12) if step not in factors]
    assert found[ordinary].norm(dim=1).max() < 4 * expected[ordinary].norm(dim=1).max()
    assert not torch.allclose(found[3], expected[3])


def test_without_the_rule_a_spike_returns(monkeypatch):
    monkeypatch.setattr(spikes, "SPIKE_FACTOR", inf)
    found = gradients("powersgd", {4: 1e5})
    assert found[5].norm() > 100 * found[3].norm()


@pytest.mark.parametrize("steps", [[0], [1], [0, 1], [1, 2], range(10, 22)])
def test_spikes_in_the_first_steps_or_in_a_long_series_do_not_return(steps):
    found = gradients(FEEDBACK[1], dict.fromkeys(steps, 1e5), steps=max(steps) + 4)
    assert found[max(steps) + 1 :].norm(dim=1).max() < 4 * gradients(None, {}, steps=1).norm()


@pytest.mark.parametrize("variant", FEEDBACK[1:])
def test_a_spike_takes_nothing_that_earlier_steps_are_owed(variant):
    def script():
        module = network()
        optimizer = DistributedOptimizer(module, torch.optim.SGD(module.parameters(), 0.0), variant)
        error = 0
        with optimizer:
            for scale in [1] * 4 + [1e4 if RANK == LAST else 1] + [0] * 40:
                optimizer.zero_grad()
                own = scale * loss(module)
                parts = torch.autograd.grad(own, list(module.parameters()), retain_graph=True)
                exact = WORLD.allreduce(torch.cat([part.flatten() for part in parts])) / WORLD.size
                own.backward()
                error += gradient_of(module) - exact
                optimizer.step()
        return error.norm()

    assert seeded(script)() < 1e-6


@pytest.mark.filterwarnings("ignore:backward.. added")
def test_a_spike_stays_exact_while_later_passes_add_to_it():
    found = gradients("powersgd", {2: 1e5}, steps=4, passes=spikes.MAX_SERIES + 3)
    expected = gradients(None, {2: 1e5}, steps=4, passes=spikes.MAX_SERIES + 3)
    close(found[2], expected[2])
    assert found[3].norm() < 4 * expected[3].norm()


@pytest.mark.parametrize(
    ("variant", "steps", "count"),
    [
        ("powersgd", range(10, 40), spikes.MAX_SERIES),  # the norm rises for good
        ("powersgd", range(10, 40, 3), 10),
        ("int8", range(10, 40, 3), spikes.MAX_SERIES),
        ("powersgd", [], 0),
    ],
)
def test_which_large_gradients_become_ordinary(capsys, variant, steps, count):
    gradients(variant, dict.fromkeys(steps, 1e4), steps=40)
    assert exceptional_count(capsys) == count


def test_a_hard_batch_late_in_training_is_no_spike():
    def is_spike(norms):
        detector = spikes.SpikeDetector(protects_memory=True)
        for norm in norms:
            detector.begin_pass()
            detector.add(torch.tensor([norm]).numpy())
            detector.end_pass(repeats_spike=False)
        return detector.is_spike

    early = [1.0] * 20
    assert not is_spike([*early, *[0.001, 0.05] * 40, 3.0])
    assert is_spike([*early, *[0.001, 0.05] * 40, 11.0])
    assert is_spike([*early, *[0.05] * 80, 3.0])


def scaled_training(overflows):
    model = DDP(network())
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    scaler = torch.amp.GradScaler("cpu")
    for step in range(8):
        optimizer.zero_grad()
        with model.no_sync():
            factor = inf if step in overflows and RANK == LAST else 1
            scaler.scale(factor * loss(model)).backward()
        scaler.scale(loss(model)).backward()
        scaler.step(optimizer)
        scaler.update()
    return scaler.get_scale()


def test_a_scaler_skips_as_under_ddp_and_auto_stays(capsys):
    script = partial(scaled_training, overflows=(0, 5))
    with by_hand():
        expected = seeded(script)()
    assert call(seeded(script), "--variant", "auto:powersgd") == expected
    assert "auto moves" not in printed(capsys)


def multitask(first=0, last=8, saved=(), drops_from=0):
    """Step on the gradient of a small task, after reading that of a large one."""
    model = DDP(network())
    optimizer = torch.optim.AdamW(model.parameters(), 0.0)
    for owner, state_dict in zip((model, optimizer), saved, strict=False):
        owner.load_state_dict(state_dict)
    for step in range(first, last):
        torch.manual_seed(100 * step + RANK)
        for weight in (5, 1) if step >= drops_from else (1,):
            optimizer.zero_grad()
            (weight * loss(model)).backward()
        optimizer.step()
    return gradient_of(model), deepcopy([model.state_dict(), optimizer.state_dict()])


@pytest.mark.filterwarnings("error:the compressor")
def test_auto_steps_down_where_passes_are_kept_apart_and_a_resume_stays_there(capsys):
    with by_hand():
        expected, _ = seeded(multitask)()
    found, _ = call(seeded(multitask), "--variant", "auto:powersgd")
    text = printed(capsys)
    assert text.count("auto moves from powersgd to int8, since the script drops") == 1
    assert "no_sync" not in text
    assert (found - expected).norm() < 0.02 * expected.norm()
    _, saved = call(seeded(partial(multitask, last=3)), "--variant", "auto:powersgd")
    assert "auto moves" not in printed(capsys)  # the state dict counts the drops so far
    _, saved = call(partial(multitask, first=3, last=4, saved=saved), "--variant", "auto:powersgd")
    capsys.readouterr()
    resumed, _ = call(partial(multitask, first=4, saved=saved), "--variant", "auto:powersgd")
    same(resumed, found)
    assert "auto continues with int8" in printed(capsys)
    saved[1]["mpiddl"]["auto"]["workers"] += 1
    with warnings.catch_warnings(action="ignore"):
        call(partial(multitask, first=4, saved=saved, drops_from=8), "--variant", "auto:powersgd")
    assert "/ int8 /" in printed(capsys)


def test_a_named_variant_is_kept_with_a_warning_that_names_int8(capsys):
    with by_hand():
        expected, _ = seeded(multitask)()
    with warnings.catch_warnings(record=True, action="always") as caught:
        found, _ = call(seeded(multitask), "--variant", "powersgd")
    messages = [str(warning.message) for warning in caught]
    assert ["use int8" in text for text in messages] == [True]
    assert "no_sync" not in messages[0]
    assert "powersgd / fused" in printed(capsys)
    assert (found - expected).norm() > 0.5 * expected.norm()


@pytest.mark.parametrize("drops_from", [0, 3, 5])
def test_the_printed_option_repeats_a_run_that_steps_down(capsys, monkeypatch, drops_from):
    script = partial(multitask, drops_from=drops_from)
    monkeypatch.setattr("mpiddl_extras.ladder.choose", lambda *_, **__: "powersgd")
    found, _ = call(seeded(script), "--variant", "auto")
    text = printed(capsys)
    assert "auto moves from powersgd" in text
    (option,) = re.findall(r"pass --variant (auto:\S+)", text)
    same(call(seeded(script), "--variant", option)[0], found)


@pytest.mark.filterwarnings("ignore:backward.. added")
def test_accumulation_is_no_reason_to_step_down_even_with_a_zero_gradient(capsys):
    def script():
        model = DDP(network())
        model.module[2].bias.register_hook(torch.zeros_like)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for _ in range(6):
            optimizer.zero_grad()
            loss(model).backward()
            loss(model).backward()
            optimizer.step()

    call(script, "--variant", "auto:powersgd")
    assert "auto moves" not in printed(capsys)


def extra_passes(steps, counts, between=nn.Module.zero_grad, factor=1):
    """Before the steps in `counts`, run so many more passes, each followed by `between`."""
    model = DDP(network())
    optimizer = torch.optim.SGD(model.parameters(), 0.0)
    for step in range(steps):
        optimizer.zero_grad()
        for _ in range(counts.get(step, 0)):
            (factor * loss(model)).backward()
            between(model)
        loss(model).backward()
        optimizer.step()
    return gradient_of(model)


@pytest.mark.parametrize(
    ("counts", "moves"),
    [
        ({5: 12, 6: 1}, False),
        (dict.fromkeys(range(1, 50, 6), 1), False),
        (dict.fromkeys(range(1, 50, 5), 1), True),
        (dict.fromkeys(range(5, 8), 1), True),
        (dict.fromkeys(range(45, 48), 1), False),
        (dict.fromkeys(range(40, 48), 1), True),
    ],
)
def test_only_regular_drops_change_the_rung(capsys, counts, moves):
    call(seeded(partial(extra_passes, 50, counts)), "--variant", "auto:powersgd")
    assert ("auto moves" in printed(capsys)) == moves


@pytest.mark.filterwarnings("ignore:backward.. added")
@pytest.mark.parametrize(
    ("operation", "moves"),
    [
        (torch.nan_to_num_, False),
        (torch.clone, False),
        (partial(torch.clamp_, max=1e3), False),
        (partial(torch.clamp_, max=1e-3), True),
        (torch.neg_, True),
        (torch.zero_, True),
    ],
)
def test_only_a_change_of_the_values_is_a_drop(capsys, operation, moves):
    def between(model):
        for parameter in model.parameters():
            parameter.grad = operation(parameter.grad)

    script = partial(extra_passes, 6, dict.fromkeys(range(6), 1), between)
    call(seeded(script), "--variant", "auto:powersgd")
    assert ("auto moves" in printed(capsys)) == moves


@pytest.mark.parametrize(
    ("limits", "warning"), [((1e3, 1e3), "corrupting its state"), ((1e3, 1e-3), "script drops")]
)
def test_the_values_of_a_clipped_gradient_never_end_a_run(limits, warning):
    def clip(model):
        for layer, limit in zip(model.module[::2], limits, strict=True):
            nn.utils.clip_grad_value_(layer.parameters(), limit)

    script = partial(extra_passes, 4, dict.fromkeys(range(4), 1), clip)
    with warnings.catch_warnings(record=True, action="always") as caught:
        call(seeded(script), "--variant", "bsp / allreduce / mc+topk:0.5")
    assert any(warning in str(found.message) for found in caught)


@pytest.mark.parametrize("counts", [{1: 1}, {6: 1}, {6: 80}])
def test_skipped_spikes_leave_nothing_behind_and_auto_stays(capsys, counts):
    script = seeded(partial(extra_passes, 10, counts, factor=1e5))
    with by_hand():
        expected = script()
    assert call(script, "--variant", "auto:powersgd").norm() < 4 * expected.norm()
    assert "auto moves" not in printed(capsys)


def test_the_norm_is_summed_on_a_device(monkeypatch):
    monkeypatch.setattr(spikes, "DEVICE_BLOCK", 2)
    detector = spikes.SpikeDetector(protects_memory=True)
    for part in ([], [3, 4, 12]):
        detector.add(FakeDevice().array(part, "float32"))
    detector.end_pass(repeats_spike=False)
    assert detector.history.recent == [13]


def test_only_the_model_whose_gradient_is_dropped_steps_down(capsys):
    def script():
        generator = DDP(network())
        critic = DDP(network())
        optimizers = [torch.optim.Adam(model.parameters()) for model in (generator, critic)]
        losses = lambda: loss(nn.Sequential(generator, critic)), lambda: loss(critic)
        for _ in range(5):
            for optimizer, compute in zip(optimizers, losses, strict=True):
                optimizer.zero_grad()
                compute().backward()
                optimizer.step()

    call(script, "--variant", "auto:powersgd")
    assert re.findall(r"(powersgd|int8) / fused", printed(capsys)) == ["powersgd", "int8"]


@pytest.mark.parametrize("variant", ["int8", "powersgd", "bsp / allreduce:auto / topk:0.1"])
def test_the_logged_share_is_that_of_the_gradients_which_ddp_delivers(tmp_path, capsys, variant):
    path = WORLD.bcast(tmp_path) / "run.csv"
    found = gradients(variant, {}, steps=20, options=["--log", str(path)])
    exact = gradients(None, {}, steps=20)
    weights = (1 - 1 / undelivered.MEMORY) ** torch.arange(19, -1, -1, dtype=torch.float64)
    share = (weights @ (exact - found)).norm() / (weights @ exact).norm()
    assert re.search(r"; \d+\.\d % of the recent gradient undelivered", printed(capsys))
    text = WORLD.bcast(next(path.parent.glob("run*.csv")).read_text() if RANK == 0 else None)
    rows = list(csv.DictReader(text.splitlines()))
    assert float(rows[-1]["undelivered"]) == pytest.approx(share.item(), rel=0.15)


def test_a_spike_that_is_found_late_leaves_the_share(capsys):
    def share(factors):
        gradients("powersgd", factors, steps=20)
        return float(re.search(r"([\d.]+) % of the recent", printed(capsys))[1])

    assert share({0: 1e5}) == pytest.approx(share({}), rel=0.3)


def high_rank_training(first=0, last=40, saved=()):
    model = DDP(nn.Linear(128, 128, bias=False))
    optimizer = torch.optim.AdamW(model.parameters(), 1e-3)
    for owner, state_dict in zip((model, optimizer), saved, strict=False):
        owner.load_state_dict(state_dict)
    for _ in range(first, last):
        optimizer.zero_grad()
        (model(torch.eye(128)) - torch.eye(128)).square().mean().backward()
        optimizer.step()
    return values([model]), deepcopy([model.state_dict(), optimizer.state_dict()])


def test_a_high_share_draws_one_warning_and_auto_stays(capsys, monkeypatch):
    monkeypatch.setattr(undelivered, "HIGH_READINGS", 2)
    with warnings.catch_warnings(record=True, action="always") as caught:
        expected, _ = call(seeded(high_rank_training), "--variant", "auto:powersgd")
    (warning,) = caught
    assert re.search("stays undelivered.* use int8", str(warning.message))
    assert "powersgd / fused" in printed(capsys)
    _, saved = call(seeded(partial(high_rank_training, last=15)), "--variant", "auto:powersgd")
    resumed = partial(high_rank_training, first=15, saved=saved)
    same(call(resumed, "--variant", "auto:powersgd")[0], expected)


def test_a_log_without_the_column_continues(tmp_path):
    path = tmp_path / f"{RANK}.csv"
    path.write_bytes(FORMER_HEADER)
    log = LogFile(path)
    log.add({0: WorkerRecord(5, 1.0, 8, 0.1, (0.0, 0), None, undelivered=0.5)})
    log.close()
    assert path.read_bytes() == FORMER_HEADER + b"5,1,8,0.1,,,,,,1\n"


class Recommender(nn.Module):
    def __init__(self):
        super().__init__()
        self.users = nn.Embedding(5000, 7, sparse=True, padding_idx=0)
        self.head = nn.Linear(7, 7)
        self.items = nn.EmbeddingBag(5000, 7, sparse=True)

    def forward(self, rows, bags):
        return self.head(self.users(rows)).square().sum() + self.items(bags).square().sum()


def sparse_gradients():
    model = DDP(Recommender())
    optimizer = torch.optim.SGD(model.parameters(), 0.0)
    found = []
    for step in range(4):
        optimizer.zero_grad()
        rows = torch.randint(9, (3 + RANK,)) * (step != RANK)  # only padding, once on each rank
        with model.no_sync():
            model(rows, torch.randint(5000, (2, 3))).backward()
        model(rows, torch.randint(9, (2, 3))).backward()
        found += [table.weight.grad for table in (model.module.users, model.module.items)]
        optimizer.step()
    return found


@pytest.mark.parametrize("variant", ["dense", "int8", "auto:powersgd"])
def test_sparse_embeddings_send_only_their_rows_and_equal_ddp(tmp_path, capsys, variant):
    store = f"file://{WORLD.bcast(tmp_path)}/store"
    dist.init_process_group("gloo", store, rank=RANK, world_size=WORLD.size)
    expected = [gradient.to_dense() for gradient in seeded(sparse_gradients)()]
    WORLD.Barrier()
    dist.destroy_process_group()
    found = call(seeded(sparse_gradients), "--variant", variant)
    torch.testing.assert_close([gradient.to_dense() for gradient in found], expected)
    assert all(gradient.is_sparse for gradient in found)
    (sent,) = re.findall(r"([\d,]+) bytes sent", printed(capsys))
    assert int(sent.replace(",", "")) < 3000 * WORLD.size


def test_a_table_may_be_unused_or_get_a_dense_gradient_on_one_rank():
    table = nn.Embedding(6, 3, sparse=True)
    with DistributedOptimizer(table, torch.optim.SGD(table.parameters(), 0.0), "int8") as optimizer:
        for other_gradient in (0, 1):
            optimizer.zero_grad()
            if RANK == 0:
                table(torch.tensor([2])).sum().backward()
            elif other_gradient:
                table.weight.sum().backward()
            optimizer.step()
            expected = torch.full((6, 3), other_gradient * LAST / WORLD.size)
            expected[2] += 1 / WORLD.size
            torch.testing.assert_close(table.weight.grad.to_dense(), expected)
            assert table.weight.grad.is_sparse != other_gradient


@pytest.mark.parametrize(
    ("channel", "rows", "is_tied", "warns"),
    [
        ("ef+topk:0.01", 5, False, False),
        ("ef+topk:0.01", 5, True, True),
        ("ef+topk:0.01", 200, False, True),
        ("int8", 200, False, False),
        ("threshold:0.1", 1000, False, True),
        ("identity", 1000, False, False),
    ],
)
def test_a_table_draws_a_warning_only_if_it_defeats_compression(channel, rows, is_tied, warns):
    table = nn.Embedding(1000, 8, sparse=True)
    sgd = torch.optim.SGD(table.parameters(), 0.0)
    with (
        warnings.catch_warnings(record=True, action="always") as caught,
        DistributedOptimizer(table, sgd, f"bsp / allreduce / {channel}") as optimizer,
    ):
        for _ in range(3):
            optimizer.zero_grad()
            hidden = table(torch.arange(rows))
            (hidden @ table.weight.T if is_tied else hidden).sum().backward()
            optimizer.step()
    found = ["sparse=False" in str(warning.message) for warning in caught]
    assert found == [True] * (warns and RANK == 0)


def recommender_steps(model, optimizer, steps):
    for step in steps:
        torch.manual_seed(100 * step + RANK)
        optimizer.zero_grad()
        model(torch.randint(30, (9,)), torch.randint(30, (6, 3))).backward()
        optimizer.step()
    return values([model])


def open_recommender(variant, monkeypatch, tables_in_buckets):
    """Version 0.6.0 had the tables in the buckets."""
    torch.manual_seed(0)
    module = Recommender()
    module.head = nn.Sequential(nn.Linear(7, WIDTH), nn.Linear(WIDTH, WIDTH))
    with monkeypatch.context() as former:
        if tables_in_buckets:
            former.setattr(exchange, "find_tables", lambda *_: [])
        sgd = torch.optim.SGD(module.parameters(), 1e-3)
        return module, DistributedOptimizer(module, sgd, variant)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("as_checkpoint", [False, True])
@pytest.mark.parametrize(
    ("variant", "saved_in_buckets"),
    [
        ("dense", True),
        ("int8", True),
        ("powersgd", True),
        ("powersgd", False),
        ("bsp / allreduce:reduce=scatter / mc+topk:0.001 / partitioned:64KB,credit=128KB", True),
    ],
)
def test_a_state_of_the_other_layout_continues_bitwise(
    tmp_path, monkeypatch, variant, saved_in_buckets, as_checkpoint
):
    folder = WORLD.bcast(tmp_path)
    module, optimizer = open_recommender(variant, monkeypatch, saved_in_buckets)
    with optimizer:
        recommender_steps(module, optimizer, range(4))
        optimizer.save(folder)
        saved = deepcopy([module.state_dict(), optimizer.state_dict()])
        expected = recommender_steps(module, optimizer, range(4, 7))
    for steps, in_buckets in ((range(4, 6), not saved_in_buckets), (range(6, 7), False)):
        module, optimizer = open_recommender(variant, monkeypatch, in_buckets)
        with optimizer:
            if as_checkpoint:
                optimizer.load(folder)
            else:
                module.load_state_dict(saved[0])
                optimizer.load_state_dict(saved[1])
            found = recommender_steps(module, optimizer, steps)
            optimizer.save(folder)
            saved = deepcopy([module.state_dict(), optimizer.state_dict()])
    if variant == "dense":  # on more than two ranks, up to the order of summation
        torch.testing.assert_close(found, expected)
    else:
        same(found, expected)


def test_a_failed_load_of_the_other_layout_changes_nothing(tmp_path, monkeypatch):
    class Unloadable:
        def state_dict(self):
            return {"is saved": False}

        def load_state_dict(self, state):
            if state["is saved"] and RANK == LAST:
                raise ValueError

    folder = WORLD.bcast(tmp_path)
    saved = Unloadable()
    saved.state_dict = lambda: {"is saved": True}
    module, optimizer = open_recommender("powersgd", monkeypatch, tables_in_buckets=True)
    with optimizer:
        optimizer.save(folder, {"extra": saved})
    found = []
    for loads in (False, True):
        module, optimizer = open_recommender("powersgd", monkeypatch, tables_in_buckets=False)
        with optimizer:
            recommender_steps(module, optimizer, range(4))
            if loads:
                with pytest.raises(CheckpointError, match="does not accept"):
                    optimizer.load(folder, {"extra": Unloadable()})
            found.append(recommender_steps(module, optimizer, range(4, 6)))
    same(*found)
