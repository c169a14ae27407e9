"""Count the GPU work of a round of `DistributedOptimizer`; the arguments name rungs.

The layers and buckets are those of GPT-2 with 124M parameters, divided by `SCALE`. A pass reads or
writes as many bytes as the model has. Each array of a kernel counts once and in full, even if it is
indexed, and a copy counts twice. PyTorch's own work and memory are not counted.
"""

import gc
import json
import re
import sys

import cupy
import numpy as np
import torch

from mpiddl.architecture import messages
from mpiddl.comm.guard import guard
from mpiddl.optim import sgd
from mpiddl.pytorch import DistributedOptimizer
from mpiddl_extras.ladder import RUNGS, SPARSE
from mpiddl_extras.pytorch.algorithm import Algorithm
from tests.cupy.emulator import kernels, pytorch, streams
from tests.cupy.mock_runtime import counted, counts

SCALE = 256
WIDTH, DEPTH, VOCABULARY, CONTEXT = 768, 12, 50257, 1024
BUCKET_BYTES = 25_000_000
ITEM_BYTES = {"bool": 1, "char": 1, "short": 2, "int": 4, "float": 4, "long": 8, "double": 8}
SHAPE_OFFSET = 16  # in a CArray, after the pointer and the size; the strides follow


def layer_sizes():
    def linear(inputs, outputs):
        return [inputs * outputs, outputs]

    norm = [WIDTH, WIDTH]
    attention = linear(WIDTH, 3 * WIDTH) + linear(WIDTH, WIDTH)
    perceptron = linear(WIDTH, 4 * WIDTH) + linear(4 * WIDTH, WIDTH)
    blocks = (norm + attention + norm + perceptron) * DEPTH
    return [size // SCALE for size in (VOCABULARY * WIDTH, CONTEXT * WIDTH, *blocks, *norm)]


class CountingKernel(kernels.Kernel):
    def run(self, dimensions, arguments):
        for parameter, argument in zip(self.parameters, arguments, strict=True):
            if array := re.search(r"CArray<.*?(\w+), (\d+)", parameter):
                layout = np.frombuffer(argument[SHAPE_OFFSET:], "int64", 2 * int(array[2]))
                shape, strides = np.split(layout, 2)
                counts["accessed"] += int(shape[strides != 0].prod()) * ITEM_BYTES[array[1]]
        super().run(dimensions, arguments)


class PeakMemory(cupy.cuda.MemoryHook):
    nbytes = 0

    def malloc_postprocess(self, **_):
        self.nbytes = max(self.nbytes, pytorch.pool.used_bytes())


def count(name):
    rung = (RUNGS | SPARSE)[name]
    algorithm = Algorithm(rung.variant, rung.outer)
    variant = re.sub(r"fused:\w+", f"fused:{BUCKET_BYTES // SCALE}B", algorithm.text)
    model = torch.nn.ParameterList(torch.zeros(size) for size in layer_sizes())
    model_bytes = sum(parameter.nbytes for parameter in model)
    local = torch.optim.SGD(model.parameters(), lr=0.1)
    with DistributedOptimizer(model, local, variant, outer=rung.outer) as optimizer:
        for _ in range(2):  # the first round allocates
            with counted() as found, PeakMemory() as peak:
                for _ in range(algorithm.variant.sync.period):
                    optimizer.zero_grad()
                    torch.autograd.backward(list(model), list(map(torch.randn_like, model)))
                    optimizer.step()
                streams.run_all()
        if optimizer.rank == 0:
            costs = {
                "rung": name,
                "passes": round(found["accessed"] / model_bytes, 1),
                "launches": found["launch"],
                "synchronizations": found["synchronize"] + found["item"],
                "held": round(pytorch.pool.used_bytes() / model_bytes, 1),
                "peak": round(peak.nbytes / model_bytes, 1),
            }
            print(json.dumps(costs), flush=True)


if __name__ == "__main__":
    kernels.Kernel = CountingKernel
    sgd.BLOCK_ENTRIES //= SCALE
    messages.SAMPLED_ENTRIES //= SCALE
    with guard(), pytorch.emulated_cuda():
        for argument in sys.argv[1:]:
            count(argument)
            gc.collect()
