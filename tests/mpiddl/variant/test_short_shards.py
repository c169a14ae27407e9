"""A warning says when short shards more than double the bytes, and its remedy works."""

import re
import warnings

import pytest

import mpiddl
from mpiddl.compression import compressors
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.variant import Variant
from mpiddl.variant.short_shards import warn_of_short_shards

UP, DOWN = (EVENT_FIELDS.index(name) for name in ("up_bytes", "down_bytes"))


def simulate(variant, workers=8, d=100, layers=1):
    """Return rank 0's result of one round, and the warnings of short shards."""
    problem = mpiddl.problem("nc", workers, d=d, layers=layers)
    with warnings.catch_warnings(record=True, action="always") as caught:
        result = mpiddl.simulate(mpiddl.Run(variant, problem, 1))[0]
    found = [one for one in caught if "short shards" in str(one.message)]
    assert all(one.category is mpiddl.TrafficWarning for one in found)
    assert all(one.filename == __file__ for one in found)
    return result, [str(one.message) for one in found]


@pytest.mark.slow
@pytest.mark.parametrize("channel", ["topk:0.01", "ef+sign", "each*topk:0.01", "int8", "fp16"])
@pytest.mark.parametrize("servers", [2, 5, 16])
def test_the_warning_comes_where_the_sent_bytes_more_than_double(channel, servers):
    sharded, warned = simulate(f"bsp / ps:servers={servers} / {channel}", workers=2, layers=2)
    whole, needless = simulate(f"bsp / ps:servers=1 / {channel}", workers=2, layers=2)
    shares = [one.events[:, UP].sum() / one.events[:, DOWN].sum() for one in (sharded, whole)]

    assert not needless
    assert len(warned) == (shares[0] > 2 * shares[1])
    for message in warned:
        assert re.findall(r"[\d.]+%", message) == [f"{share:.2%}" for share in shares]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "remedy"),
    [
        ("local:2 / ps / topk:0.01", "local:2 / ps:servers=1 / topk:0.01"),
        ("asp / buffered:3 / ef+topk:0.01", "asp / buffered:3,servers=1 / ef+topk:0.01"),
        ("bsp / ps:down=diff+topk:0.01", "bsp / ps:down=diff+topk:0.01,servers=1"),
        ("bsp / ps / ef+after:3*topk:0.01", "bsp / ps:servers=1 / ef+after:3*topk:0.01"),
        ("double_squeeze:ratio=0.01", "double_squeeze:ratio=0.01,servers=1"),
    ],
)
def test_servers_are_told_to_be_one(variant, remedy):
    (message,) = simulate(variant)[1]
    assert "servers=1" in message
    assert not simulate(remedy)[1]


@pytest.mark.slow
@pytest.mark.parametrize(("d", "remedy"), [(100, "reduce=auto"), (300, "group=G")])
def test_scatter_is_told_to_gather_only_if_that_sends_less(d, remedy):
    scattered, (message,) = simulate("bsp / allreduce:reduce=scatter / topk:0.01", d=d)
    chosen, needless = simulate("bsp / allreduce:reduce=auto / topk:0.01", d=d)

    assert remedy in message
    assert "servers" not in message
    assert not needless
    gathering_pays = chosen.curve["bytes"][-1] < scattered.curve["bytes"][-1]
    assert gathering_pays == ("group=G" not in message)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "options"),
    [
        ("bsp / ps", {}),
        ("bsp / ps / topk:0.01", {"d": 2000}),
        ("bsp / ps:group=4 / topk:0.01", {}),
        ("bsp / allreduce:reduce=scatter / topk:0.01", {"d": 2000}),
        ("bsp / allreduce:reduce=scatter,group=4 / topk:0.01", {}),
        ("bsp / allreduce:reduce=scatter / randk:0.01,mask=shared", {}),  # it is summed whole
        ("bsp / gossip:ring,gamma=0.1 / diff+topk:0.01", {}),
    ],
)
def test_other_runs_get_no_warning(variant, options):
    assert not simulate(variant, **options)[1]


@pytest.mark.parametrize("name", list(compressors))
@pytest.mark.parametrize("architecture", ["ps", "allreduce:reduce=scatter"])
def test_no_compressor_gets_the_warning_with_long_shards(name, architecture):
    channel = f"{name}*topk:0.5" if "inner" in compressors.parameters(name) else name
    problem = mpiddl.problem("digits_mlp", 4)
    try:
        variant = Variant.parse(f"bsp / {architecture} / {channel}")
        variant.check(problem, 4)
    except mpiddl.ConfigurationError:
        pytest.skip("this compressor cannot be sharded")
    with warnings.catch_warnings(record=True, action="always") as caught:
        warn_of_short_shards(variant, variant.plan(problem), problem)
    assert not caught


def test_a_compressor_may_refuse_the_length_of_a_whole_bucket(monkeypatch):
    topk = type(compressors.parse("topk:0.1"))

    def wire_format(self, b, dtype, original=topk.wire_format):
        if b > 50:
            raise ValueError("too long")
        return original(self, b, dtype)

    monkeypatch.setattr(topk, "wire_format", wire_format)
    result, warned = simulate("bsp / ps / topk:0.1", workers=2)
    assert result.events[:, UP].sum() > 0
    assert not warned
