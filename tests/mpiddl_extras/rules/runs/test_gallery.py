"""The gallery's rules are the library's variants, or equal a second form with a server."""

import re
from functools import cache, partial
from itertools import count, islice

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import compressors
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.analysis.closure import Closure
from mpiddl_extras.rules.runs import checks
from mpiddl_extras.rules.runs.loading import Graphs, make_rule, rules_of
from mpiddl_extras.rules.runs.setting import Setting, usual_step_size
from mpiddl_extras.rules.runs.training import train
from mpiddl_extras.rules.runtime.execution import run_directly
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.staleness import random_delay

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ample_budget")]

N = 5  # odd, so that no vote is tied
LR = 0.1
ROUNDS = 8  # enough for ProxSkip to use its h after a coin has shown heads
PERIOD = 4
DEFAULTS = Graphs("ring,gamma=0.5"), "topk:0.25"
LINEAR = Setting(mpiddl.problem("breast_cancer", N, 0, sharding="sorted", batch=4), LR, 12)
NETWORK = Setting(mpiddl.problem("digits_mlp", N, dtype=float), LR)  # which does not start at zero
NAMES = [name for name, value in vars(gallery).items() if callable(value) and name[0] != "_"]


def rule_of(name, setting, **options):
    function = getattr(gallery if name in NAMES else survey, name)
    return make_rule(name, partial(function, **options), setting, *DEFAULTS)


def run(name, setting, lr=LR, **options):
    """Return the mean model of every round, and the log with the coins and samples."""
    results = [
        *islice(run_directly(rule_of(name, setting, **options), setting.workload, lr), ROUNDS)
    ]
    return np.array([result.models.mean(axis=0) for result in results]), results[-1].logs[0]


EVERYONE = {"fraction": 1}
# The variant, the options that give it, and a change of options that must not.
VARIANTS = {
    "adamw": ("adamw:0.01", {"lr": 0.01}, {"weight_decay": 0}),
    "decreasing_steps": ("sgd:0.1@decay:32", {}, {"halved_at": 33}),
    "delayed_sgd": ("ssp:2 / allreduce", {}, {"delay": 3}),
    "one_peer_exponential": ("gossip:one_peer_exponential", {}, {"lr": 0.101}),
    "sgp": ("push_sum:directed_random:0.3", {"graph": "directed_random:0.3"}, {"graph": "ring"}),
    "fedavg": ("local:4 / ps", EVERYONE, {"fraction": 0.8}),
    "fedavgm": ("local:4 / ps / sgd:0.1>momentum:1,beta=0.5", EVERYONE, {"beta": 0.4}),
    "fedadam": ("local:4 / ps / sgd:0.1>adam:0.01,eps=0.001", EVERYONE, {"tau": 1e-4}),
    "diloco": ("local:8 / adamw:0.001>momentum:0.7,nesterov=yes", {}, {"decay": 0}),
    "diana": ("diana+randk:0.25", {"alpha": 8 / 31}, {"alpha": 0.25}),  # it sends 8 of 31 entries
    "majority_vote": ("bsp / ps:down=diff+sign / signs / whole / signs:0.001", {}, {"lr": 0.101}),
    "dgc": (
        "mc:0.5,mask=yes,clip=0.1+warmup:2,steps=2*topk:0.02",  # it clips lr times the gradient
        {"compressor": "warmup:2,steps=2*topk:0.02"},
        {"clip": np.inf},
    ),
    # The library departs from these two papers, in the momentum and in what is compressed. Those
    # parts are switched off here, and compared with SERVERS.
    "power_sgd": ("ef+powersgd:2 / sgd:0.2", {"beta": 0}, {"compressor": "powersgd:3"}),
    "one_bit_adam": (
        "bsp / one_bit_adam:0.001,warmup=3,eps=0.001",
        {"compressor": "identity", "warmup": 3},
        {"warmup": 4},
    ),
}
ON_LINEAR = "diana", "majority_vote", "one_bit_adam"  # which has no zero gradients


@pytest.mark.parametrize("name", VARIANTS)
def test_a_rule_is_the_librarys_variant_and_with_another_option_is_not(name):
    variant, options, change = VARIANTS[name]
    setting = LINEAR if name in ON_LINEAR else NETWORK
    curve = mpiddl.simulate(mpiddl.Run(variant, setting.problem, ROUNDS + 1, 1))[0].curve
    expected = curve["loss"][1:-1]  # the end drains a pipeline
    for given, is_equal in (options, True), (options | change, False):
        models, _ = run(name, setting, **given)
        assert np.allclose([*map(setting.problem.loss, models)], expected, 1e-10, 0) == is_equal


@pytest.mark.parametrize("compressor", ["qsgd:1", "randk:0.032258", "topk:0.2"])  # 1 of 31
def test_diana_takes_the_librarys_alpha_from_its_compressor(compressor):
    alpha = compressors.parse(compressor).error_bound(31).contraction_scale
    models, _ = run("diana", LINEAR, compressor=compressor)
    for given, is_equal in (alpha, True), (0.25, False):
        expected, _ = run("diana", LINEAR, compressor=compressor, alpha=given)
        assert np.allclose(models, expected, 1e-4) == is_equal


@pytest.mark.parametrize("betas", [(0.9, 0.999), (0.5, 0.8)])
def test_adamw_is_that_of_pytorch_on_the_mean_gradient(betas):
    torch = pytest.importorskip("torch")
    models, log = run("adamw", NETWORK, lr=0.01, beta1=betas[0], beta2=betas[1])
    clients = Clients(log)
    x = torch.tensor(NETWORK.workload.x0)
    optimizer = torch.optim.AdamW([x], lr=0.01, betas=betas)
    for model in models:
        x.grad = torch.tensor(clients.gradients(x.numpy())[0].mean(axis=0))
        optimizer.step()
        assert np.allclose(model, x.numpy(), 0, 1e-10)


class Clients:
    """All workers as a server sees them, with the coins and samples of a run. Row i is worker i."""

    def __init__(self, log):
        self.samples = log.samples
        self.coins = log.coins
        self.batches = [count() for _ in range(N)]

    def gradients_of(self, i, *points):
        return NETWORK.workload.gradients(i, next(self.batches[i]), points)

    def gradients(self, *points):
        """Return (points, N, d), on one new batch for each worker."""
        rows = [np.broadcast_to(x, (N, x.shape[-1])) for x in points]
        return np.stack([self.gradients_of(i, *(x[i] for x in rows)) for i in range(N)], axis=1)

    def local_models(self, x, linear=0, quadratic=0):
        y = x
        for _ in range(PERIOD):
            y = y - LR * (self.gradients(y)[0] + linear + quadratic * y)
        return y


def fedprox(clients, x, mu=0.1):
    for sampled in clients.samples:
        x = clients.local_models(x, -mu * x, mu)[sampled].mean(axis=0)
        yield x


def scaffold(clients, x):
    controls = np.zeros((N, x.size))
    for sampled in clients.samples:
        c = controls.mean(axis=0)
        y = clients.local_models(x, c - controls)
        controls[sampled] = (controls - c + (x - y) / (PERIOD * LR))[sampled]
        x = y[sampled].mean(axis=0)
        yield x


def feddyn(clients, x, alpha=0.1):
    duals = np.zeros((N, x.size))
    for sampled in clients.samples:
        y = clients.local_models(x, -duals - alpha * x, alpha)[sampled]
        duals[sampled] -= alpha * (y - x)
        x = y.mean(axis=0) - duals.mean(axis=0) / alpha
        yield x


def fednova(clients, x, periods=(2, 4, 6, 8, 2)):
    while True:
        sums = np.zeros((N, x.size))
        for i in np.repeat(range(N), periods):
            sums[i] += clients.gradients_of(i, x - LR * sums[i])[0]
        x = x - LR * np.mean(periods) * (sums.T / periods).mean(axis=1)
        yield x


def proxskip(clients, x, p=0.5):
    h = 0
    for t in count():
        x = x - LR * (clients.gradients(x)[0] - h)
        if clients.coins[t] == [True]:
            projected = np.tile((x - LR / p * h).mean(axis=0), (N, 1))
            h = h + p / LR * (projected - x)
            x = projected
        yield x.mean(axis=0)


def signs(v):
    return np.copysign(abs(v).mean(axis=-1, keepdims=True), v)


def marina(clients, x):
    def large_batch(x):
        return np.mean([clients.gradients(x)[0] for _ in range(4)], axis=0)

    messages = large_batch(x)
    for t in count(1):
        g = messages.mean(axis=0)
        following = x - LR * g
        yield following
        if clients.coins[t] == [True]:
            messages = large_batch(following)
        else:
            messages = g + signs(np.subtract(*clients.gradients(following, x)))
        x = following


def storm(clients, x, step_size, c=0.5 / LR**2):
    (d,) = clients.gradients(x).mean(axis=1)
    norms = [np.linalg.norm(d)]
    while True:
        eta = step_size(np.square(norms).sum())
        new, old = clients.gradients(x - eta * d, x).mean(axis=1)
        x = x - eta * d
        d = new + (1 - c * eta**2) * (d - old)
        norms.append(np.linalg.norm(new))
        yield x


def power_sgd(clients, x):
    means = []
    while True:
        means.insert(0, clients.gradients(x)[0].mean(axis=0))
        x = x - LR * (means[0] + sum(0.5**age * g for age, g in enumerate(means)))
        yield x


def one_bit_adam(clients, x, warmup=3):
    m, v, errors, server_error = np.zeros(4)
    for t in count(1):
        (g,) = clients.gradients(x)
        momenta = 0.9 * m + 0.1 * g
        if t <= warmup:
            m = momenta.mean(axis=0)
            v = 0.999 * v + 0.001 * g.mean(axis=0) ** 2
        else:
            sent = signs(momenta + errors)
            errors = errors + momenta - sent
            m = signs(sent.mean(axis=0) + server_error)
            server_error = server_error + sent.mean(axis=0) - m
        x = x - 0.001 * m / (1 - 0.9**t) / (np.sqrt(v / (1 - 0.999 ** min(t, warmup))) + 0.001)
        yield x


def stale_server(clients, x, beta=0, period=1, lam=0):
    models = [x]
    for t in count():
        delays = [random_delay(NETWORK.workload.seed, i, t, 0, 2) for i in range(N)]
        old = np.array([models[max(t - delay, 0)] for delay in delays])
        g = 0
        for _ in range(period):
            g = g + clients.gradients(old - LR * g)[0]
        x = x - LR * (g + lam * g**2 * (x - old)).mean(axis=0) + beta * (x - models[max(t - 1, 0)])
        models.append(x)
        yield x


# Like VARIANTS, with a generator of the server's models.
SERVERS = {
    "async_momentum": (partial(stale_server, beta=0.5), {}, {"delay": 1}),
    "fedbuff": (partial(stale_server, period=2), {}, {"delay": 3}),
    "dc_asgd": (partial(stale_server, lam=0.04), {}, {"lam": 0}),
    "fedavg": (partial(fedprox, mu=0), {}, EVERYONE),
    "fedavgm": (partial(fedprox, mu=0), {"beta": 0}, EVERYONE),
    "fedprox": (fedprox, {}, {"mu": 0}),
    "scaffold_sampled": (scaffold, {}, EVERYONE),
    "feddyn": (feddyn, {}, {"alpha": 0.2}),
    "fednova": (fednova, {}, {"periods": (4, 2, 6, 8)}),
    "proxskip": (proxskip, {"p": 0.5}, {"p": 0.51}),
    "marina": (marina, {"compressor": "sign"}, {"compressor": "identity"}),
    "storm": (
        partial(storm, step_size=lambda squares: 2 * LR / np.cbrt(8 + squares)),
        {"w": 8},
        {"first_a": 0.4},
    ),
    "storm_constant": (partial(storm, step_size=lambda _: LR), {}, {"a": 0.4}),
    "power_sgd": (power_sgd, {"compressor": "identity"}, {"beta": 0.4}),
    "one_bit_adam": (one_bit_adam, {"warmup": 3}, {"compressor": "identity"}),
}


@pytest.mark.parametrize("name", SERVERS)
def test_a_rule_is_its_form_with_a_server_and_with_another_option_is_not(name):
    server, options, change = SERVERS[name]
    models, log = run(name, NETWORK, **options)
    assert {heads for coins in log.coins.values() for heads in coins} in (set(), {True, False})
    expected = [*islice(server(Clients(log), NETWORK.workload.x0), ROUNDS)]
    assert np.allclose(models, expected, 0, 1e-10)
    assert not np.allclose(run(name, NETWORK, **options | change)[0], expected, 0, 1e-10)


def test_every_rule_is_found_is_compared_and_has_one_source():
    assert [rule.name for rule in rules_of(gallery, LINEAR, *DEFAULTS)] == NAMES
    assert {*VARIANTS, *SERVERS} == {*NAMES}
    for name in NAMES:
        assert len(re.findall(r"Source: .*arXiv:\d{4}\.\d{5}", getattr(gallery, name).__doc__)) == 1


MEASURED = (
    "adamw async_momentum fedbuff dc_asgd fedadam fednova diloco majority_vote power_sgd dgc "
    "one_bit_adam storm"
).split()


def test_seventeen_algorithms_have_a_trace_that_equals_their_run_and_a_predicted_curve():
    names = [*NAMES, "qsgd", "ef21", "d2", "choco"]
    measured = []
    for name in names:
        rule = rule_of(name, LINEAR)
        try:
            rounds = [*islice(rule.rounds(N, LR), LINEAR.steps)]
        except NotTraceable:
            measured.append(name)
            continue
        run = train(rule, LINEAR)
        assert checks.trace_error(rounds, LINEAR, run.models, run.logs) < 1e-12, name
        closure = Closure(rounds, LINEAR.task)
        gaps = [closure.advance() for _ in range(3)]
        assert 0 < gaps[-1] < gaps[0], name
    assert measured == MEASURED
    assert len(names) - len(measured) == 17


@cache
def usual_network():
    problem = mpiddl.problem("digits_mlp", 4)
    return Setting(problem, usual_step_size(problem), 32)


@pytest.mark.parametrize("name", NAMES)
def test_a_rule_trains_a_network_at_the_default_step_size(name):
    setting = usual_network()
    if name == "adamw":  # its lr is PyTorch's, without the `scale` of the other Adam rules
        setting = Setting(setting.problem, 0.01, setting.steps)
    rule = rule_of(name, setting)
    training = train(rule, setting)
    assert training.curve["loss"][-1] < training.curve["loss"][0] / 2
    assert training.read_as_zero <= training.written
    assert not checks.needs_zero_start(rule, setting)
