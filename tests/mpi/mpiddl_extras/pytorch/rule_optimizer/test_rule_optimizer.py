"""`RuleOptimizer` trains what the bench, DDP and the variants train, or raises on all ranks."""

import copy
import io
import pickle
import re
from collections import defaultdict, deque
from functools import cache, partial
from itertools import islice
from types import SimpleNamespace

import numpy as np
import pytest

import mpiddl
from mpiddl import rules
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged, PeerFailed
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.runtime.execution import Processes, UserRule, run_directly
from mpiddl_extras.rules.runtime.names import Graphs
from mpiddl_extras.rules.runtime.worker import Workload
from tests.rule_streams import start_as_a_new_process

torch = pytest.importorskip("torch")
nn = torch.nn
RuleOptimizer = mpiddl.pytorch.RuleOptimizer
pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]
LR = 0.05


def network(*extra, seed=0, width=6):
    """An MLP in which two layers share their weights."""
    torch.manual_seed(seed)
    first, second = nn.Linear(width, width), nn.Linear(width, width)
    second.weight = first.weight
    layers = nn.Linear(5, width), *extra, first, nn.Tanh(), second, nn.Linear(width, 3)
    return nn.Sequential(*layers).double()


@cache
def batch(rank, step):
    inputs = torch.from_numpy(np.random.default_rng([rank, step]).normal(rank, size=(4, 5)))
    return inputs, inputs[:, :3].sin()


def backward(model, rank, step):
    inputs, targets = batch(rank, step)
    loss = (model(inputs) - targets).square().mean()
    loss.backward()
    return loss


def flat(tensors):
    return torch.cat([tensor.detach().flatten() for tensor in tensors]).numpy()


def take_steps(model, optimizer, steps):
    for _ in range(steps):
        optimizer.zero_grad()
        backward(model, optimizer.rank, optimizer.steps)
        optimizer.step()


def train_until(model, optimizer, rounds):
    while optimizer.round < rounds:
        optimizer.zero_grad()
        optimizer.step(partial(backward, model, optimizer.rank, optimizer.steps))
    return flat(model.parameters())


def through_a_file(saved):
    file = io.BytesIO()
    torch.save(saved, file)
    file.seek(0)
    return torch.load(file, weights_only=True)


def bench_run(function, n, rounds):
    """The last round of the bench's run, with all workers in this process."""
    model = network()

    def gradient(rank, step, x):
        nn.utils.vector_to_parameters(torch.tensor(x), model.parameters())
        model.zero_grad()
        backward(model, rank, step)
        return flat(parameter.grad for parameter in model.parameters())

    def gradients(rank, step, points):
        return [gradient(rank, step, x) for x in points]

    x0 = flat(model.parameters())
    shapes = tuple(tuple(parameter.shape) for parameter in model.parameters())
    rule = UserRule(
        function, Graphs("ring,gamma=0.5"), str, x0.size, default_compressor="topk:0.25"
    )
    run = run_directly(rule, Workload(n, x0, shapes, gradients, seed=3), LR, Processes(n))
    return list(islice(run, rounds))[-1]


def lars_in_place(worker, state, lr):
    gradient = worker.mean(worker.grad(state.x))
    for x, m, g in zip(*map(worker.layers, (state.x, state.m, gradient)), strict=True):
        m *= 0.5
        m += g * np.linalg.norm(x) / np.linalg.norm(g)
        x -= lr * m


def with_containers(worker, state, lr):
    if not hasattr(state, "queue"):
        state.queue = deque(maxlen=3)
        state.parts = {"sums": worker.layers(0), "tensor": torch.zeros(1)}
        worker.random = np.random.default_rng(worker.rank)
    state.queue.append(worker.compress(worker.grad(state.x), "qsgd:16"))
    for total in state.parts["sums"]:
        total += worker.random.random()
    state.parts["tensor"] += 1
    scale = state.parts["sums"][0].mean() / state.parts["tensor"].item()
    state.x -= lr * scale * worker.mean(state.queue[0])


def stale_after_gossip(worker, state, lr):
    state.x = worker.mix(state.x)
    if worker.round != 1:  # a round without a gradient
        gradient = worker.grad(state.x)
        state.m = gradient if state.m is None else (state.m + gradient) / 2
    if worker.rank == 0:
        state.m = worker.compress(state.m)
    state.x -= lr * worker.stale(state.m, 2)


RULES = SHIPPED | {
    "diloco": partial(rules.diloco, scale=0.01),
    "majority_vote": partial(rules.majority_vote, scale=0.01),
    "one_bit_adam": partial(rules.one_bit_adam, warmup=2, scale=0.01),
    "lars_in_place": lars_in_place,
    "with_containers": with_containers,
    "stale_after_gossip": stale_after_gossip,
}


@pytest.mark.parametrize("name", RULES)
def test_a_rule_equals_the_run_of_the_bench_and_resumes_bitwise(name, comm):
    start_as_a_new_process()
    model = network(seed=comm.rank)
    with RuleOptimizer(model, RULES[name], LR, seed=3) as optimizer:
        halfway = train_until(model, optimizer, 3)
        saved = optimizer.state_dict()
        final = train_until(model, optimizer, 6)
    expected = bench_run(RULES[name], comm.size, 6)
    assert not np.array_equal(final, halfway)
    assert np.array_equal(final, expected.models[comm.rank])
    assert flat(model.parameters()) == pytest.approx(expected.models.mean(axis=0), abs=1e-15)
    assert sum(comm.allgather(optimizer.bytes_sent)) == expected.bytes

    model = network(seed=9)
    with RuleOptimizer(model, RULES[name], 2 * LR, seed=3) as resumed:
        resumed.load_state_dict(through_a_file(saved))
        assert np.array_equal(train_until(model, resumed, 6), final)
    assert (resumed.steps, resumed.bytes_sent) == (optimizer.steps, optimizer.bytes_sent)


@pytest.mark.parametrize(("name", "kind", "width"), [("sgd", "SGD", 400), ("adamw", "AdamW", 6)])
def test_a_synchronous_rule_equals_ddp_with_a_scheduler_and_accumulation(name, kind, width, comm):
    from mpiddl_extras.measuring.peers.theirs import gloo

    def train(model, optimizer):
        scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.8)
        for step in range(5):
            backward(model, comm.rank, 2 * step)
            backward(model, comm.rank, 2 * step + 1)
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
        return flat(model.parameters())

    with gloo(comm):
        model = nn.parallel.DistributedDataParallel(network(width=width))
        expected = train(model, getattr(torch.optim, kind)(model.parameters(), 0.01))
    model = network(width=width)
    with RuleOptimizer(model, name, 0.01) as optimizer:
        assert abs(train(model, optimizer) - expected).max() < 1e-13


@pytest.mark.parametrize(
    ("name", "variant", "is_equal"),
    [
        ("local_sgd", "local:8 / allreduce", True),
        ("error_feedback", "bsp / allreduce / ef+topk:0.25 / whole", True),
        ("d2", "bsp / d2:ring,gamma=0.5", True),
        ("scaffold", "local:8 / allreduce", False),
    ],
)
def test_a_rule_equals_its_variant(name, variant, is_equal):
    ours, theirs = network(), network()
    inner = torch.optim.SGD(theirs.parameters(), LR)
    with mpiddl.pytorch.DistributedOptimizer(theirs, inner, variant) as optimizer:
        take_steps(theirs, optimizer, 16)
        expected = flat(theirs.parameters())
    with RuleOptimizer(ours, name, LR) as optimizer:
        take_steps(ours, optimizer, 16)
        assert (abs(flat(ours.parameters()) - expected).max() < 1e-13) == is_equal


def test_a_round_keeps_its_rate_and_gets_the_clipped_gradients():
    seen = []

    def watching(worker, state, lr):
        seen.extend((lr, np.linalg.norm(worker.grad(state.x))) for _ in range(2))

    model = network()
    with RuleOptimizer(model, watching, 1.0) as optimizer:
        scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
        for step in range(4):
            backward(model, optimizer.rank, step)
            nn.utils.clip_grad_norm_(model.parameters(), 0.01)
            optimizer.step()
            scheduler.step()
        with pytest.warns(UserWarning, match="outside its state"):
            optimizer.state_dict()
    assert np.allclose(seen, [(lr, 0.01) for lr in (1, 1, 0.25, 0.25)])


@pytest.mark.parametrize(
    "module",
    [
        "mpiddl.pytorch.rule_optimizer",
        "mpiddl.pytorch.rule_optimizer.optimizer",
        "mpiddl_extras.pytorch.rule_optimizer.optimizer",
    ],
)
def test_a_model_that_a_release_pickled_in_training_loads(module):
    model = network()
    with RuleOptimizer(model, "sgd", LR):
        pickled = pickle.dumps(model, protocol=2)  # that of torch.save, which has names as lines
    (path,) = re.findall(rb"mpiddl[\w.]*\n\w+", pickled)
    stored = pickled.replace(path, f"{module}\n_before_forward".encode())

    inputs = batch(0, 0)[0]
    assert torch.equal(pickle.loads(stored)(inputs), model(inputs))


def test_evaluations_copies_and_checkpoints_leave_training_with_buffers_unchanged(comm):
    model = network(nn.BatchNorm1d(6))
    with RuleOptimizer(model, "easgd", LR) as optimizer:
        take_steps(model, optimizer, 4)
        saved = optimizer.state_dict()
        take_steps(model, optimizer, 6)
        expected = flat(model.state_dict().values())

        optimizer.load_state_dict(saved)
        backward(copy.deepcopy(model), 0, 0)
        torch.save(model, io.BytesIO())
        assert optimizer.between_rounds
        for _ in range(6):
            take_steps(model, optimizer, 1)
            means = comm.allgather(model[1].running_mean.numpy())
            with optimizer.mean_model():
                assert np.allclose(model[1].running_mean, np.mean(means, axis=0))
                assert not np.ptp(comm.allgather(flat(model.parameters())), axis=0).any()
                model(batch(0, 0)[0])
        with pytest.raises(CheckpointError, match="between_rounds"):
            optimizer.state_dict()
        assert np.array_equal(flat(model.state_dict().values()), expected)


def test_a_worker_that_sits_a_round_out_stays_in_step():
    def lazy(worker, state, lr):
        is_chosen = worker.round % worker.n == worker.rank
        state.x -= lr * worker.sum(worker.grad(state.x) if is_chosen else 0)

    def masked(worker, state, lr):
        is_chosen = worker.round % worker.n == worker.rank
        state.x -= lr * worker.sum(worker.grad(state.x) * is_chosen)

    model = network()
    with RuleOptimizer(model, lazy, LR) as optimizer:
        take_steps(model, optimizer, 5)
    assert optimizer.round == 5
    expected = bench_run(masked, optimizer.workers, 5).models[0]
    assert np.array_equal(flat(model.parameters()), expected)


def test_two_gradients_share_their_dropout_and_count_as_one_batch():
    def twice(worker, state, lr):
        first, second = worker.grads(state.x, state.x)
        assert np.array_equal(first, second)

    model = network(nn.BatchNorm1d(6), nn.Dropout())
    with RuleOptimizer(model, twice, LR) as optimizer:
        train_until(model, optimizer, 2)
    assert model[1].num_batches_tracked == 2


def test_small_steps_add_up_in_bfloat16_and_a_write_between_rounds_counts():
    model = nn.Linear(1, 1).bfloat16()
    with RuleOptimizer(model, "sgd", 2**-10) as optimizer:
        model.weight.data.fill_(1)
        for _ in range(8):
            model.bias.data.zero_()
            optimizer.zero_grad()
            model(torch.ones(1).bfloat16()).backward()
            optimizer.step()
    assert (model.weight.item(), model.bias.item()) == (1 - 2**-7, -(2**-10))


def with_scaler(model, optimizer):
    scaler = torch.amp.GradScaler("cpu")
    scaler.scale(model(batch(0, 0)[0]).sum()).backward()
    scaler.step(optimizer)


def without_backward(model, optimizer):
    optimizer.zero_grad()
    optimizer.step()


def with_overflow(model, optimizer):
    model[0].bias.grad.fill_(np.inf)
    optimizer.step()


FAULTS = {
    "within a round": lambda model, _: model[0].bias.data.zero_(),
    "frozen": lambda model, _: model[0].requires_grad_(False),
    "one parameter group": lambda _, optimizer: optimizer.add_param_group({"params": []}),
    "learning rates": lambda _, optimizer: optimizer.param_groups[0].update(lr=0.01),
    "run out of data": lambda _, optimizer: optimizer.close(),
    "reached mean_model": lambda _, optimizer: optimizer.mean_model().__enter__(),
    "no forward pass": lambda model, optimizer: take_steps(model.forward, optimizer, 4),
    "GradScaler": with_scaler,
    "call backward": without_backward,
    "rank 1 diverged": with_overflow,
}


@pytest.mark.parametrize("cause", FAULTS)
def test_a_fault_on_one_rank_raises_on_all(cause):
    def train(model):
        with RuleOptimizer(model, "easgd", LR) as optimizer:
            take_steps(model, optimizer, 1)
            if optimizer.rank == 1:
                FAULTS[cause](model, optimizer)
            take_steps(model, optimizer, 8)

    with pytest.raises(Diverged if "diverged" in cause else ConfigurationError, match=cause):
        train(network())


def look_ahead(worker, state, lr):
    state.m = 0.5 * state.m - lr * worker.mean(worker.grad(state.x + 0.5 * state.m))
    state.x = state.x + state.m


def bias_first(model, inputs):
    model(inputs + model[0].bias[:5]).square().mean().backward()


def part_first(model, inputs):
    model[0](inputs).mean().backward()
    model(inputs).square().mean().backward()


def checkpointed(model, inputs):
    from torch.utils.checkpoint import checkpoint

    outputs = checkpoint(model, inputs.clone().requires_grad_(), use_reentrant=True)
    outputs.square().mean().backward()


@pytest.mark.parametrize("compute", [bias_first, part_first, checkpointed])
def test_parameters_that_are_used_before_the_rule_moves_them_need_a_closure(compute, comm):
    def train(rule, has_closure):
        model = network()
        closure = partial(compute, model, batch(comm.rank, 0)[0])
        with RuleOptimizer(model, rule, LR) as optimizer:
            for _ in range(3):
                optimizer.zero_grad()
                if not has_closure:
                    closure()
                optimizer.step(closure if has_closure else None)
        return flat(model.parameters())

    plain = train("sgd", has_closure=False)
    assert np.array_equal(train("sgd", has_closure=True), plain)
    assert not np.array_equal(train(look_ahead, has_closure=True), plain)
    with pytest.raises(ConfigurationError, match=r"step\(closure\)"):
        train(look_ahead, has_closure=False)


def test_kept_losses_evaluations_and_undone_steps_do_not_count_as_early_uses(comm):
    model = network()
    losses = []
    with RuleOptimizer(model, look_ahead, LR) as optimizer:
        for step in range(4):
            with optimizer.mean_model(), torch.enable_grad():
                backward(model, comm.rank, step)
            if step % 2:
                saved = optimizer.state_dict()
                backward(model, comm.rank, step)
                optimizer.load_state_dict(saved)

            optimizer.zero_grad()
            losses.append(backward(model, comm.rank, step))
            optimizer.step()
    assert np.array_equal(flat(model.parameters()), bench_run(look_ahead, comm.size, 4).models[0])


def test_ddp_is_refused_whichever_module_the_optimizer_gets(comm):
    from mpiddl_extras.measuring.peers.theirs import gloo

    with gloo(comm):
        wrapped = nn.parallel.DistributedDataParallel(network())
        for given in (wrapped, wrapped.module):
            with pytest.raises(ConfigurationError, match="would average the gradients"):
                take_steps(wrapped, RuleOptimizer(given, "local_sgd", LR), 1)


def test_sparse_frozen_and_unused_parameters_train_as_under_sgd():
    torch.manual_seed(0)
    ours = nn.Sequential(nn.Embedding(5, 3, sparse=True), nn.Linear(3, 3).requires_grad_(False))
    ours.unused = nn.Parameter(torch.ones(2))
    theirs = copy.deepcopy(ours)

    def train(model, optimizer):
        for step in range(3):
            optimizer.zero_grad()
            model(torch.tensor([step, 1, 1])).square().sum().backward()
            optimizer.step()
        return flat(model.parameters())

    expected = train(theirs, torch.optim.SGD(theirs.parameters(), LR))
    with RuleOptimizer(ours, "sgd", LR) as optimizer:
        assert train(ours, optimizer) == pytest.approx(expected, abs=1e-6)


def test_an_exception_in_the_loop_reaches_the_other_ranks(comm):
    model = network()
    with pytest.raises(PeerFailed if comm.rank else ZeroDivisionError, match="by zero"):
        with RuleOptimizer(model, "sgd", LR) as optimizer:
            take_steps(model, optimizer, 8 // comm.rank)


def test_unequal_steps_in_the_last_round_raise(comm):
    model = network()
    optimizer = RuleOptimizer(model, "local_sgd", LR)
    take_steps(model, optimizer, 1 + comm.rank)
    with pytest.raises(ConfigurationError, match="rank 0 ran out of data after 1 steps"):
        optimizer.close()


def _or_else(value, default):
    return default if value is None else value


def none_in_a_helper(worker, state, lr):
    gradient = worker.grad(state.x)
    if worker.round > 0:
        state.m = _or_else(state.m, gradient)


def with_bare_except(worker, state, lr):
    try:
        state.m = 0.5 * state.m
    except:  # noqa: E722
        state.m = state.x
    state.x -= lr * worker.grad(state.m)


def test_a_handler_sees_that_a_name_is_unassigned(comm):
    model = network()
    with RuleOptimizer(model, with_bare_except, LR) as optimizer:
        expected = bench_run(with_bare_except, comm.size, 2).models[comm.rank]
        assert np.array_equal(train_until(model, optimizer, 2), expected)


def hasattr_and_zero(worker, state, lr):
    state.m += worker.grad(state.x) * hasattr(state, "m")


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ({"rule": none_in_a_helper}, "worker.round == 0"),
        ({"rule": hasattr_and_zero}, "worker.round == 0"),
        ({"rule": "storm"}, r"step\(closure\)"),
        ({"rule": lambda worker, state, lr: 1 / worker.rank}, r"line \d+: ZeroDivisionError"),
        ({"rule": lambda worker, state, lr: None}, "takes no gradient"),
        ({"rule": lambda worker: None}, "is no rule"),
        ({"rule": "scafold"}, "scaffold"),
        ({"graph": "rnig"}, "rnig"),
        ({"graph": np.eye(9)}, "mixing matrix"),
        ({"compressor": "ef+sign"}, "without memory"),
        ({"lr": -1}, "at least 0"),
        ({"model": []}, "the model itself"),
    ],
)
def test_what_cannot_be_trained_is_refused(arguments, cause, monkeypatch):
    monkeypatch.setattr("mpiddl_extras.rules.runtime.session.MAX_IDLE_ROUNDS", 3)
    model = network()
    with pytest.raises(ConfigurationError, match=cause):
        take_steps(model, RuleOptimizer(**{"model": model, "rule": "sgd", "lr": LR} | arguments), 3)


def test_ranks_need_the_same_seed(comm):
    with pytest.raises(ConfigurationError, match="seed=0 where rank 1 has seed=1"):
        RuleOptimizer(network(), "fedavg", LR, seed=comm.rank)


@pytest.mark.parametrize(
    "kept", [lambda x: x[:2], lambda x: defaultdict(int), lambda x: SimpleNamespace()]
)
def test_a_state_that_would_come_back_different_is_not_saved(kept):
    def keeping(worker, state, lr):
        rules.sgd(worker, state, lr)
        state.kept = [kept(state.x)]

    model = network()
    with RuleOptimizer(model, keeping, LR) as optimizer:
        take_steps(model, optimizer, 1)
        with pytest.raises(CheckpointError, match="cannot save"):
            optimizer.state_dict()


def test_a_wrong_state_dict_is_refused_on_all_ranks_and_changes_nothing(comm):
    model = network()
    with RuleOptimizer(model, "d2", LR) as optimizer:
        early = optimizer.state_dict()
        take_steps(model, optimizer, 2)
        late = optimizer.state_dict()
        wrong = {"for rank 0": comm.allgather(late)[0], "from round 0": early, "damaged": {}}
        for cause, saved in wrong.items():
            with pytest.raises(CheckpointError, match=cause):
                optimizer.load_state_dict(saved if comm.rank == 1 else late)
        expected = bench_run(rules.d2, comm.size, 3).models[comm.rank]
        assert np.array_equal(train_until(model, optimizer, 3), expected)
