"""The search by fingerprint finds the same message as a search through all of them."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl_extras.rules.runtime.unsent import Message, UnsentMessages, factor_of

LIMIT = 12


def pop_plainly(v, messages):
    for index, message in enumerate(messages):
        if factor_of(v, message.decoded):
            return messages.pop(index)
    return None


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3, 70, 9000])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_the_newest_multiple_is_found(size, dtype):
    rng = np.random.default_rng(size)
    vectors = rng.normal(size=(10, size)).astype(dtype)
    vectors[:5] *= np.arange(size) == rng.integers(size, size=(5, 1))  # as from top-1
    unsent = UnsentMessages(LIMIT)
    expected = []

    for number in range(200):
        v = rng.normal() * rng.choice(vectors)
        if number % 60 == 59:
            unmatched = list(expected)
            matched = [id(pop_plainly(kept, unmatched)) for kept in vectors]
            expected = [message for message in expected if id(message) in matched]
            unsent.keep_multiples(list(vectors))
        elif rng.random() < 0.6:
            message = Message("identity", MessageKey(number, 0, 0), v)
            unsent.add(message)
            expected = [message, *expected][:LIMIT]
        else:
            _, found = unsent.pop_multiple(v) or (0, None)
            assert found is pop_plainly(v, expected)
        assert [message.key for message in unsent] == [message.key for message in expected]
