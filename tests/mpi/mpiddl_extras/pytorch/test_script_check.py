"""A script's learning rate, schedule, clipping and weight decay take effect, or draw one warning.

The effect of a setting is the factor by which it changes the distance that the weights travel.
Plain PyTorch shows what that factor should be.
"""

import warnings
from functools import cache, partial

import pytest

import mpiddl
from mpiddl.recipes import recipes

torch = pytest.importorskip("torch")
pytestmark = [pytest.mark.mpi, pytest.mark.enough(2)]

STEPS = 32
REFUSED = ["dc_asgd", "gradient_tracking", "one_bit_adam", "qg_dsgdm", "zero_one_adam"]
RUNNABLE = [name for name in recipes if name not in REFUSED]
TOLERANCE = 2  # a factor; each setting has an effect of about ten
clip_norm = partial(torch.nn.utils.clip_grad_norm_, max_norm=0.1)
SETTINGS = {
    "learning rate": {"rate_factor": 0.1},
    "schedule": {"schedule": lambda step: 0.15 - 0.1 * step / STEPS},
    "clipping": {"after_backward": clip_norm},
    "weight decay": {"weight_decay": 10},
}


def fitting_optimizer(text, parameters, rate_factor, weight_decay, wraps):
    variant = recipes.parse(text)
    pair = variant.optimizers
    config = pair.inner or pair.outer
    if config.name == "adam":
        return torch.optim.Adam(parameters, 1e-4 * rate_factor, weight_decay=weight_decay)

    rate = 1 if pair.outer.name in ("signs", "lars", "lamb") else 0.003
    momentum = config.beta if config.name == "momentum" else 0
    if not wraps and variant.sync.period == 1:  # plain PyTorch must supply the recipe's momentum
        momentum = momentum or getattr(variant.channel, "beta", pair.outer.momentum)
    return torch.optim.SGD(parameters, rate * rate_factor, momentum, weight_decay=weight_decay)


def train(
    text,
    wraps=True,
    outer=None,
    rate_factor=1,
    weight_decay=0,
    penalty=0,
    schedule=lambda step: 1,
    after_backward=lambda weights: None,
    loss_scale=1,
):
    """Return the distance travelled down a noisy slope of about 1, and this rank's warnings."""
    random = torch.Generator().manual_seed(0)
    slope = torch.randn(8, 8, generator=random, dtype=torch.float64) / 8
    weights = torch.nn.Parameter(slope.clone())  # so weight decay adds to the slope
    optimizer = fitting_optimizer(text, [weights], rate_factor, weight_decay, wraps)

    with warnings.catch_warnings(record=True, action="always") as caught:
        if wraps:
            model = torch.nn.ParameterList([weights])
            optimizer = mpiddl.pytorch.DistributedOptimizer(
                model, optimizer, f"recipe:{text}", outer=outer
            )
        scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, schedule)
        scaler = torch.amp.GradScaler("cpu", loss_scale, growth_interval=4, enabled=loss_scale > 1)
        for _ in range(STEPS):
            optimizer.zero_grad()
            loss = (weights * slope).sum() * (0.5 + torch.rand((), generator=random))
            scaler.scale(loss + penalty / 2 * weights.square().sum()).backward()
            scaler.unscale_(optimizer)
            after_backward(weights)
            scaler.step(optimizer)
            scaler.update()
            scheduler.step()
        if wraps:
            optimizer.close()

    distance = float(((slope - weights.detach()) * slope).sum())
    messages = [str(warning.message) for warning in caught]
    return distance, [message for message in messages if "the script's" in message]


@cache
def plain_distance(text, wraps, outer):
    distance, messages = train(text, wraps, outer)
    assert not messages
    return distance


def deviation_and_warnings(comm, text, setting, outer=None):
    """Return the factor between the setting's effects here and in plain PyTorch, at least 1."""
    distance, messages = train(text, outer=outer, **SETTINGS[setting])
    effect = distance / plain_distance(text, True, outer)

    normalizes = recipes.parse(text).optimizers.outer.name in ("signs", "lars", "lamb", "adam")
    if normalizes and setting in ("clipping", "weight decay"):
        expected = 1  # by their definition, these ignore the length of the gradient
    else:
        reference, _ = train(text, wraps=False, **SETTINGS[setting])
        expected = reference / plain_distance(text, False, None)

    deviation = max(effect / expected, expected / effect) if effect * expected > 0 else float("inf")
    return max(comm.allgather(deviation)), sum(comm.allgather(messages), [])


@pytest.mark.parametrize("name", RUNNABLE)
def test_each_setting_takes_effect_or_draws_one_warning(comm, name):
    variant = recipes[name]()
    if getattr(variant.architecture, "backup", 0) >= comm.size:
        pytest.skip("a backup worker needs another one")
    for setting in SETTINGS:
        deviation, messages = deviation_and_warnings(comm, name, setting)
        if messages:
            (only,) = messages
            assert setting in only
        elif not variant.timing_dependent:
            assert deviation < TOLERANCE, setting


@pytest.mark.parametrize("text", ["dgc:warmup=1", "gspar:ratio=0.03"])
def test_exchanging_updates_mends_clipping(comm, text):
    deviation, (message,) = deviation_and_warnings(comm, text, "clipping")
    assert deviation > TOLERANCE
    assert "outer='sgd:1'" in message

    deviation, messages = deviation_and_warnings(comm, text, "clipping", outer="sgd:1")
    assert deviation < TOLERANCE
    assert not messages


def test_exchanging_updates_gives_weight_decay_the_momentum_of_dgc(comm):
    expected, _ = train("dgc:warmup=1", penalty=1)
    distance, messages = train("dgc:warmup=1", weight_decay=1)
    (only,) = sum(comm.allgather(messages), [])
    assert "outer='sgd:1'" in only
    assert distance < 0.8 * expected

    assert train("dgc:warmup=1", outer="sgd:1", weight_decay=1) == (pytest.approx(expected), [])


@pytest.mark.parametrize(
    ("name", "setting", "advice"),
    [
        ("fedadam", "learning rate", "fedadam:tau=0.001"),
        ("fedadam", "schedule", "fedadam:tau=0.001"),
        ("signum", "schedule", "signum:rate=0.001@cosine:1000"),
        ("lamb", "weight decay", "lamb:decay=10"),
    ],
)
def test_the_advised_option_trains_without_a_warning(comm, name, setting, advice):
    _, messages = train(name, **SETTINGS[setting])
    (only,) = sum(comm.allgather(messages), [])
    assert f"'{advice}'" in only
    assert plain_distance(advice, True, None) > 0


def test_with_tau_a_small_learning_rate_counts():
    longer, _ = train("fedadam:tau=0.001", rate_factor=0.01)
    shorter, messages = train("fedadam:tau=0.001", rate_factor=0.001)
    assert longer / shorter == pytest.approx(10, rel=0.1)
    assert not messages


def clip_values(weights):
    weights.grad.data.clamp_(-0.01, 0.01)


@pytest.mark.parametrize(
    ("name", "options", "count"),
    [
        ("dgc", {"after_backward": clip_values}, 1),
        ("dgc", {"after_backward": clip_norm, "weight_decay": 0.1}, 1),
        ("dgc", {"after_backward": clip_norm, "loss_scale": 1024}, 1),
        ("dgc", {"loss_scale": 1024}, 0),
        ("dgc", {"after_backward": partial(clip_norm, max_norm=1000)}, 0),
        ("dgc", {"after_backward": lambda weights: weights.grad.div_(4)}, 0),
        ("dgc", {"after_backward": lambda weights: weights.grad[::2].zero_()}, 0),
        ("mem_sgd", {"after_backward": clip_norm}, 1),
        ("mem_sgd:compressor=identity", {"after_backward": clip_norm}, 0),
        ("mem_sgd:compressor=int8", {"after_backward": clip_norm}, 0),
        ("mem_sgd", SETTINGS["schedule"] | SETTINGS["weight decay"], 0),
        ("natural_compression", {"after_backward": clip_norm}, 0),
        ("slowmo", SETTINGS["schedule"] | SETTINGS["clipping"] | SETTINGS["weight decay"], 0),
    ],
)
def test_only_harmful_clipping_draws_a_warning(comm, name, options, count):
    _, messages = train(name, **options)
    assert sum(comm.allgather(len(messages))) == count
