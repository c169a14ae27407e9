"""A variant gives the same model, up to rounding, whether or not its vector is cut into blocks.

Long vectors take paths of their own, and the bench's models are too short for them. So the limits
from which a vector counts as long are lowered here, until a small model has several blocks.

Two kinds of variants are left out: those that depend on timing, and those with the recycled
dither, which draws one offset for each block.
"""

import sys
from contextlib import contextmanager

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture import architectures, server_memory
from mpiddl.compression import channel_types, compressors
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.base import BaseProblem
from tests.channel_specs import COMPRESSORS

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.filterwarnings("ignore")]

BLOCK = 64
LIMITS = {
    "BLOCK_ENTRIES": BLOCK,
    "MIN_BLOCKWISE_ENTRIES": BLOCK,  # from which messages are decoded by blocks
    "MIN_ENTRIES": BLOCK,  # from which top-k selects by blocks
    "BLOCK_MULTIPLICATIONS": 4 * BLOCK,  # of a low-rank product
}
SHAPE = (31, 19)  # on up to 8 ranks, a server's shard has several blocks; the last is not full
ROUNDS = 3  # a memory that the first round fills shows in the later ones
# It has no memory, and its singular vectors magnify the last round's rounding hundreds of times.
ONE_ROUND = "bsp / allreduce / atomo"
ROUNDING = 100  # in units of the dtype's precision; the weights are about 1

# One variant for each path. Its dtype is float64 unless the path depends on it.
EXCHANGES = [
    ("bsp / allreduce:ring / identity / whole / adam:0.1", "float64"),
    ("bsp / allreduce:reduce=sum / fp16", "float32"),
    ("bsp / allreduce:reduce=scatter / sign", "float64"),
    ("local:2 / allreduce / ef+int8:24 / whole / sgd:0.1>adaptive:1", "float64"),
    ("bsp / ps", "float64"),
    ("bsp / ps:servers=1", "float64"),  # there are more ranks than workers
    ("local:2 / ps", "float64"),
    ("bsp / shared", "float64"),
    ("bsp / gossip:path,gamma=0.5,order=cta", "float64"),
    ("bsp / gossip:path,gamma=0.5 / diff+topk:0.5", "float64"),
]
ENCODINGS = [  # these take the same path under `Trainer` and `run`
    ("bsp / allreduce / ef+powersgd:2 / whole / momentum:0.1", "float64"),
    ("bsp / allreduce / ef+topk:0.05", "float64"),
    ("bsp / allreduce / bf16", "float32"),
    ("bsp / allreduce / fp16", "float32"),
    ("bsp / allreduce / dithering", "float64"),
    ("bsp / allreduce / natural", "float64"),
    ("bsp / allreduce / onebit", "float64"),
    ("bsp / allreduce / qsgd:4,bucket=24", "float64"),
    ("bsp / allreduce / terngrad", "float64"),
    ("bsp / allreduce / terngrad:bucket=24", "float64"),
    ("bsp / ps / signs", "float64"),
]
# Most other components reach those paths too. `make test` leaves these to `make test-slow`.
OTHERS = [
    *(f"bsp / {name}:path" for name in ("d2", "dcd", "ecd", "push_sum", "tracking")),
    *("bsp / dynamic:0.1", "bsp / easgd", "ssp:1 / allreduce"),
    "local:2 / ps:down=diff+int8 / ef+sign",
    *(f"bsp / allreduce / {compressor}" for compressor in COMPRESSORS),
    *(f"bsp / allreduce / {channel}+int8" for channel in channel_types),
]


class OneMatrix(BaseProblem):
    """A quadratic whose minimum differs by entry, worker and step."""

    def __init__(self, workers, dtype):
        super().__init__("one_matrix", workers, 0, Layout(("w",), (SHAPE,)), dtype)

    def start(self):
        return self.batch(self.workers, 0)

    def batch(self, worker, step):
        return (
            np.random.default_rng([worker, step]).normal(size=self.layout.size).astype(self.dtype)
        )

    def gradient(self, x, batch, out):
        yield PARAMS_NEEDED, 0
        out[...] = x - batch
        yield GRAD_READY, 0


def with_trainer(variant, problem, rounds, comm):
    with mpiddl.Trainer(problem.start().reshape(SHAPE), variant, comm) as trainer:
        steps = rounds * variant.sync.period if trainer.is_worker else 0
        for step in range(steps):
            trainer.step(trainer.params - problem.batch(trainer.rank, step).reshape(SHAPE))
    return trainer.params.ravel()


def with_run(variant, problem, rounds, comm):
    return mpiddl.run(mpiddl.Run(variant, problem, rounds, curve=False), comm).x


every_driver = pytest.mark.parametrize("train", [with_trainer, with_run])


@pytest.fixture(scope="module")
def modules_with_limits():
    """The library's modules that define or import one of `LIMITS`, with that limit's name."""
    for registry in (architectures, channel_types, compressors, optimizers):
        list(registry)  # imports them, so that none keeps a lowered limit after the test

    library = [module for name, module in sys.modules.items() if name.startswith("mpiddl.")]
    found = [(module, name) for module in library for name in LIMITS if name in vars(module)]
    assert {name for _, name in found} == set(LIMITS)
    return found


@pytest.fixture
def depends_on_blocks(comm, modules_with_limits):
    """Return a function that tells whether short blocks change the model of any worker."""

    @contextmanager
    def short_blocks():
        with pytest.MonkeyPatch.context() as patch:
            for module, name in modules_with_limits:
                patch.setattr(module, name, LIMITS[name])
            yield

    def depends(train, variant, dtype="float64", rounds=ROUNDS):
        problem = OneMatrix(comm.size - variant.architecture.servers, dtype)
        whole = train(variant, problem, rounds, comm)
        with short_blocks():
            cut = train(variant, problem, rounds, comm)

        is_same = True
        if comm.rank < problem.workers:
            assert not np.array_equal(whole, problem.start())
            is_same = np.abs(cut - whole).max() <= ROUNDING * np.finfo(dtype).eps
        return not all(comm.allgather(bool(is_same)))

    return depends


@pytest.mark.parametrize(
    ("train", "text", "dtype"),
    [
        *((with_trainer, text, dtype) for text, dtype in EXCHANGES + ENCODINGS),
        *((with_run, text, dtype) for text, dtype in EXCHANGES),
    ],
)
def test_blocks_change_no_model(train, text, dtype, depends_on_blocks):
    assert not depends_on_blocks(train, mpiddl.Variant.parse(text), dtype)


@every_driver
@pytest.mark.parametrize("text", OTHERS)
def test_blocks_change_no_model_of_other_components(train, text, depends_on_blocks):
    rounds = 1 if text == ONE_ROUND else ROUNDS
    assert not depends_on_blocks(train, mpiddl.Variant.parse(text), rounds=rounds)


@every_driver
def test_a_wrong_divisor_for_blocks_is_found(train, depends_on_blocks, monkeypatch):
    apply_mean = server_memory.apply_mean

    def wrong_for_blocks(outer, x, pushes, count, mean, clock):
        apply_mean(outer, x, pushes, count + (mean.size <= BLOCK), mean, clock)

    monkeypatch.setattr(server_memory, "apply_mean", wrong_for_blocks)
    assert depends_on_blocks(train, mpiddl.Variant.parse("bsp / ps"))
