"""The formula for the bytes between hosts, against the messages of simulated runs."""

from fractions import Fraction

import pytest

import mpiddl
from bench.harness.timing_model import ConstantGradient
from mpiddl.layout import Layout
from mpiddl_extras.measuring.links.host_bytes import bytes_between_hosts
from mpiddl_extras.measuring.links.host_formulas import bytes_leaving_host

ENTRIES = 720  # every number of senders below divides it, so that all shards are equal
ENTRY_BYTES = 4

pytestmark = pytest.mark.filterwarnings("ignore::mpiddl.TrafficWarning")


def predicted(text, hosts, per_host):
    return bytes_between_hosts(mpiddl.Variant.parse(text), ENTRIES, ENTRY_BYTES, hosts, per_host)


def simulated(text, hosts, per_host):
    workers = hosts * per_host
    model = ConstantGradient(workers, Layout(("x",), ((ENTRIES,),)))
    spans = []
    mpiddl.simulate(mpiddl.Run(text, model, rounds=1, curve=False), trace=spans)
    sent = (span for span in spans if span.rank < workers)  # dedicated servers come last
    crossing = (span.bytes for span in sent if span.rank // per_host != span.peer // per_host)
    return Fraction(sum(crossing), hosts)


@pytest.mark.parametrize(
    ("hosts", "per_host", "group"),
    [(1, 4, 1), (3, 1, 1), (2, 3, 1), (3, 3, 1), (2, 3, 3), (3, 4, 2), (5, 2, 2)],
)
@pytest.mark.parametrize(
    ("options", "compressor"),
    [("auto", "fp16"), ("reduce=gather", "topk:0.1"), ("gather=ring,reduce=scatter", "sign")],
)
def test_compressed_bytes_are_exact(options, compressor, hosts, per_host, group):
    text = f"bsp / allreduce:{options},group={group} / {compressor}"
    assert simulated(text, hosts, per_host) == predicted(text, hosts, per_host)


@pytest.mark.parametrize(("hosts", "per_host"), [(2, 4), (3, 3)])
def test_dense_bytes_are_exact_only_if_hosts_sum_first(hosts, per_host):
    formula = predicted("bsp / allreduce:auto", hosts, per_host)
    assert simulated(f"bsp / allreduce:hierarchical:{per_host}", hosts, per_host) == formula
    assert simulated("bsp / allreduce:ring", hosts, per_host) > formula


@pytest.mark.parametrize(("hosts", "per_host", "group"), [(2, 3, 1), (2, 4, 4), (3, 4, 2)])
@pytest.mark.parametrize(
    "template",
    [
        "ps:group={} / identity",
        "ps:down=diff+int8,group={} / topk:0.1",
        "ps:servers=2,group={} / sign",
        "gossip:exponential,group={} / fp16",
    ],
)
def test_the_bytes_of_servers_and_gossip_are_exact(template, hosts, per_host, group):
    text = f"bsp / {template.format(group)}"
    assert simulated(text, hosts, per_host) == predicted(text, hosts, per_host)


def test_a_host_of_four_sends_one_model_to_grouped_servers():
    model = ENTRIES * ENTRY_BYTES
    assert predicted("bsp / ps", 2, 4) == predicted("bsp / ps:servers=2", 2, 4) == 4 * model
    assert predicted("bsp / ps:group=4", 2, 4) == model
    assert predicted("bsp / ps:servers=2,group=4", 2, 4) == model


def test_a_grouped_host_sends_what_one_rank_does():
    assert predicted("bsp / gossip:torus,group=4", 9, 4) == predicted("bsp / gossip:torus", 9, 1)
    one_rank = predicted("bsp / allreduce:auto / fp16", 8, 1)
    assert predicted("bsp / allreduce:auto,group=4 / fp16", 8, 4) == one_rank
    assert predicted("bsp / allreduce:auto / fp16", 8, 4) > 4 * one_rank


@pytest.mark.parametrize(
    "text",
    [
        "asp / ps",
        "bsp / easgd",
        "bsp / allreduce:ring",
        "asp / allreduce:auto,quorum=solo",
        "bsp / allreduce:auto / ef+powersgd:2",
        "bsp / allreduce:auto,group=8 / fp16",
    ],
)
def test_other_exchanges_have_no_formula(text):
    assert predicted(text, 2, 4) is None


def test_groups_that_span_hosts_are_refused():
    with pytest.raises(ValueError, match="whole groups"):
        bytes_leaving_host("gather", 100, hosts=2, per_host=3, group=2)
