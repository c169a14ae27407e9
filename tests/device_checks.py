"""NumPy against a device: the comparisons shared by the fake device, the emulator and a GPU.

With `exact`, results must be bitwise identical. Otherwise they may differ by rounding.
"""

from time import perf_counter

import numpy as np

import mpiddl
from mpiddl.arrays import device_of, on_host
from mpiddl.compression import MessageKey, channel_types, compressors
from mpiddl.compression.draws import device_draws
from mpiddl.optim import optimizers
from mpiddl.problems import problems, to_device
from mpiddl.recipes.ladder import RUNGS, SPARSE
from mpiddl.runtime.replicas import ROW_BYTES, checksum

DTYPES = ["float32", "float64"]
COMPRESSORS = [
    *(name for name in compressors if compressors[name].__module__.startswith("mpiddl.compr")),
    *(f"qsgd:{levels}" for levels in (1, 3, 15, 31, 63, 127, 300)),  # every bit width
    *("qsgd:4,bucket=16", "qsgd:4,dither=recycled", "int8:5", "topk:0.3*int8", "sampled:0.1"),
    *("randk:0.3", "each*sign", "threshold:0.5*sign", "topk:0.9*sign"),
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
    "bsp / allreduce:auto,reduce=sum / fp16 / whole / sgd:0.1",
    "ssp:1 / allreduce:reduce=sum / bf16 / layerwise / sgd:0.1",
    "ssp:1 / allreduce:group=2 / ef+topk:0.1 / whole / sgd:0.1",
    "bsp / ps / qsgd:15 / whole / sgd:0.1",
    "bsp / gossip:ring,gamma=0.3 / diff+int8 / whole / sgd:0.1",
]
CELLS = (
    *("asp / ps", "ssp:1 / dc_asgd", "local:2 / easgd", "asp / allreduce:quorum=solo"),
    *("ssp:1 / gossip:ring", "asp / gossip:ring", "bsp / push_sum:ring", "bsp / tracking:ring"),
    *("bsp / dynamic:0.01", "bsp / allreduce:reduce=scatter", "bsp / ps:backup=1"),
)
CHANNELS = (
    *(f"{memory}+sign" for memory in channel_types),
    *("ef+countsketch:0.1", "ef+scalecom:0.1", "ef+variance", "terngrad:shared", "ef+accordion"),
    *("ef+adacomp:5", "ef+gaussiank:0.1", "diff:scaled=no+terngrad:bucket=4"),
)
# Run in the simulator only.
MORE_VARIANTS = [
    *(f"{cell} / identity / whole / sgd:0.1" for cell in CELLS),
    *(f"bsp / allreduce / {channel} / whole / sgd:0.1" for channel in CHANNELS),
]
RUNG_VARIANTS = {
    name: str(rung.recipe(0.01)) if rung.outer else rung.variant
    for name, rung in (RUNGS | SPARSE).items()
}


def assert_same(found, expected, exact):
    """Compare a device array with a NumPy array, relative to the largest entry."""
    assert device_of(found) is not None
    assert (found.dtype, found.shape) == (expected.dtype, expected.shape)
    tolerance = 0 if exact else {4: 1e-4, 8: 1e-10}[expected.itemsize]
    scale = np.abs(expected[np.isfinite(expected)]).max(initial=0)
    np.testing.assert_allclose(on_host(found), expected, rtol=0, atol=tolerance * scale)


def vector(dtype, size=301, seed=0):
    return np.random.default_rng(seed).standard_normal(size).astype(dtype)


def awkward_vectors(dtype):
    """Return empty, single, zero, tied, tiny, huge and non-finite vectors."""
    v, kind = vector(dtype), np.finfo(dtype)
    extreme = v * kind.tiny**0.75, v * kind.max**0.75
    broken = np.where(v > 2, np.inf, v), np.where(v > 2, np.nan, v)
    return v[:0], v[:1], v * 0, np.rint(v), *extreme, *broken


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


def check_odd_offsets(device, text, dtype, exact=True):
    """Compress slices of odd sizes that begin at entry 1, and leave their neighbours alone."""
    xp = device.namespace
    compressor = compressors.parse(text)
    key = MessageKey(0, 0, 0, 0)
    for size in (3, 37, 2051):
        expected = vector(dtype, size + 2)
        found = xp.array(expected)
        payload = xp.empty(compressor.wire_format(size, dtype).nbytes, "uint8")
        compressor.decode(payload[: compressor.encode(found[1:-1], payload, key)], found[1:-1], key)
        with device_draws():
            expected[1:-1] = round_trip(np, text, expected[1:-1])
        assert_same(found, expected, exact)


def check_checksum(device):
    """State dicts store checksums, so they depend on neither the device nor the address."""
    data = np.random.default_rng(0).integers(256, size=3 * ROW_BYTES + 13, dtype="uint8")
    on_device = device.namespace.asarray(data)
    for part in (*(slice(start, None) for start in range(8)), slice(1, 4), slice(1, ROW_BYTES + 1)):
        assert checksum(on_device[part]) == checksum(data[part].copy())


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


def check_training(
    device, text, exact=True, run=lambda job: mpiddl.simulate(job)[0], steps=4, workers=2
):
    def trained(where):
        problem = mpiddl.problem("digits_mlp", workers, hidden=4, device=where)
        return run(mpiddl.Run(mpiddl.Variant.parse(text), problem, steps, eval_every=steps)).x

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
