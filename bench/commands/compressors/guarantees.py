"""A compressor's stated error constant and message size, checked against measurements.

Constants are compared with the worst error on adversarial vectors, and sizes with the formulas of
`theory` and an entropy lower bound. The parameter `word` is a compressor.

The error constant bounds E|C(v) - v|^2 / |v|^2: by omega if the compressor C is unbiased, and by
1 - delta if it is a contraction.
"""

from __future__ import annotations

from math import lgamma, log, nan
from typing import Any

import numpy as np

from bench.commands.compressors.costs import SPEAKERS, alike, lasting
from bench.harness.predict import mean_of, numbers_of, words_of
from mpiddl.compression import Compressor, Contractive, Key, Unbiased
from mpiddl.compression.wrappers import Chooser, Staged
from mpiddl.errors import ConfigurationError
from theory.compressors.outcomes import adversaries
from theory.cost import ALLREDUCE, RENEWED
from theory.wire import DATA_DEPENDENT, PAYLOAD

ENTRIES = 100  # length of the test vectors
# The largest relative standard error that is accepted, and the sample sizes tried to reach it.
SURE, DRAWS = 0.05, (20, 400)
LATE = 10**6  # a message index beyond any compressor's warm-up
KINDS = {Unbiased: "unbiased", Contractive: "contraction"}


def _quality(compressor: Compressor) -> Unbiased | Contractive | None:
    try:
        return compressor.quality(ENTRIES)
    except ConfigurationError:  # it has no guarantee
        return None


def kind(word: Compressor) -> str:
    """Return "unbiased", "contraction" or "neither"."""
    return KINDS.get(type(_quality(word)), "neither")


def stated(word: Compressor) -> float | None:
    """Return omega for an unbiased compressor, delta for a contraction, and otherwise None."""
    quality = _quality(word)
    return quality.omega if isinstance(quality, Unbiased) else getattr(quality, "delta", None)


def heard(word: Compressor, x: Any, turn: int = 0) -> tuple[Any, Any]:
    """Round-trip `x` (b,); return the decoded vector and the payload, uint8 (used,)."""
    payload, out = np.zeros(word.wire(x.size, x.dtype).nbytes, np.uint8), np.empty_like(x)
    key = Key(0, 0, 0, LATE + turn)
    used = word.encode(x, payload, key)
    word.decode(payload[:used], out, key)
    return out, payload[:used]


def measured(word: Compressor) -> float:
    """Return the largest omega or smallest delta observed on adversarial vectors.

    The relative squared error is averaged over messages. A vector counts only if the standard error
    of that mean is at most 5%.
    """
    rows, relative = adversaries(ENTRIES, 4, np.random.default_rng(0)), []
    for x in np.concatenate((rows[:10], rows[-4:])):
        errors: list[float] = []
        for draws in DRAWS:
            more = range(len(errors), draws)
            errors += [((heard(word, x, draw)[0] - x) ** 2).sum() for draw in more]
            mean = np.mean(errors)
            if np.std(errors) <= SURE * mean * np.sqrt(draws):
                relative.append(float(mean / (x**2).sum()))
                break
    worst = max(relative, default=nan)
    return 1 - worst if kind(word) == "contraction" else worst


COLLECTIVES = ALLREDUCE["halving_doubling"], "bruck"  # as used by `travelled`


def formula(word: Any, heard: Any, payload: Any) -> float | None:
    """Return the predicted bytes for the decoded vector `heard` (b,), or None without a formula.

    For a linear compressor this is the traffic of one average, as in `Travelled`. An adaptive
    compressor records its choice in the last byte of `payload` (used,).
    """
    while isinstance(word, Staged):  # use its final stage
        word = word.inner
    if isinstance(word, Chooser):
        # words: the compressors that a wrapper chooses from
        chosen = formula(word.words[payload[-1]], heard, payload[:-1])
        return None if chosen is None else chosen + 1
    if word.name in RENEWED:  # compressors with a periodic, more expensive refresh
        parameters = numbers_of(word, heard.itemsize)
        means = RENEWED[word.name](*COLLECTIVES, SPEAKERS, heard, heard.itemsize, **parameters)
        # lasting: amortized over the refreshes; alike: the size of an equivalent all-reduce
        return alike(lasting(word, *(mean.bytes for mean in means)))
    if word.linear:
        cost = mean_of(word, heard.size, heard.itemsize, SPEAKERS)
        return None if cost is None else alike(cost.bytes)
    if word.name in PAYLOAD:  # the size depends only on the length
        # words_of: payload bytes as a function of the entries
        return words_of(word, heard.itemsize)(heard.size)
    if word.name not in DATA_DEPENDENT:  # COUNTED: the size depends on the values
        return None
    if word.name == "elias":  # the formula takes integer levels; the smallest nonzero one is 1
        heard = np.rint(heard / np.abs(heard[heard != 0]).min())
    return DATA_DEPENDENT[word.name](heard, heard.itemsize, **numbers_of(word, heard.itemsize))


def entropy(heard: Any, used: float) -> float | None:
    """Return a lower bound on the bits per entry needed to encode the vector `heard` (b,).

    The positions of k nonzero entries take log2 C(b, k) bits. Their values take their empirical
    entropy, or their full width if few repeat. Returns None if the actual size, `used` bytes, is
    smaller, which means that the receiver has side information.
    """
    b, nonzero = heard.size, heard[heard != 0]
    indices = (lgamma(b + 1) - lgamma(nonzero.size + 1) - lgamma(b - nonzero.size + 1)) / log(2)
    _, counts = np.unique(nonzero, return_counts=True)
    if counts.size > nonzero.size / 8:
        values = 8.0 * nonzero.nbytes
    else:
        values = float((counts * np.log2(nonzero.size / counts)).sum())
    bits = indices + values
    return bits / b if bits <= 8 * used else None
