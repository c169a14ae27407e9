"""A frozendict is saved and restored like a dict, in a user's component and in `extra`."""

import json
from types import SimpleNamespace

import numpy as np

from mpiddl.checkpoint.extra import for_new_worker
from mpiddl.checkpoint.state import Decoder, Encoder


def test_it_comes_back_frozen_and_its_arrays_are_restored_in_place():
    saved = SimpleNamespace(table=frozendict(x=np.ones(3)), seen={frozendict(k=1): 2})
    target = SimpleNamespace(table=frozendict(x=(x := np.zeros(3))), seen={})
    encoder = Encoder()
    tree = json.loads(json.dumps(encoder.encode(saved, "state")))

    Decoder(encoder.arrays.__getitem__, x).decode(tree, target)
    assert type(target.table) is frozendict
    assert target.table["x"] is x
    assert x.tolist() == [1, 1, 1]
    assert target.seen == saved.seen


def test_a_new_worker_does_not_repeat_the_draws_of_a_generator_in_it():
    saved = frozendict(rng=np.random.default_rng(0))
    assert for_new_worker(saved, {}, 5)["rng"].random() != np.random.default_rng(0).random()
