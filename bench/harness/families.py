"""The families into which the terminal and the report group variants, and its rows in words."""

from mpiddl.architecture import architectures
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.architecture.pairwise import Pairwise

FAMILIES = ("Synchronous and local steps", "Stale gradients", "Compression", "Gossip")
SYNCHRONOUS, STALE, COMPRESSION, GOSSIP = FAMILIES
MEANING_OF_HOLDS = "HOLDS means that a result passed its checks, not that the method is a good one."

# Of each name in `variants.NAMED_VARIANTS`. Those of the default run share a line with the variant
# string and the name of the theorem.
DESCRIPTIONS = {
    "bsp": "synchronous SGD, the baseline, averages at every step",
    "layerwise": "synchronous SGD with one all-reduce per layer, during the backward pass",
    "fp16": "gradients are sent in half precision",
    "qsgd": "QSGD: gradients are rounded at random to 4 levels",
    "rand-k": "a random quarter is sent",
    "top-k": "workers send the largest 10 % of the gradient's entries, and drop the rest",
    "ef-top-k": "workers send the largest 10 % of the entries, and the rest later (error feedback)",
    "sign": "workers send the signs of the gradient, and one scale",
    "ef-sign": "workers send signs and one scale, and the error later (error feedback)",
    "ef-rand-k": "all workers send the same random quarter of the entries, with error feedback",
    "ef-scalecom": "ScaleCom: all send the entries that are largest on one worker, in turns",
    "power-sgd": "PowerSGD sends matrices of rank 2, with error feedback",
    "ef21": "EF21: workers send the largest 10 % of the changes of a gradient estimate",
    "fp16-auto": "half precision, in the form of all-reduce that sends less",
    "ef-top-k-auto": "top 10 % with error feedback, in the form of all-reduce that sends less",
    "ef-sign-auto": "signs and a scale are sent, with error feedback",
    "local-4-ef-top-k-auto": "4 local steps, top 10 % with error feedback, in the cheaper form",
    "local-4": "local SGD averages the models after every 4 steps",
    "local-16": "local SGD averages the models after every 16 steps",
    "post-local-4": "post-local SGD: 8 synchronous steps, then averaging after every 4 steps",
    "local-4-ef-top-k": "4 local steps, then the largest 10 % of the update, with error feedback",
    "pipe-1": "Pipe-SGD applies the mean gradient one step late",
    "pipe-15": "Pipe-SGD applies the mean gradient 15 steps late",
    "eager-3": "an all-reduce starts once most workers are ready; none gets over 3 steps ahead",
    "eager-majority": "Eager-SGD averages once most workers are ready",
    "eager-solo": "eager SGD: an all-reduce starts as soon as one worker is ready",
    "ps-2": "2 parameter servers average the gradients at every step",
    "ps-2-qsgd": "QSGD rounds the gradients at random to 4 levels",
    "ps-2-top-k": "the largest 10 % are sent, the rest dropped",
    "ps-2-ef-top-k": "the largest 10 % are sent, the rest later",
    "ps-2-ef-sign": "signs and a scale are sent, with error feedback",
    "majority-vote": "signSGD: 2 servers take the majority of the workers' signs",
    "local-4-ps": "local SGD in which every worker is also the server of a part of the model",
    "fedavg-4": "FedAvg, where 2 servers average every 4 steps",
    "fedavg-4-ef-top-k": "FedAvg with top 10 % and error feedback",
    "ps-2-backup": "2 servers average the gradients without waiting for the 2 slowest workers",
    "easgd-4": "every 4 steps, workers and servers move towards each other",
    "ssp-3": "SSP keeps each worker within 3 steps of the slowest",
    "asp": "servers apply gradients on arrival, and no worker waits",
    "asp-qsgd": "asynchronous SGD with gradients that are rounded at random to 4 levels",
    "gossip-ring": "D-PSGD averages with 2 neighbours after every step",
    "gossip-exponential": "D-PSGD with neighbours at distances 1, 2, 4, ...",
    "d2": "D2: gossip on a ring, corrected for the differences between the workers' data",
    "tracking": "gradient tracking: workers gossip their models and estimates of the mean gradient",
    "sgp": "each step sends to one peer, in turns",
    "stale-gossip-3": "like gossip-exponential, with stale models",
    "async-gossip": "gossip with the neighbours' latest models, however old",
    "ad-psgd": "AD-PSGD averages with a random worker; none waits",
    "choco": "CHOCO-SGD: gossip that sends the largest 10 % of each model's change",
    "local-4-gossip": "like gossip-exponential, but every 4 steps",
    "local-4-gossip-ring": "4 local steps, then averaging with the 2 neighbours on a ring",
}
# Of the default rows, for a column of the short table.
SUMMARIES = {
    "bsp": "synchronous SGD",
    "local-4": "averages every 4 steps",
    "local-16": "averages every 16 steps",
    "ps-2": "2 parameter servers",
    "fedavg-4": "servers, every 4 steps",
    "easgd-4": "pulled to a central model",
    "pipe-1": "gradients 1 step late",
    "pipe-15": "gradients 15 steps late",
    "eager-majority": "waits for most workers",
    "ssp-3": "workers up to 3 steps apart",
    "asp": "no worker waits",
    "rand-k": "sends a random 25 %",
    "ps-2-qsgd": "rounds entries to 4 levels",
    "ps-2-top-k": "largest 10 %, rest dropped",
    "ps-2-ef-top-k": "largest 10 %, rest later",
    "ps-2-ef-sign": "sends signs, rest later",
    "fedavg-4-ef-top-k": "fedavg-4; 10 %, rest later",
    "gossip-ring": "averages with 2 neighbours",
    "gossip-exponential": "averages with log2(n) peers",
    "local-4-gossip": "log2(n) peers, every 4 steps",
    "stale-gossip-3": "log2(n) peers, stale models",
    "sgp": "sends to 1 peer a step",
    "ad-psgd": "random pairs average",
    "ef-sign-auto": "sends signs, rest later",
    "power-sgd": "sends matrices of rank 2",
}
# Of each name in `theory.curves.laws.LAWS`.
LAW_DESCRIPTIONS = {
    "linear speed-up": "with n workers, gradient noise leaves n times less error",
    "period": "how far workers drift apart in H local steps",
    "spectral gap": "how far gossiping workers stay apart on a ring whose spectral gap is 1 - lam",
    "delay": "how far the model lags if gradients arrive tau steps late",
    "top-k density": "how far error feedback lags if top-k sends the fraction delta of the entries",
}


def family_of(synchronization: str, architecture: str, compressor: str) -> str:
    """Return the one of `FAMILIES` that names a variant's main way to save communication."""
    name = architecture.partition(":")[0]
    if name in architectures and issubclass(architectures[name], GraphArchitecture | Pairwise):
        return GOSSIP
    if compressor != "identity":
        return COMPRESSION
    return STALE if synchronization.startswith(("ssp", "asp")) else SYNCHRONOUS
