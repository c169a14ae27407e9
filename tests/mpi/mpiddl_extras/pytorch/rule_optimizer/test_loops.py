"""Loops as people write them get the right model from `RuleOptimizer`, or one warning."""

import copy
import inspect
import re
import warnings
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

import numpy as np
import pytest

import mpiddl
from mpiddl import rules
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged
from mpiddl_extras.rules.runtime import messages, unsent
from tests.rule_streams import start_as_a_new_process

torch = pytest.importorskip("torch")
nn = torch.nn
RuleOptimizer = mpiddl.pytorch.RuleOptimizer
pytestmark = [
    pytest.mark.mpi(min_size=2),
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error::UserWarning"),
]
GUIDE = Path(__file__).parents[5] / "docs/pytorch.md"
INPUTS = torch.arange(12.0).view(4, 3).sin()
LR = 0.05


class Network(nn.Module):
    def __init__(self, seed=0):
        super().__init__()
        torch.manual_seed(seed)
        self.scale = nn.Parameter(torch.tensor(1.0))
        self.body = nn.Linear(3, 4)
        self.head = nn.Linear(4, 1)

    def forward(self, inputs):
        return self.scale * self.head(self.body(inputs).tanh())


def weights(model):
    return nn.utils.parameters_to_vector(model.parameters()).detach().numpy()


def take_steps(model, optimizer, steps):
    def closure():
        optimizer.zero_grad()
        (model(INPUTS) - optimizer.rank).square().mean().backward()

    for _ in range(steps):
        optimizer.step(closure)


def trained(rule, steps=4, model=None, **options):
    model = model or Network()
    with RuleOptimizer(model, rule, LR, **options) as optimizer:
        take_steps(model, optimizer, steps)
    return weights(model)


@contextmanager
def warns_once(text, only_if):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        yield
    found = [str(warning.message) for warning in caught if warning.category is UserWarning]
    assert [text in message for message in found] == ([True] if only_if else []), found


ZEROS = {
    "zeros_like": lambda worker, layer: np.zeros_like(layer),
    "product": lambda worker, layer: 0 * layer.copy(),
    "mean": lambda worker, layer: 0 * worker.mean(layer + worker.rank),
    "mean of zeros": lambda worker, layer: worker.mean(0 * layer),
    "mix": lambda worker, layer: 0 * worker.mix(layer),
    "compress": lambda worker, layer: worker.compress(0 * layer),
    "sample": lambda worker, layer: worker.sample(1, 0 * layer)[0],
}


@pytest.mark.parametrize("origin", ZEROS)
def test_momentum_by_layer_is_kept_also_after_a_load(origin):
    def by_layer(worker, state, lr):
        gradients = worker.layers(worker.mean(worker.grad(state.x)))
        if worker.round == 0:
            state.kept = {i: ZEROS[origin](worker, g) for i, g in enumerate(gradients)}
        for x, m, g in zip(worker.layers(state.x), state.kept.values(), gradients, strict=True):
            m *= 0.5
            m += g
            x -= lr * m

    model = Network()
    with RuleOptimizer(model, by_layer, LR) as optimizer:
        take_steps(model, optimizer, 2)
        optimizer.load_state_dict(optimizer.state_dict())
        take_steps(model, optimizer, 2)
    assert np.array_equal(weights(model), trained("momentum"))


def loses_momentum(worker, state, lr):
    m = state.m
    m += worker.grad(state.x)
    state.x -= lr * m


def loses_its_step(worker, state, lr):
    x = state.x
    x -= lr * worker.grad(x)
    state.x = worker.mix(state.x)


def misplaces_its_step(worker, state, lr):
    x = state.x
    x -= lr * worker.grad(x)
    state.y = x
    state.x = worker.mix(state.x)


def drops_its_step(worker, state, lr):
    return state.x - lr * worker.grad(state.x)


def looks_ahead(worker, state, lr):
    y = state.x
    y *= 0.99
    state.x -= lr * worker.grad(y)


def loses_momentum_on_one_rank(worker, state, lr):
    if worker.rank == worker.n - 1:
        loses_momentum(worker, state, lr)
    state.x = worker.mean(state.x)


@pytest.mark.filterwarnings("ignore:.*has not moved")
@pytest.mark.parametrize(
    "rule", [loses_momentum, loses_its_step, misplaces_its_step, loses_momentum_on_one_rank]
)
def test_a_lost_update_is_refused_on_all_ranks(rule):
    model = Network()

    def train():
        with RuleOptimizer(model, rule, LR) as optimizer:
            optimizer.load_state_dict(optimizer.state_dict())
            take_steps(model, optimizer, 8)

    with pytest.raises(ConfigurationError, match="test_loops.py, line"):
        train()


def test_one_rank_may_keep_its_model():
    def rule(worker, state, lr):
        y = state.x
        y -= lr * worker.grad(y)
        if worker.rank:
            state.x = y

    assert not np.array_equal(trained(rule, steps=9), weights(Network()))


def test_a_look_ahead_is_no_lost_update():
    with warnings.catch_warnings(action="error"):
        trained(looks_ahead, 8)


@pytest.mark.parametrize(
    ("rule", "steps"), [(misplaces_its_step, 1), (drops_its_step, 8), ("delayed_sgd", 2)]
)
def test_a_model_that_never_moves(rule, steps):
    with warns_once("has not moved", only_if=rule != "delayed_sgd"):
        trained(rule, steps)


@pytest.mark.parametrize("compressor", ["fp16", "sign", "topk:0.1", "qsgd:4", "powersgd:1"])
def test_a_scalar_layer_is_compressed_as_one_entry(compressor):
    def first_layer(worker, state, lr):
        gradient = worker.stale(worker.layers(worker.grad(state.x))[0], 0)
        message = worker.compress(gradient, compressor)
        assert message.shape == ()
        state.x[0] -= lr * worker.mean(message)

    assert trained(first_layer, steps=1)[0] == pytest.approx(trained("sgd", steps=1)[0], abs=1e-4)


@pytest.mark.parametrize("compressor", ["sign", "topk:0.1", "fp16"])
def test_layers_are_not_compared_in_pairs(compressor, comm, monkeypatch):
    from mpi4py import MPI

    def late(worker, state, lr):
        for message in state.messages if worker.round else ():
            worker.mean(0.3 * message)
        layers = worker.layers(worker.grad(state.x))
        state.errors = [layer + 1 for layer in layers]
        state.messages = [worker.compress(layer, compressor) for layer in layers]

    def counted(function, *arguments):
        calls.append(function)
        return function(*arguments)

    calls = []
    monkeypatch.setattr(unsent, "factor_of", partial(counted, unsent.factor_of))
    monkeypatch.setattr(np, "shares_memory", partial(counted, np.shares_memory))
    monkeypatch.setattr(messages, "_encode_exactly", None)  # every message must be found
    monkeypatch.setattr("mpiddl_extras.rules.runtime.worker.MAX_UNSENT_BYTES", 0)

    torch.manual_seed(comm.rank)
    model = nn.ParameterList(torch.randn(64) for _ in range(300))
    with RuleOptimizer(model, late, LR, comm=MPI.COMM_SELF) as optimizer:
        for _ in range(2):
            sum(layer.square().sum() for layer in model).backward()
            optimizer.step()
        optimizer.state_dict()
    assert len(calls) < 15 * len(model)


def modes():
    return torch.is_grad_enabled(), torch.is_inference_mode_enabled(), (INPUTS @ INPUTS.T).dtype


BLOCKS = [nullcontext, torch.no_grad, torch.inference_mode, partial(torch.autocast, "cpu")]


@pytest.mark.parametrize("of_rule", BLOCKS)
@pytest.mark.parametrize("of_loop", BLOCKS)
def test_the_rule_and_the_loop_keep_their_own_modes(of_rule, of_loop):
    outside = modes()
    with of_rule():
        inside = modes()

    def rule(worker, state, lr):
        with of_rule():
            rules.local_sgd(worker, state, lr, period=2)
            assert modes() == inside
        assert modes() == outside

    model = Network()
    optimizer = RuleOptimizer(model, rule, LR)
    for call in [optimizer.step] * 3 + [optimizer.close]:
        model(INPUTS).sum().backward()
        with of_loop():
            before = modes()
            call()
            assert modes() == before
        assert modes() == outside


@pytest.mark.parametrize("rule", ["storm", "easgd"])
def test_an_enclosing_autocast_does_not_keep_old_weights(rule):
    with torch.autocast("cpu", cache_enabled=False):
        expected = trained(rule)
    with torch.autocast("cpu"):
        assert np.array_equal(trained(rule), expected)


DRAWS = {
    "coins": lambda worker: [worker.coin(0.5) for _ in range(40)],
    "compressions": lambda worker: worker.compress(np.ones(40), "randk:0.5").tolist(),
}


def drawing(kind, drawn):
    def rule(worker, state, lr):
        drawn.append(tuple(DRAWS[kind](worker)))
        rules.sgd(worker, state, lr)

    return rule


@pytest.mark.parametrize("kind", DRAWS)
@pytest.mark.parametrize("between", ["nothing", "changed copy", "new model"])
def test_each_optimizer_draws_anew_and_a_script_repeats_its_draws(kind, between):
    def script(other_seed):
        start_as_a_new_process()
        model, drawn = Network(), []
        for _ in range(4):
            if between == "changed copy":
                model = copy.deepcopy(model).half().float()
            elif between == "new model":
                model = Network()
            trained(drawing(kind, drawn), steps=1, model=model)
            if other_seed:
                trained("sgd", steps=0, seed=other_seed)
        return drawn

    drawn = script(other_seed=None)
    assert len(set(drawn)) == 4
    assert script(other_seed=1) == drawn


@pytest.mark.parametrize("busy_rank", [0, 1])
def test_the_count_of_rank_0_chooses_the_draws(busy_rank, comm):
    from mpi4py import MPI

    start_as_a_new_process()
    expected, drawn = [], []
    for _ in range(2):
        trained(drawing("coins", expected), steps=1)

    start_as_a_new_process()
    if comm.rank == busy_rank:
        trained("sgd", steps=0, comm=MPI.COMM_SELF)
    trained(drawing("coins", drawn), steps=1)
    assert drawn == [expected[1 if busy_rank == 0 else 0]]


@pytest.mark.filterwarnings("ignore:.*outside its state")
@pytest.mark.parametrize("kind", DRAWS)
def test_a_state_dict_resumes_its_draws_and_the_next_optimizer_has_others(kind):
    start_as_a_new_process()
    model, drawn = Network(), []
    rule = drawing(kind, drawn)
    trained(rule, steps=1, model=model)
    with RuleOptimizer(model, rule, LR) as optimizer:
        saved = optimizer.state_dict()
        take_steps(model, optimizer, 1)

    start_as_a_new_process()
    model = Network()
    with RuleOptimizer(model, rule, LR) as optimizer:
        optimizer.load_state_dict(saved)
        optimizer.load_state_dict(optimizer.state_dict())
        take_steps(model, optimizer, 1)
    trained(rule, steps=1, model=model)
    assert drawn[0] != drawn[1] == drawn[2] != drawn[3]


def test_a_resumed_or_repeated_run_may_keep_its_seed():
    start_as_a_new_process()
    expected = trained("proxskip")
    start_as_a_new_process()
    model = Network()
    with RuleOptimizer(model, "proxskip", LR) as optimizer:
        take_steps(model, optimizer, 2)
        saved = optimizer.state_dict()
    with RuleOptimizer(model, "proxskip", LR) as optimizer:
        optimizer.load_state_dict(saved)
        take_steps(model, optimizer, 2)
    assert np.array_equal(weights(model), expected)


@pytest.mark.slow
@pytest.mark.parametrize("name", rules.SHIPPED)
def test_a_shipped_rule_uses_the_given_compressor_or_refuses_it_at_once(comm, name):
    function = rules.SHIPPED[name]
    options = inspect.signature(function).parameters
    chosen = {"scale": 0.01, "warmup": 4, "periods": (2,)}
    rule = partial(function, **{key: chosen[key] for key in chosen if key in options})

    def result(rule, **options):
        start_as_a_new_process()
        return trained(rule, steps=16, **options)

    def own(worker, state, lr):
        rule(worker, state, lr)

    if "compressor" in options:
        expected = result(partial(rule, compressor="fp16"))
    else:
        with warnings.catch_warnings(record=True, action="always") as caught:
            expected = result(own, compressor="fp16")
        if any(comm.allgather(any("not used compressor" in str(one.message) for one in caught))):
            with pytest.raises(ConfigurationError, match="no use of compressor"):
                RuleOptimizer(Network(), rule, LR, compressor="fp16")
            return
    assert np.array_equal(result(rule, compressor="fp16"), expected)
    assert not np.array_equal(result(rule), expected)


def test_two_compressors_for_one_option_are_refused():
    with pytest.raises(ConfigurationError, match="no use of compressor"):
        trained(partial(rules.diana, compressor="sign"), steps=0, compressor="fp16")
    expected = trained("diana", compressor="fp16")
    for option in "fp16", "":
        rule = partial(rules.diana, compressor=option)
        assert np.array_equal(trained(rule, compressor="fp16"), expected)


@pytest.mark.parametrize("own", ["", "sign"])
def test_a_rule_of_your_own_may_use_the_compressor_late_and_on_one_rank(comm, own):
    def rule(worker, state, lr):
        gradient = worker.grad(state.x)
        if worker.round == 2 and worker.rank == 1:
            gradient = worker.compress(gradient, own)
        state.x -= lr * worker.mean(gradient)

    model = Network()
    warns = own and comm.rank == 0
    with pytest.warns(UserWarning, match="not used compressor") if warns else nullcontext():
        trained(rule, model=model, compressor="topk:0.25")
    assert np.array_equal(weights(model), trained(rule))


@pytest.mark.parametrize("rule", ["sgd", "diana", "ef21"])
def test_a_state_dict_needs_its_compressor_only_if_that_had_an_effect(rule):
    with RuleOptimizer(Network(), rule, LR) as optimizer:
        saved = optimizer.state_dict()
        settings = saved["rule"]["settings"]
        settings[settings.index("compressor=topk:0.25")] = "compressor=sign"  # as 0.20.0 allowed
        with pytest.raises(CheckpointError, match="sign") if rule == "ef21" else nullcontext():
            optimizer.load_state_dict(saved)


@pytest.mark.parametrize("is_personal", [True, False])
def test_a_new_optimizer_that_overwrites_a_head(is_personal, comm):
    model = Network(seed=comm.rank)
    model.head.requires_grad_(False)
    with warns_once("head.bias of rank 1", only_if=is_personal and comm.rank == 0):
        for _ in range(3):
            trained("sgd", steps=1, model=model)
            model.head.bias += comm.rank if is_personal else 1


def saved_with_other_head():
    """Return a model with a frozen head, its optimizer's state, and a copy with the first head."""
    model = Network()
    model.head.requires_grad_(False)
    resumed = copy.deepcopy(model)
    with RuleOptimizer(model, "sgd", LR) as optimizer:
        optimizer.state_dict()
        model.head.weight.data.mul_(2)
        return model, optimizer.state_dict(), resumed


@pytest.mark.parametrize(("head", "steps"), [("saved", 0), ("saved", 2), ("own", 2), (None, 0)])
def test_a_resumed_model_with_other_frozen_parameters(head, steps):
    model, saved, resumed = saved_with_other_head()
    with warns_once("parameter head.weight", only_if=head != "saved"):
        with RuleOptimizer(resumed, "sgd", LR) as optimizer:
            optimizer.load_state_dict(saved)
            if head:
                resumed.load_state_dict((model if head == "saved" else resumed).state_dict())
            take_steps(resumed, optimizer, steps)


def test_training_without_the_saved_frozen_parameters_is_refused_on_all_ranks(comm):
    model, saved, resumed = saved_with_other_head()
    with RuleOptimizer(resumed, "sgd", LR) as optimizer:
        optimizer.load_state_dict(saved)
        if comm.rank == 0:
            resumed.load_state_dict(model.state_dict())
        with pytest.raises(ConfigurationError, match="parameter head.weight"):
            take_steps(resumed, optimizer, 1)


def test_a_save_reads_a_frozen_parameter_only_after_a_change(monkeypatch):
    sizes = []
    name = "mpiddl_extras.pytorch.rule_optimizer.frozen.tensor_checksum"
    monkeypatch.setattr(name, lambda tensor: sizes.append(tensor.numel()))
    model = Network()
    model.table = nn.Parameter(torch.zeros(100, 100), requires_grad=False)
    with RuleOptimizer(model, "sgd", LR) as optimizer:
        for save in range(5):
            if save == 3:
                model.table[0, 1] = 1
            optimizer.state_dict()
    assert sizes.count(model.table.numel()) == 2


@pytest.mark.parametrize("is_training", [True, False])
@pytest.mark.parametrize("use", ["evaluation", "no_grad", "accumulation"])
@pytest.mark.parametrize("effect", ["between_rounds is false", "misses the new lr", ""])
def test_a_forward_pass_that_starts_a_round_is_told_by_its_effect(effect, use, is_training):
    model = Network()
    with warns_once(effect, only_if=effect and use == "evaluation"):
        with RuleOptimizer(model, "sgd", LR) as optimizer:
            for _ in range(2):
                with torch.set_grad_enabled(use != "no_grad"):
                    outputs = model.train(is_training)(INPUTS)
                if use == "accumulation":
                    outputs.sum().backward()

                if effect == "between_rounds is false":
                    assert optimizer.between_rounds == (use == "no_grad")
                if effect == "misses the new lr":
                    optimizer.param_groups[0]["lr"] /= 2
                take_steps(model.train(), optimizer, 1)


@pytest.mark.parametrize("change", ["unfreeze", "new head", "best weights"])
def test_a_second_phase_gets_no_warning(change, comm):
    model = Network(seed=comm.rank)
    model.body.requires_grad_(False)
    with warns_once("", only_if=False):
        trained("fedavg", model=model)
        if change == "unfreeze":
            model.body.requires_grad_(True)
        elif change == "new head":
            model.head = nn.Linear(4, 1)
        elif comm.rank == 0:
            model.load_state_dict(Network(seed=9).state_dict())
        trained("sgd" if change == "best weights" else "fedavg", model=model)


@pytest.mark.parametrize("rule", ["diloco", "majority_vote", partial(rules.one_bit_adam, warmup=2)])
def test_a_rule_that_scales_the_rate_needs_that_option(rule):
    with pytest.raises(ConfigurationError, match=r"scale=1\).*scale=0.01"):
        trained(rule, steps=0)


def warm_up(rule, first):
    model = Network()
    with RuleOptimizer(model, rule, first) as optimizer:
        for _ in range(8):
            take_steps(model, optimizer, 1)
            optimizer.param_groups[0]["lr"] += 0.01


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_a_warm_up_from_zero():
    with warns_once("warm-up above 0", only_if=True), pytest.raises(Diverged, match="lr above 0"):
        warm_up(partial(rules.scaffold, period=4), first=0)
    with warns_once("warm-up above 0", only_if=False):
        warm_up("sgd", first=0)
        warm_up("local_sgd", first=0.01)


def stepping_on_the_state(worker, state, lr):
    for _ in range(8):
        state.x -= lr * worker.grad(state.x)


def stepping_on_layers(worker, state, lr):
    for _ in range(8):
        for x, g in zip(worker.layers(state.x), worker.layers(worker.grad(state.x)), strict=True):
            x -= lr * g


@pytest.mark.parametrize(("steps", "kept"), [(3, 2), (8, 8), (11, 10)])
def test_closing_within_a_round_keeps_all_steps_but_the_last(steps, kept):
    model = Network()
    inner = torch.optim.SGD(model.parameters(), LR)
    with mpiddl.pytorch.DistributedOptimizer(model, inner, "local:8 / allreduce") as optimizer:
        take_steps(model, optimizer, kept)
    assert trained("local_sgd", steps) == pytest.approx(weights(model), abs=1e-6)
    if steps <= 8:
        for rule in stepping_on_the_state, stepping_on_layers:
            assert trained(rule, steps) == pytest.approx(weights(model), abs=1e-6)


def test_closing_within_a_round_averages_the_last_points_also_uphill(comm):
    def uphill(worker, state, lr):
        y = state.x
        for _ in range(4):
            y = y + lr * worker.grad(y)

    model = Network()
    with RuleOptimizer(model, uphill, LR) as optimizer:
        take_steps(model, optimizer, 2)
        points = comm.allgather(weights(model))
        take_steps(model, optimizer, 1)
    assert weights(model) == pytest.approx(np.mean(points, axis=0), abs=1e-6)
    assert weights(model) != pytest.approx(weights(Network()), abs=1e-6)


def with_snapshot(worker, state, lr):
    if worker.round == 0:
        state.snapshot = state.x
    gradient = worker.grad(state.x)
    worker.grad(state.snapshot)
    state.x -= lr * worker.mean(gradient)


def sharpness_aware(worker, state, lr):
    gradient = worker.grad(state.x)
    shifted = state.x + 0.5 * gradient / np.linalg.norm(gradient)
    state.x -= lr * worker.mean(worker.grad(shifted))


@pytest.mark.parametrize("rule", [with_snapshot, sharpness_aware])
def test_closing_before_the_gradient_of_a_probe_leaves_the_last_model(rule):
    assert np.array_equal(trained(rule, steps=9), trained(rule, steps=8))


def test_closing_after_a_mere_forward_pass_leaves_the_model_of_the_last_round():
    model = Network()
    with RuleOptimizer(model, "easgd", LR) as optimizer:
        take_steps(model, optimizer, 4)
        model(INPUTS)  # moves the parameters from the centre to the worker's own model
    assert np.array_equal(weights(model), trained("easgd", 4))


def test_refusals_say_where_to_look(comm):
    with pytest.raises(ConfigurationError, match=r"no option momentum.*period, fraction"):
        trained(partial(rules.fedavg, momentum=0.9))
    for rule in "sgd", "local_sgd":
        with pytest.raises(ConfigurationError, match="#federated-training"):
            trained(rule, steps=1 + comm.rank)


def plain_fedavg_round(model, loaders, epochs):
    models = []
    for loader in loaders:
        client = copy.deepcopy(model)
        optimizer = torch.optim.SGD(client.parameters(), LR, momentum=0.9)
        local_epochs(client, optimizer, loader, epochs)
        models.append(weights(client))
    mean = np.average(models, axis=0, weights=[len(loader.dataset) for loader in loaders])
    nn.utils.vector_to_parameters(torch.from_numpy(mean), model.parameters())


def local_epochs(model, optimizer, loader, epochs):
    for inputs, targets in list(loader) * epochs:
        optimizer.zero_grad()
        nn.functional.mse_loss(model(inputs), targets).backward()
        optimizer.step()


def test_the_federated_rules_of_the_guide_equal_a_plain_loop(comm):
    data = torch.utils.data
    model = Network().double()
    expected = copy.deepcopy(model)
    shards = [torch.randn(3 + 5 * client % 11, 3).double() for client in range(14)]
    loaders = [data.DataLoader(data.TensorDataset(x, x[:, :1].abs()), 5) for x in shards]
    guide = {"loaders": loaders, "epochs": 2, "mse_loss": nn.functional.mse_loss}
    section = GUIDE.read_text("utf-8").split("## Federated training")[1].split("\n## ")[0]
    exec("\n".join(re.findall(r"```python\n(.*?)```", section, re.S)), guide)

    loader = loaders[comm.rank]
    rule = partial(guide["weighted_fedavg"], steps=2 * len(loader), size=len(loader.dataset))
    with RuleOptimizer(model, rule, LR) as optimizer:
        for _ in range(2):
            local_epochs(model, optimizer, loader, epochs=2)
            plain_fedavg_round(expected, loaders[: comm.size], epochs=2)
    assert abs(weights(model) - weights(expected)).max() < 1e-14

    with RuleOptimizer(model, guide["many_clients"], LR) as optimizer:
        for number in range(2):
            guide["train_round"](model, optimizer)
            optimizer.state_dict()
            plain_fedavg_round(expected, guide["my_loaders"](number, 0, 1), epochs=2)
    assert abs(weights(model) - weights(expected)).max() < 1e-14
