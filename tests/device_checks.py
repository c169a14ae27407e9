"""NumPy against a device: the comparisons shared by the fake device, the mock runtime and a GPU.

With `exact`, results must be bitwise identical. Otherwise they may differ by rounding.
"""

from __future__ import annotations

from time import perf_counter

import numpy as np

import mpiddl
from mpiddl.arrays import device_of, on_host
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.draws import device_draws
from mpiddl.optim import optimizers
from mpiddl.problems import problems, to_device

DTYPES = ["float32", "float64"]
COMPRESSORS = [
    *(name for name in compressors if compressors[name].__module__.startswith("mpiddl.compr")),
    *(f"qsgd:{levels}" for levels in (1, 3, 15, 31, 63, 127, 300)),  # every bit width
    *("qsgd:4,bucket=16", "qsgd:4,dither=recycled", "int8:5", "topk:0.3*int8", "sampled:0.1"),
    *("randk:0.3", "each*sign", "threshold:0.5*sign"),
]
OPTIMIZERS = [
    *(f"{name}:0.1" for name in optimizers),
    *("momentum:0.1,nesterov=yes,weight_decay=0.1", "one_bit_adam:0.1,warmup=1"),
]
PROBLEMS = [name for name in problems if problems[name].__module__.startswith("mpiddl.problems")]
VARIANTS = [
    "bsp / allreduce / identity / layerwise / adamw:0.01",
    "bsp / allreduce / efg+powersgd:2 / whole / momentum:0.05",
    "bsp / allreduce / ef+oktopk:0.1 / whole / sgd:0.1",
    "bsp / allreduce / ef+gtopk:0.1 / whole / sgd:0.1",
    "bsp / allreduce / randk:0.5,mask=shared / whole / sgd:0.1",
    "local:2 / allreduce:ring / ef+topk:0.1 / whole / sgd:0.1",
    "ssp:1 / allreduce / fp16 / whole / sgd:0.1",
    "bsp / ps / qsgd:15 / whole / sgd:0.1",
    "bsp / gossip:ring,gamma=0.3 / diff+int8 / whole / sgd:0.1",
]


def assert_same(found, expected, exact):
    """Compare a device array with a NumPy array, relative to the largest entry."""
    assert device_of(found) is not None
    assert (found.dtype, found.shape) == (expected.dtype, expected.shape)
    tolerance = 0 if exact else {4: 1e-4, 8: 1e-10}[expected.itemsize]
    scale = np.abs(expected[np.isfinite(expected)]).max(initial=0)
    np.testing.assert_allclose(on_host(found), expected, rtol=0, atol=tolerance * scale)


def vector(dtype, size=301, seed=0):
    return np.random.default_rng(seed).standard_normal(size).astype(dtype)


def round_trip(xp, text, v, turn=0):
    compressor, key, v = compressors.parse(text), MessageKey(0, 0, 0, turn), xp.asarray(v)
    payload, out = (
        xp.zeros(compressor.wire_format(v.size, v.dtype).nbytes, "uint8"),
        xp.empty_like(v),
    )
    compressor.decode(payload[: compressor.encode(v, payload, key)], out, key)
    return out


@np.errstate(all="ignore")
def check_compressor(device, text, v, exact=True):
    with device_draws():
        expected = round_trip(np, text, v)
    assert_same(round_trip(device.namespace, text, v), expected, exact)


def check_optimizer(device, text, dtype, exact=True):
    def trained(xp):
        x = xp.asarray(vector(dtype))
        optimizer = optimizers.parse(text).open(x, (slice(0, 100), slice(100, x.size)))
        for t in range(3):
            optimizer.apply(x, xp.asarray(vector(dtype, seed=t + 1)), t)
        return x

    assert_same(trained(device.namespace), trained(np), exact)


def gradient(problem, step=0):
    x = problem.start() + 0.125
    out = x * 0
    for _ in problem.gradient(x, problem.batch(1, step), out):
        pass
    return out


def check_problem(device, name, dtype, exact=True):
    host = mpiddl.problem(name, 3, dtype=dtype, zeta2=0.5)
    assert_same(gradient(to_device(host, device)), gradient(host), exact)


def check_training(device, text, exact=True, run=lambda job: mpiddl.simulate(job)[0]):
    def trained(where):
        problem = mpiddl.problem("digits_mlp", 2, hidden=4, device=where)
        return run(mpiddl.Run(mpiddl.Variant.parse(text), problem, 4, eval_every=4)).x

    with device_draws():
        expected = trained("cpu")
    assert_same(trained(device), expected, exact)


def check_trainer(device, text, folder, comm=None, exact=True):
    """A Trainer that is saved and resumed on the device equals an uninterrupted one on the host."""

    def trained(xp, steps, save=False, load=False):
        params = {"w": xp.ones((12, 12)), "b": xp.zeros(3)}
        with mpiddl.Trainer(params, text, comm) as t:
            if load:
                t.load(folder)
            while t.steps < steps:
                noise = xp.asarray(vector("float64", 144, 10 * t.steps + t.rank)).reshape(12, 12)
                t.step({"w": t.params["w"] + noise, "b": t.params["b"] - 1})
            if save:
                t.save(folder)
        return t.params["w"]

    with device_draws():
        expected = trained(np, 6)
    trained(device.namespace, 3, save=True)
    assert_same(trained(device.namespace, 6, load=True), expected, exact)


def bandwidth(device, x, operation):
    """Describe the throughput of `operation` on `x`, and its time in copies of `x`."""

    def seconds(work):
        device.synchronize()
        start = perf_counter()
        work()
        device.synchronize()
        return perf_counter() - start

    own, copy = (np.median([seconds(work) for _ in range(7)]) for work in (operation, x.copy))
    gigabytes = x.nbytes / 1e9
    return f"{gigabytes / own:.3g} GB/s, the time of {own / copy:.1f} device copies"
