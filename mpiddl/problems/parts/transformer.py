"""A pre-norm Transformer: residual blocks of attention and feed-forward layers.

Source  A. Vaswani et al., "Attention is all you need", NeurIPS 2017.  arXiv:1706.03762
        R. Xiong et al., "On layer normalization in the Transformer architecture", ICML 2020.
        arXiv:2002.04745
Paper   block (pre-norm):  a <- a + attention(norm a)      a <- a + dense(gelu(dense(norm a)))
        and a norm at the end

Differs from the paper: positional embeddings are learned, and there is no dropout, so f is
deterministic.
"""

from mpiddl.errors import ConfigurationError
from mpiddl.problems.parts import Layer, Sequential
from mpiddl.problems.parts.attention import Attention
from mpiddl.problems.parts.dense import Dense
from mpiddl.problems.parts.gelu import Gelu
from mpiddl.problems.parts.norm import LayerNorm
from mpiddl.problems.parts.positional import PositionalEmbedding
from mpiddl.problems.parts.residual import Residual
from mpiddl.system.validation import require_integer


def transformer(length: int, width: int, heads: int, blocks: int, causal: bool) -> Sequential:
    """Return a Transformer on (b, length, width); `causal` masks later positions.

    Raises ConfigurationError if a size is below 1, `blocks` is negative, or `heads` does not divide
    `width`.
    """
    if require_integer("width", width, 1) % require_integer("heads", heads, 1):
        raise ConfigurationError(f"heads = {heads}: must divide width = {width}")
    layers: list[Layer] = [PositionalEmbedding(length, width)]
    for _ in range(require_integer("blocks", blocks, 0)):
        attention = (Dense(width, 3 * width), Attention(heads, causal), Dense(width, width))
        mlp = (Dense(width, 4 * width), Gelu(), Dense(4 * width, width))
        layers += [Residual(Sequential(LayerNorm(width), *branch)) for branch in (attention, mlp)]
    return Sequential(*layers, LayerNorm(width))
