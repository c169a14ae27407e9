"""The keys under which checkpoints store the attributes of built-in classes.

The keys are part of the file format and never change. An entry ``key=attribute`` names an attribute
that differs from its key, and ``?`` marks one that a checkpoint may lack, as it is created on first
use or was added to the format later. A class inherits the entries of its bases. Every attribute is
either listed here or in its class's `transient`.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

ALWAYS_TRANSIENT = frozenset({"scratch", "xp", "comm"})

KEYS = {
    "architecture.allreduce:Pipelined": "engine lane means settled under_way",
    "architecture.backup:Backup": "joined news reached round spare",
    "architecture.backup:Latecomer": "asks late round",
    "architecture.d2:_Exchange": "corrected? previous?",
    "architecture.dc_asgd:_Server": "config sent_to square",
    "architecture.dcd:_Exchange": "difference?",
    "architecture.dynamic:_Exchange": "engine handle? lane means threshold",
    "architecture.eager:Agreed": "counts early outer rounds slowest until x",
    "architecture.eager:Calls": "begin counts listeners pushed quorum rounds script",
    "architecture.eager:EagerExchange": (
        "agreed calls due known lane me means pushed read reads rounds says sent staleness"
    ),
    "architecture.easgd:ElasticArrivals": "spring told_by",
    "architecture.easgd:ElasticEnd": "spring",
    "architecture.easgd:ElasticRounds": "spring",
    "architecture.easgd:_ElasticTerm": "alpha e subtract",
    "architecture.ecd:_Exchange": "estimate? next? z?",
    "architecture.gossip_exchange:GossipExchange": "adapt_later clock engine handle? lane mixer",
    "architecture.gossip_exchange:Mixer": "gamma line lines multiply rounds",
    "architecture.means:Answers": "allgather allreduce divides?",
    "architecture.means:Means": "allgather allreduce answer begun depth line sharded",
    "architecture.pairwise:Gate": "order past waiting",
    "architecture.pairwise:PairwiseExchange": (
        "answers clock engine gate halves handle? lane me met met_when_read model models place "
        "served"
    ),
    "architecture.push_sum:WeightedLine": "capacity direct heard inner meant payload width",
    "architecture.push_sum:_Exchange": "clock engine handle? lane message mixer shared weight",
    "architecture.scatter:ShardedChannel": "down reduced up",
    "architecture.server:AsyncServer": "divide heard_of read slowest waiting",
    "architecture.server:Server": "answered? down outer place shard span station taken tasks up x",
    "architecture.server:SyncServer": "replies round spoken?",
    "architecture.server:Turns": "come lines order",
    "architecture.shared:_Exchange": "blocks lane",
    "architecture.stale_gossip:Heard": "due kept left newest order request source",
    "architecture.stale_gossip:StaleGossipExchange": "heard line? listeners place staleness turn",
    "architecture.staleness_aware:_Server": "",
    "architecture.tracking:_Exchange": "engine handle? heading lane message mixer model previous",
    "architecture.worker:ServedExchange": "early ends servers",
    "architecture.worker:ShardClient": "answer down rank up",
    "compression.accordion:_State": "accordion before count index length",
    "compression.clip:_State": "clip direct inner",
    "compression.countsketch:_State": "columns rows shifts signs",
    "compression.diana:DianaLine": "share",
    "compression.difference:DifferenceLine": (
        "at_once by_sums capacity direct mean mine speaker spoken start theirs"
    ),
    "compression.direct:DirectLine": "capacity compressor direct factor key linear turns used",
    "compression.error_feedback:ErrorFeedbackLine": "at_once capacity decay direct memory",
    "compression.gradiveq:_State": "all every mine ours",
    "compression.gtopk:_Line": "rest?",
    "compression.identity:_State": "",
    "compression.joint:JointLine": "k",
    "compression.low_pass:LowPassLine": "beta last",
    "compression.low_rank:Factored": "first left plain second thin",
    "compression.momentum_correction:MomentumLine": "most pull rule",
    "compression.oktopk:_State": "least? regions?",
    "compression.powersgd:_State": "fresh mine ours warm",
    "compression.scalecom:_State": "",
    "compression.terngrad:SharedScaleLine": "word",
    "compression.variance:_State": "left sparsifier squares",
    "compression.wrappers:InTurn": "begin begins capacity direct last lines speaker sums turns",
    "optim.adam:Moments": "count m rule v",
    "optim.adam:_Adam": "decay moments rule step",
    "optim.clipped:_Clipped": "rule step",
    "optim.lamb:_LAMB": "moments multiply rule step trust",
    "optim.lars:Trust": "layers updates weights",
    "optim.lars:_LARS": "decay_term multiply rule step trust v",
    "optim.momentum:_Momentum": "m rule step",
    "optim.one_bit_adam:_Inner": "shared",
    "optim.one_bit_adam:_Outer": "shared",
    "optim.one_bit_adam:_Shared": "inverse moments rate_sum rule size",
    "optim.quasi_global:_Inner": "shared",
    "optim.quasi_global:_Outer": "shared",
    "optim.quasi_global:_Shared": "m rate_sum rule",
    "optim.sgd:_SGD": "rule step",
    "optim.signs:_Signs": "rule step",
    "optim.single_worker:Alone": "inner outer way",
    "optim.weight_decay:_Penalized": "inner weight_decay",
    "pytorch.algorithm:_InPlaceState": "",
    "replica:BucketState": "accumulates bucket exchange inner outer pulled pushed seats",
    "replica:_CreditLimited": "early exchange nbytes piece transfer",
}


class Keys(NamedTuple):
    """How the attributes of one class are saved."""

    by_attribute: dict[str, str]
    optional: frozenset[str]
    transient: frozenset[str]  # attributes that are not saved
    complete: bool  # False for a plugin, whose other attributes are saved under their own names


@cache
def keys_of(cls: type) -> Keys:
    """Return the keys of `cls`, including those that a plugin inherits from built-in classes."""
    paths = [f"{base.__module__}:{base.__qualname__}".partition("mpiddl.") for base in cls.__mro__]
    rows = [None if prefix else KEYS.get(path) for prefix, _, path in paths]
    declared = {name for base in cls.__mro__ for name in vars(base).get("transient", ())}
    by_attribute, optional, transient = {}, set(), declared | ALWAYS_TRANSIENT
    for entry in " ".join(filter(None, rows)).split():
        key, _, attribute = entry.removesuffix("?").partition("=")
        attribute = attribute or key
        if declared.isdisjoint((key, attribute)):
            by_attribute[attribute] = key
        else:
            transient.add(attribute)
        if entry.endswith("?"):
            optional.add(attribute)
    return Keys(by_attribute, frozenset(optional), frozenset(transient), rows[0] is not None)
