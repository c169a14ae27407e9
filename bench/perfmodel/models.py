"""Built-in workloads: layer shapes and costs of ResNet, VGG-16, Inception V3, BERT and GPT-2.

Times are for a V100 in float32, on which the quantitative survey measured ResNet-50 and BERT.
ResNet-101 is assumed to reach the FLOP/s of ResNet-50, and GPT-2 that of BERT-Base. Inception V3
and VGG-16 are scaled from ResNet-50 by TensorFlow's P100 benchmarks (142 and 154 against 219
samples/s). `Workload.with_seconds` rescales a workload to another device.

Normalization, ReLU, GELU, softmax and dropout are charged for their memory traffic. Transformers
tie the token embedding to the decoder: the decoder's time is assigned to its bias, and the
embedding's gradient is ready last.
"""

from collections.abc import Callable, Iterable, Iterator
from math import prod
from typing import NamedTuple

from bench.perfmodel.workload import ITEMSIZE, Layer, Workload
from mpiddl.errors import ConfigurationError
from mpiddl.registry import fold_name, unknown_message

FLOP_PER_BYTE = 17.0  # FLOPs per byte of memory traffic on a V100: 15.7e12 / 0.9e12


def weight_layer(name: str, shape: tuple[int, ...], uses: float) -> Layer:
    """Return a layer with `uses` multiply-adds per parameter and sample."""
    flop = 2.0 * prod(shape) * uses
    return Layer(name, shape, flop, flop)


def bias_layer(name: str, size: int) -> Layer:
    """Return a layer of `size` parameters with negligible cost."""
    return Layer(name, (size,), 0.0)


def memory_bound_layer(name: str, size: int, entries: float, flop: float = 0.0) -> Layer:
    """Return a layer that costs `entries` memory accesses and `flop` operations per sample."""
    return Layer(name, (size,), flop + FLOP_PER_BYTE * ITEMSIZE * entries, flop)


def _with_bias(name: str, shape: tuple[int, ...], uses: float) -> Iterator[Layer]:
    yield weight_layer(name, shape, uses)
    yield bias_layer(f"{name}.bias", shape[0])


def _conv_batch_norm(name: str, shape: tuple[int, ...], side: int) -> Iterator[Layer]:
    """Yield a convolution with `side` x `side` outputs and its batch norm (5 memory passes)."""
    yield weight_layer(f"{name}.conv", shape, side * side)
    yield memory_bound_layer(f"{name}.scale", shape[0], 5 * shape[0] * side * side)
    yield bias_layer(f"{name}.shift", shape[0])


def resnet(*blocks: int) -> Iterator[Layer]:
    """Yield the layers of a bottleneck ResNet with the given number of `blocks` per stage.

    The first block of a stage downsamples in its 3 x 3 convolution.
    """
    yield from _conv_batch_norm("stem", (64, 3, 7, 7), 112)

    # Each stage doubles the channels and halves the side of the image.
    channels = 64
    input_side = 56
    for stage, count in enumerate(blocks):
        width = 64 << stage
        side = 56 >> stage
        for block in range(count):
            name = f"stage{stage + 1}.{block + 1}"
            yield from _conv_batch_norm(f"{name}.reduce", (width, channels, 1, 1), input_side)
            yield from _conv_batch_norm(f"{name}.middle", (width, width, 3, 3), side)
            yield from _conv_batch_norm(f"{name}.expand", (4 * width, width, 1, 1), side)
            if block == 0:
                yield from _conv_batch_norm(f"{name}.shortcut", (4 * width, channels, 1, 1), side)
            channels = 4 * width
            input_side = side

    yield from _with_bias("classes", (1000, channels), 1)


def vgg16() -> Iterator[Layer]:
    """Yield the layers of VGG-16, where one cheap dense layer holds most of the parameters."""
    channels = 3
    side = 224
    for stage, (width, count) in enumerate(((64, 2), (128, 2), (256, 3), (512, 3), (512, 3))):
        for number in range(count):
            name = f"stage{stage + 1}.{number + 1}"
            yield from _with_bias(name, (width, channels, 3, 3), side * side)
            channels = width
        side //= 2
    yield from _with_bias("wide", (4096, 512 * 7 * 7), 1)
    yield from _with_bias("narrow", (4096, 4096), 1)
    yield from _with_bias("classes", (1000, 4096), 1)


Branch = tuple[tuple[int, int], ...]  # output channels and kernel entries of each convolution


def _factorized(channels: int) -> tuple[Branch, ...]:
    """Return the branches of an Inception module with 1 x 7 and 7 x 1 kernels."""
    single_7x7 = ((channels, 1), (channels, 7), (192, 7))
    return ((192, 1),), single_7x7, ((channels, 1), *3 * ((channels, 7),), (192, 7)), ((192, 1),)


def _inception_35x35(pooled: int) -> tuple[Branch, ...]:
    return ((64, 1),), ((48, 1), (64, 25)), ((64, 1), (96, 9), (96, 9)), ((pooled, 1),)


INCEPTION_8X8: tuple[Branch, ...] = (
    ((320, 1),),
    ((384, 1), (384, 3), (384, 3)),
    ((448, 1), (384, 9), (384, 3), (384, 3)),
    ((192, 1),),
)
MODULES: tuple[tuple[int, int, tuple[Branch, ...]], ...] = (  # input channels, side, branches
    (3, 149, (((32, 9),),)),
    (32, 147, (((32, 9), (64, 9)),)),
    (64, 73, (((80, 1),),)),
    (80, 71, (((192, 9),),)),
    (192, 35, _inception_35x35(32)),
    (256, 35, _inception_35x35(64)),
    (288, 35, _inception_35x35(64)),
    (288, 17, (((384, 9),),)),
    (288, 35, (((64, 1), (96, 9)),)),
    (96, 17, (((96, 9),),)),
    *((768, 17, _factorized(width)) for width in (128, 160, 160, 192)),
    (768, 17, (((192, 1),), ((192, 1), (192, 7), (192, 7)))),
    (192, 8, (((320, 9),), ((192, 9),))),
    (1280, 8, INCEPTION_8X8),
    (2048, 8, INCEPTION_8X8),
)


def inception() -> Iterator[Layer]:
    """Yield the layers of Inception V3 without the auxiliary classifier."""
    for number, (channels, side, branches) in enumerate(MODULES, 1):
        for letter, branch in zip("abcd", branches, strict=False):
            inner = channels
            for depth, (out, kernel) in enumerate(branch, 1):
                name = f"module{number}{letter}.{depth}"
                yield from _conv_batch_norm(name, (out, inner, kernel), side)
                inner = out
    yield from _with_bias("classes", (1000, 2048), 1)


HEAD_DIM = 64  # of an attention head


def _layer_norm(name: str, width: int, tokens: int) -> Iterator[Layer]:
    """Yield a layer norm, including the preceding dropout and residual sum (8 memory passes)."""
    yield memory_bound_layer(f"{name}.scale", width, 8 * width * tokens)
    yield bias_layer(f"{name}.shift", width)


def _block(name: str, width: int, tokens: int, fused_qkv: bool = False) -> Iterator[Layer]:
    """Yield a transformer block; `fused_qkv` fuses the query, key and value projections."""
    for part in ("attention",) if fused_qkv else ("query", "key", "value"):
        yield from _with_bias(f"{name}.{part}", (3 * width if fused_qkv else width, width), tokens)
    yield weight_layer(f"{name}.output", (width, width), tokens)
    scores = width // HEAD_DIM * tokens**2  # scaled, masked, softmax, dropout: 8 passes
    yield memory_bound_layer(f"{name}.output.bias", width, 8 * scores, 4.0 * tokens**2 * width)
    yield from _layer_norm(f"{name}.attended", width, tokens)
    yield weight_layer(f"{name}.wide", (4 * width, width), tokens)
    yield memory_bound_layer(f"{name}.wide.bias", 4 * width, 16 * width * tokens)  # GELU: 4 passes
    yield from _with_bias(f"{name}.narrow", (width, 4 * width), tokens)
    yield from _layer_norm(f"{name}.end", width, tokens)


def bert(blocks: int, width: int, tokens: int = 64, vocabulary: int = 30528) -> Iterator[Layer]:
    """Yield the layers of BERT for sequences of `tokens`, with both pretraining heads."""
    yield Layer("tokens", (vocabulary, width), 0.0)
    yield Layer("positions", (512, width), 0.0)
    yield Layer("sentences", (2, width), 0.0)
    yield from _layer_norm("embedded", width, tokens)
    for block in range(blocks):
        yield from _block(f"block{block + 1}", width, tokens)
    yield from _with_bias("pooled", (width, width), 1)
    yield from _with_bias("next", (2, width), 1)
    yield from _with_bias("guess", (width, width), tokens)
    yield from _layer_norm("guessed", width, tokens)
    logits = vocabulary * tokens
    yield memory_bound_layer("decoder.bias", vocabulary, 4 * logits, 2.0 * width * logits)


def gpt2(blocks: int = 12, width: int = 768, tokens: int = 1024) -> Iterator[Layer]:
    """Yield the layers of GPT-2, by default the smallest model."""
    vocabulary = 50257
    yield Layer("tokens", (vocabulary, width), 0.0)
    yield Layer("positions", (tokens, width), 0.0)
    for block in range(blocks):
        yield from _block(f"block{block + 1}", width, tokens, fused_qkv=True)
    logits = vocabulary * tokens
    yield memory_bound_layer("end.scale", width, 4 * logits, 2.0 * width * logits)
    yield bias_layer("end.shift", width)


class BuiltinModel(NamedTuple):
    """A built-in model, with the batch size and throughput of one device."""

    layers: Callable[[], Iterable[Layer]]
    batch: int
    throughput: float  # samples per second
    description: str


MODELS = {
    "resnet50": BuiltinModel(lambda: resnet(3, 4, 6, 3), 64, 253.1, "161 tensors, 25.6 M params"),
    "resnet101": BuiltinModel(lambda: resnet(3, 4, 23, 3), 64, 132.7, "314 tensors, 44.5 M params"),
    "inception3": BuiltinModel(inception, 64, 164.0, "284 tensors, 23.8 M params"),
    "vgg16": BuiltinModel(vgg16, 64, 178.0, "32 tensors, 138.4 M params"),
    "bert_base": BuiltinModel(lambda: bert(12, 768), 64, 212.8, "206 tensors, 110.1 M params"),
    "bert_large": BuiltinModel(lambda: bert(24, 1024), 8, 49.0, "398 tensors, 336.2 M params"),
    "gpt2": BuiltinModel(gpt2, 4, 10.3, "148 tensors, 124.4 M params, 1024 tokens"),
}


def workload(text: str) -> Workload:
    """Return the built-in workload named `text`."""
    text = next((name for name in MODELS if fold_name(name) == fold_name(text)), text)
    if text not in MODELS:
        hint = (
            "or give the path of a FILE.json or FILE.csv that lists the layers, or a number of "
            "parameters such as 7B"
        )
        raise ConfigurationError(f"{unknown_message('model', text, MODELS)}, {hint}")
    model = MODELS[text]
    seconds = model.batch / model.throughput
    source = f"for {model.batch} samples on a V100"
    return Workload(text, model.batch, seconds, tuple(model.layers()), source)
