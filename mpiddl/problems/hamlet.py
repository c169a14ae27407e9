"""Character-level language models on Shakespeare's Hamlet.

The option `texts` is the number of training sequences. Each is a row of inputs, then labels:

    next-character prediction: the characters, then the successor of each
    masked prediction: the characters, the masked positions, the original characters

The first 90 % of the play is for training and the rest for testing. Sequences start at evenly
spaced offsets, so even a few span the whole text. A unigram model has a loss of 3.23 nats per
character. See data/LICENSE-data.md for the source.

15 % of the positions are masked, as in J. Devlin et al., "BERT: pre-training of deep bidirectional
Transformers for language understanding", NAACL 2019, arXiv:1810.04805. Of these, 80 % show the mask
token, 10 % a random character and 10 % the original. Masks are drawn once, so f is a sum over fixed
rows.

The models are built from parts/ and use tied embeddings:

    hamlet_decoder   causal Transformer, next character            d = 4608 in 16 layers
    hamlet_encoder   bidirectional Transformer, masked characters  d = 4624 in 16 layers
    hamlet_lstm      dense layer and LSTM, next character          d = 3152 in 4 layers

The only known constant is the heterogeneity zeta2, for replicated data.
"""

from functools import cache
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, ceil_div, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.problems.datasets import load_text
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Sequential
from mpiddl.problems.parts.dense import Dense
from mpiddl.problems.parts.lstm import LSTM
from mpiddl.problems.parts.masked import MaskedPrediction
from mpiddl.problems.parts.tied import TiedEmbedding
from mpiddl.problems.parts.transformer import transformer
from mpiddl.system.validation import require_integer, require_number

VOCAB_SIZE = 65  # also the index of the mask token
MASKED_FRACTION = 0.15
P_MASK_TOKEN = 0.8
P_RANDOM_TOKEN = 0.1


@cache
def _split_text() -> tuple[Array, Array]:
    """Return the training text and the test text."""
    tokens, _ = load_text("hamlet")
    cut = len(tokens) * 9 // 10
    return tokens[:cut], tokens[cut:]


def _sequences(length: int, extra: int, sequences: int) -> tuple[Array, Array]:
    """Return the training sequences and a quarter as many for testing, `length` + `extra` long."""
    size = require_integer("length", length, 1) + extra
    splits = []
    counts = require_integer("texts", sequences, 1), ceil_div(sequences, 4)
    for part, count in zip(_split_text(), counts, strict=True):
        if size > len(part):
            raise ConfigurationError(
                f"length = {length}: must be at most {len(part) - extra} to fit in the text"
            )
        starts = np.linspace(0, len(part) - size, count).astype(np.intp)
        splits.append(part[starts[:, None] + np.arange(size)].astype(np.float64))
    return splits[0], splits[1]


def next_character_rows(length: int, texts: int) -> tuple[Array, Array]:
    """Return next-character training rows (texts, 2 length) and test rows; float64."""
    splits = _sequences(length, 1, texts)
    training, held_out = (np.column_stack((one[:, :-1], one[:, 1:])) for one in splits)
    return training, held_out


def masked_count(length: int) -> int:
    """Return the number of masked positions: 15 % of `length`, at least one."""
    return max(1, round(MASKED_FRACTION * length))


def masked_rows(length: int, texts: int) -> tuple[Array, Array]:
    """Return masked training rows (texts, length + 2 masked positions) and test rows; float64."""
    training, held_out = _sequences(length, 0, texts)
    return _mask(training, 0), _mask(held_out, 1)


def _mask(sequences: Array, key: int) -> Array:
    rng = random_stream(0, Purpose.PROBLEM, key)
    count, length = sequences.shape
    positions = rng.permuted(np.tile(np.arange(length), (count, 1)), axis=1)
    positions = positions[:, : masked_count(length)]
    original = np.take_along_axis(sequences, positions, axis=1)
    draws = rng.random(original.shape)
    random_ids = rng.integers(VOCAB_SIZE, size=original.shape)
    unmasked = np.where(draws < P_MASK_TOKEN + P_RANDOM_TOKEN, random_ids, original)
    shown = np.where(draws < P_MASK_TOKEN, VOCAB_SIZE, unmasked)
    masked = sequences.copy()
    np.put_along_axis(masked, positions, shown, axis=1)
    return np.column_stack((masked, positions, original))


@problems.register("hamlet_decoder")
def hamlet_decoder(
    workers: int,
    seed: int,
    *,
    length: int = 16,
    width: int = 16,
    heads: int = 2,
    blocks: int = 1,
    texts: int = 256,
    lam: float = 0.0,
    **options: Any,
) -> NeuralNetwork:
    """A small Transformer that predicts the next character of Hamlet.

    Uses `texts` sequences of `length` characters, `blocks` blocks with `heads` heads and embedding
    size `width`, and the penalty (lam/2) |x|^2. `options` as in `NeuralNetwork`.
    """
    splits = next_character_rows(length, texts)
    model = TiedEmbedding(VOCAB_SIZE, width, transformer(length, width, heads, blocks, causal=True))
    lam = require_number("lam", lam)
    return NeuralNetwork(
        "hamlet_decoder", workers, seed, *splits, model, lam, labels_per_row=length, **options
    )


@problems.register("hamlet_encoder")
def hamlet_encoder(
    workers: int,
    seed: int,
    *,
    length: int = 16,
    width: int = 16,
    heads: int = 2,
    blocks: int = 1,
    texts: int = 1024,
    lam: float = 0.0,
    **options: Any,
) -> NeuralNetwork:
    """A small BERT-style Transformer that predicts masked characters of Hamlet.

    It has the options of `hamlet_decoder`.
    """
    splits = masked_rows(length, texts)
    inner = transformer(length, width, heads, blocks, causal=False)
    model = MaskedPrediction(length, TiedEmbedding(VOCAB_SIZE + 1, width, inner))

    lam = require_number("lam", lam)
    masked = masked_count(length)
    return NeuralNetwork(
        "hamlet_encoder", workers, seed, *splits, model, lam, labels_per_row=masked, **options
    )


@problems.register("hamlet_lstm")
def hamlet_lstm(
    workers: int,
    seed: int,
    *,
    length: int = 16,
    width: int = 16,
    texts: int = 256,
    lam: float = 0.0,
    **options: Any,
) -> NeuralNetwork:
    """An LSTM that predicts the next character of Hamlet; tested on the last scenes.

    Uses `texts` sequences of `length` characters, hidden size `width` and the penalty (lam/2)
    |x|^2. `options` as in `NeuralNetwork`.
    """
    splits = next_character_rows(length, texts)
    width = require_integer("width", width, 1)
    model = TiedEmbedding(VOCAB_SIZE, width, Sequential(Dense(width, 4 * width), LSTM(width)))
    lam = require_number("lam", lam)
    return NeuralNetwork(
        "hamlet_lstm", workers, seed, *splits, model, lam, labels_per_row=length, **options
    )
