"""What the stored checkpoints of release 0.2.0 hold; test_checkpoint_keys.py has their layout."""

from pathlib import Path

ARCHIVE = Path(__file__).parents[2] / "released" / "0.2.0" / "checkpoints.tar.xz"
WORKERS, SAVED, RESUMED = 3, 5, 6
VARIANTS = [
    "bsp / allreduce / ef+randk:0.3 / whole / sgd:0.1,weight_decay=0.01",
    "bsp / allreduce / efg+powersgd:1 / whole / adamw:0.1",
    "bsp / allreduce / ef+gradiveq:1,every=3 / whole / lars:0.1",
    "bsp / allreduce / ef+gtopk:0.2 / whole / lamb:0.1",
    "bsp / allreduce / ef+oktopk:0.2 / whole / clipped:0.1",
    "bsp / allreduce / lp+scalecom:0.2 / whole / signs:0.1",
    "bsp / allreduce / ef+countsketch:0.2 / whole / momentum:0.1",
    "bsp / allreduce / clip*terngrad:shared",
    "bsp / allreduce / mc+variance",
    "bsp / allreduce / ef+accordion:0.1,messages=2,by=3*topk:0.1",
    "bsp / allreduce / ef+warmup:2,steps=3,by=2*topk:0.1",
    "bsp / allreduce / ef+after:3*sign / whole / one_bit_adam:0.01,warmup=3",
    "bsp / allreduce / identity / partitioned:64B,credit=128B / adam:0.01",
    "ssp:2 / allreduce / diff+randk:0.3,mask=shared",
    "ssp:2 / allreduce:reduce=scatter / ef+qsgd:4",
    "ssp:1 / allreduce:quorum=majority / qsgd:4 / whole / momentum:0.1",
    "local:2 / dynamic:0.01 / ef+sign",
    "local:2 / shared / identity / layerwise / sgd:0.05>momentum:0.5",
    "local:3 / ps:servers=1,down=diff+topk:0.5 / diana+qsgd:4 / whole / adam:0.01>momentum:0.5",
    "bsp / ps:backup=1 / qsgd:4",
    "ssp:1 / ps / ef+topk:0.3",
    "asp / staleness_aware / qsgd:4",
    "asp / dc_asgd:0.1,decay=0.9",
    "bsp / easgd / diff+qsgd:4",
    "ssp:2 / easgd:servers=1",
    "bsp / gossip:ring,gamma=0.3 / diff+topk:0.3 / whole / quasi_global:0.1",
    "ssp:1 / gossip:ring,gamma=0.3 / diff+topk:0.3",
    "asp / pairwise:ring",
    "bsp / push_sum:one_peer_exponential / diff+qsgd:8",
    "bsp / d2:ring",
    "bsp / dcd:ring / qsgd:8",
    "bsp / ecd:ring / qsgd:8",
    "bsp / tracking:ring",
    "local:2 / allreduce / identity / whole / sgd:0.1>adam:0.1",
]
