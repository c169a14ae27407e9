"""Subclasses of `Identity` have its name, but not its shortcuts."""

from unittest.mock import Mock

import pytest

from mpiddl.architecture.means import Averager
from mpiddl.compression import compressors
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.identity import Identity

pytest.importorskip("torch")

from mpiddl_extras.pytorch.algorithm import Algorithm, _InPlace
from mpiddl_extras.pytorch.unchanged import _keeps_entries


class Own(Identity):
    pass


@pytest.mark.parametrize("compressor", [Identity(), Own()], ids=["plain", "own"])
def test_only_the_plain_identity_is_known_to_keep_the_entries_of_a_model(compressor):
    is_kept = _keeps_entries(MemorylessChannel(compressor), carries_models=True)
    assert is_kept == (type(compressor) is Identity)


def test_a_subclass_that_prints_as_the_identity_is_not_replaced(monkeypatch):
    monkeypatch.setitem(compressors._components, "own", lambda: Own())
    algorithm = Algorithm("bsp / allreduce / own", outer=None)
    assert algorithm.compresses
    assert algorithm.variant.channel.compressor == Own()


@pytest.mark.parametrize("kind", [Identity, Own, _InPlace])
def test_only_the_plain_identity_is_averaged_in_shared_memory(kind, monkeypatch):
    persistent_mean = Mock()
    monkeypatch.setattr("mpiddl.architecture.means.PersistentMean", persistent_mean)
    Averager.persist(Mock(sharded=None, max_in_flight=1), MemorylessChannel(kind()))
    assert persistent_mean.called == (kind is Identity)
