"""The proofs are about `theory.testbed.recursions`, and the bench applies them to `theory.curves`.

So both must give one trajectory for the same algorithm and the same random draws. Pairwise gossip
is left out: the two implement different algorithms (see docs/theory.md).
"""

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from theory.communication.basic_compressors import top_k_mask
from theory.communication.mixing import period_matrices
from theory.curves.algorithm import Algorithm, Channel, Optimizer
from theory.curves.draws import Draws
from theory.curves.orders import ArrivalOrder
from theory.curves.recursion import iterate
from theory.testbed import algorithms
from theory.testbed.graph_constants import push_sum_matrix
from theory.testbed.recursions.compressed import compressor_draws
from theory.testbed.recursions.delayed import arrival_schedules
from theory.testbed.recursions.simulate import gradient_draws, simulate
from theory.testbed.recursions.views import server_views
from theory.testbed.trial import Trial

N, D, T, GAM, K = 4, 6, 24, 0.1, 3
OPTIONS = {"spectrum": tuple(np.geomspace(0.2, 1, D)), "zeta2": 1.0}
TRIAL = Trial("", "heta", N, T, GAM, OPTIONS, seeds=1)
SGD = Optimizer(lr=GAM)
MOMENTUM = Optimizer("momentum", GAM, options={"beta": 0.5, "nesterov": False})
SIGNS = Optimizer("signs", GAM)
DECREASING = Optimizer(schedule=replace(TRIAL, step_offset=30.0).step_sizes())

TOPK = {"compressor": "topk", "k": K}
QSGD = {"compressor": "qsgd", "k": 4, "residual_weight": 0}
RANDK = {"compressor": "randk", "k": K, "residual_weight": 0}
QUANTIZER = Channel("qsgd", {"levels": 4})


def topk(memory: str) -> Channel:
    return Channel("topk", {"ratio": K / D}, memory)


def randk(mask: str = "private", memory: str = "") -> Channel:
    return Channel("randk", {"ratio": K / D, "mask": mask}, memory)


def gossip(architecture: str = "gossip", graph: str = "ring", **fields) -> dict:
    return {
        "architecture": architecture,
        "matrices": period_matrices(graph, N),
        "inner": SGD,
    } | fields


def server(staleness: float, **fields) -> dict:
    """The server of `theory.curves` divides each gradient by n."""
    outer, options = Optimizer(lr=N * GAM), {"servers": 1}
    return dict(architecture="ps", options=options, staleness=staleness, outer=outer) | fields


SERVER = {"algorithm": algorithms.Server()}
RING = {"topology": "ring"}
# The fields of a Trial, and those of the same Algorithm.
CASES = {
    "bsp": ({}, {"outer": SGD}),
    "bsp by server": ({}, {"outer": SGD, "architecture": "ps"}),
    "decreasing step": ({"step_offset": 30.0}, {"outer": DECREASING}),
    "momentum": ({"momentum": 0.5}, {"outer": MOMENTUM}),
    "constant delay": ({"delay": 2}, {"outer": SGD, "staleness": 2}),
    "local": ({"H": 4}, {"inner": SGD, "period": 4}),
    "post-local": ({"H": 4, "warmup": 8}, {"inner": SGD, "period": 4, "warmup": 8}),
    "local momentum": ({"H": 4, "momentum": 0.5}, {"inner": MOMENTUM, "period": 4}),
    "qsgd": (QSGD, {"outer": SGD, "uplink": QUANTIZER}),
    "random-k": (RANDK, {"outer": SGD, "uplink": randk()}),
    "shared mask": (RANDK | {"masks": "shared"}, {"outer": SGD, "uplink": randk("shared")}),
    "fedpaq": (QSGD | {"H": 4}, {"inner": SGD, "period": 4, "uplink": QUANTIZER}),
    "ef top-k": (TOPK, {"inner": SGD, "uplink": topk("ef")}),
    "ef sign": ({"compressor": "sign"}, {"inner": SGD, "uplink": Channel("sign", memory="ef")}),
    "ef with delay": (TOPK | {"delay": 2}, {"inner": SGD, "uplink": topk("ef"), "staleness": 2}),
    "qsparse": (TOPK | {"H": 4}, {"inner": SGD, "period": 4, "uplink": topk("ef")}),
    "ef21": (
        TOPK | {"algorithm": algorithms.MeanGradient(1.0)},
        {"outer": SGD, "uplink": topk("diff")},
    ),
    "diana": (
        RANDK | {"algorithm": algorithms.MeanGradient(K / D)},
        {"outer": SGD, "uplink": randk(memory="diana")},
    ),
    "sign-sgd": ({"algorithm": algorithms.MeanGradient(), "optimizer": "signs"}, {"outer": SIGNS}),
    "majority vote": (
        {
            "algorithm": algorithms.MeanGradient(),
            "optimizer": "signs",
            "compressor": "signs",
            "residual_weight": 0,
        },
        {"outer": SIGNS, "uplink": Channel("signs")},
    ),
    "d-psgd atc": (RING, gossip()),
    "d-psgd cta": (RING | {"gossip": "cta"}, gossip(options={"order": "cta"})),
    "cooperative": (RING | {"H": 4}, gossip(period=4)),
    "one peer": ({"topology": "one_peer_exponential"}, gossip(graph="one_peer_exponential")),
    "choco": (
        TOPK | {"topology": "ring,gamma=0.3", "algorithm": algorithms.Choco(), "H": 2},
        gossip(options={"gamma": 0.3}, uplink=topk("diff"), period=2),
    ),
    "dcd": (RING | QSGD | {"algorithm": algorithms.DCD()}, gossip("dcd", uplink=QUANTIZER)),
    "d2": (
        {"topology": "ring,gamma=0.5", "algorithm": algorithms.D2()},
        gossip("d2", options={"gamma": 0.5}),
    ),
    "tracking": (
        RING | {"algorithm": algorithms.GradientTracking()},
        gossip("tracking", inner=None, outer=SGD),
    ),
    "easgd": (
        {"algorithm": algorithms.ElasticAveraging(0.6), "H": 2},
        {"architecture": "easgd", "options": {"beta": 0.6}, "inner": SGD, "period": 2},
    ),
    "ssp by rounds": (
        {"problem": "het", "algorithm": algorithms.SSPRounds(), "staleness": 1, "speeds": "slow"},
        server(1, outer=SGD),
    ),
    "asp": (SERVER | {"staleness": inf}, server(inf)),
    "ssp": (SERVER | {"staleness": 1, "speeds": "slow"}, server(1)),
    "asp qsgd": (SERVER | QSGD | {"staleness": inf}, server(inf, uplink=QUANTIZER)),
    "ssp ef": (SERVER | TOPK | {"staleness": 2}, server(2, uplink=topk("ef"))),
}


class Replay(Draws):
    """A trial's problem and random draws, for `theory.curves`; records the gradients' points."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(1, 0)
        self.trial, self.oracle, self.run = trial, trial.oracle(), simulate(trial)
        self.x0, self.points = self.oracle.x0, np.full_like(self.run.query_points[0], np.nan)
        senders = replace(trial, n=self.oracle.n)
        self.noise, self.u = (
            gradient_draws(senders, self.oracle)[0],
            compressor_draws(senders, D)[0],
        )
        has_pushes = isinstance(trial.algorithm, algorithms.Server)
        self.pushes = arrival_schedules(trial)[0].worker if has_pushes else None

    def index(self, worker: int, step: int) -> tuple[int, int] | None:
        """Return where the trial has this gradient; a server numbers them in order of arrival."""
        if self.pushes is None:
            return step, worker
        own = np.flatnonzero(self.pushes == worker)
        return (own[step], 0) if step < len(own) else None

    def stochastic(self, x, workers, steps, draws):
        g = np.zeros_like(x)
        for j, (worker, step) in enumerate(zip(workers, steps, strict=True)):
            if (at := self.index(worker, step)) is not None:
                self.points[at] = x[j, 0]
                g[j] = self.oracle.gradients(np.tile(x[j], (self.oracle.n, 1)))[at[1]]
                g[j] += self.noise[at]
        return g

    def _of_messages(self, values, senders, seqs):
        steps = (seqs + 1) * self.trial.H - 1
        indices = [self.index(*one) or (0, 0) for one in zip(senders, steps, strict=True)]
        return np.array([values[at] for at in indices])[:, None]

    def uniform(self, stream, senders, seqs, size):
        inputs = self.run.gradients if self.run.inputs is None else self.run.inputs
        return self._of_messages(np.where(inputs[0] < 0, self.u, 1 - self.u), senders, seqs)

    def mask(self, stream, senders, seqs, size, nnz):
        if senders is None:  # one mask for all workers
            senders, seqs = [0], seqs[:1]
        return top_k_mask(self._of_messages(self.u, senders, seqs), nnz)

    def order(self) -> ArrivalOrder | None:
        """Return the trial's arrivals, followed by those that give all workers T rounds."""
        if self.trial.lead:
            reads = server_views(N, T, self.trial.lead, self.trial.speeds, 0).order
            return ArrivalOrder(T, [(reads % N).tolist()], None)
        if self.pushes is None:
            return None
        pushes = self.pushes.tolist()
        while len(pushes) < N * T:
            pushes.append(min(range(N), key=pushes.count))
        return ArrivalOrder(T, [pushes], None)


def algorithm_of(fields: dict) -> Algorithm:
    return Algorithm(N, ((slice(0, D), ()),), **fields)


def difference(trial: Trial, algorithm: Algorithm) -> float:
    """Return the largest difference between the points at which the two take gradients."""
    replay = Replay(trial)
    iterate(algorithm, replay, replay, [0, algorithm.rounds_for(T)], replay.order())
    # See `servers.visible_updates`.
    served = slice(None, None, 2 if trial.lead else 1)
    return float(np.abs(replay.points - replay.run.query_points[0])[..., served].max())


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_same_trajectory(name: str) -> None:
    trial, algorithm = CASES[name]
    assert difference(replace(TRIAL, **trial), algorithm_of(algorithm)) < 1e-12


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_a_slightly_different_step_size_is_detected(name: str) -> None:
    trial, algorithm = replace(TRIAL, **CASES[name][0]), algorithm_of(CASES[name][1])
    optimizer = algorithm.optimizer
    assert (
        difference(trial, algorithm.with_step_size(1.001 * optimizer.lr, optimizer.schedule)) > 1e-5
    )


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("d-psgd atc", "d-psgd cta"),
        ("random-k", "diana"),
        ("random-k", "shared mask"),
        ("ef top-k", "ef21"),
        ("local", "post-local"),
        ("d2", "tracking"),
        ("ssp", "asp"),
    ],
)
def test_related_algorithms_differ(one: str, other: str) -> None:
    trial, fields = replace(TRIAL, **CASES[one][0]), CASES[other][1]
    assert difference(trial, algorithm_of(fields)) > 1e-3


@pytest.mark.parametrize(("architecture", "agrees"), [("push_sum", True), ("gossip", False)])
def test_push_sum_averages_alike(architecture: str, agrees: bool) -> None:
    """Dynamics starts from distinct models. In curves, a first gradient step leads to them."""
    trial = replace(
        TRIAL, topology="one_way", algorithm=algorithms.PushSum(), initialization="apart"
    )
    starts, points = trial.draws.starts(0, N, D), []

    class Jump:
        x0 = np.zeros(D)

        def stochastic(self, x, workers, steps, draws):
            points.append(x[:, 0].copy())
            return -starts[:, None] * (steps[0] == 0)

    fields = gossip(architecture, inner=Optimizer(), matrices=(push_sum_matrix("one_way", N),))
    iterate(algorithm_of(fields), Jump(), Draws(1, 0), [0, T])
    assert (
        np.allclose(points[1:], simulate(trial).query_points[0, 1:], rtol=0, atol=1e-12) == agrees
    )
