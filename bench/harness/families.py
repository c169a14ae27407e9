"""The families into which the terminal and the report group variants, and its rows in words."""

from bench.harness.variants import NAMED_VARIANTS, VariantSpec
from bench.output.schema import RowRecord
from mpiddl.architecture import architectures
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.architecture.pairwise import Pairwise

FAMILIES = ("Synchronous and local steps", "Stale gradients", "Compression", "Gossip")
SYNCHRONOUS, STALE, COMPRESSION, GOSSIP = FAMILIES
MEANING_OF_HOLDS = "HOLDS means that a result passed its checks, not that the method is a good one."

# Of each name in `variants.NAMED_VARIANTS`. Those of the default run share a line with the method,
# the variant string and the name of the theorem.
DESCRIPTIONS = {
    "bsp": "averages at every step",
    "layerwise": "one all-reduce per layer, during the backward pass",
    "fp16": "gradients are sent in half precision",
    "qsgd": "gradients are rounded at random to 4 levels",
    "rand-k": "a random quarter is sent",
    "top-k": "workers send the largest 10 % of the gradient's entries, and drop the rest",
    "ef-top-k": "workers send the largest 10 % of the entries, and the rest later (error feedback)",
    "sign": "workers send the signs of the gradient, and one scale",
    "ef-sign": "workers send signs and one scale, and the error later (error feedback)",
    "ef-rand-k": "all workers send the same random quarter of the entries, with error feedback",
    "ef-scalecom": "ScaleCom: all send the entries that are largest on one worker, in turns",
    "power-sgd": "sends matrices of rank 2, with error feedback",
    "ef21": "EF21: workers send the largest 10 % of the changes of a gradient estimate",
    "fp16-auto": "half precision, in the form of all-reduce that sends less",
    "ef-top-k-auto": "top 10 % with error feedback, in the form of all-reduce that sends less",
    "ef-sign-auto": "signs and a scale are sent, with error feedback",
    "local-4-ef-top-k-auto": "4 local steps, top 10 % with error feedback, in the cheaper form",
    "local-4": "averages every 4 steps",
    "local-16": "averages every 16 steps",
    "post-local-4": "post-local SGD: 8 synchronous steps, then averaging after every 4 steps",
    "local-4-ef-top-k": "4 local steps, then the largest 10 % of the update, with error feedback",
    "pipe-1": "gradients are 1 step late",
    "pipe-15": "gradients are 15 steps late",
    "eager-3": "an all-reduce starts once most workers are ready; none gets over 3 steps ahead",
    "eager-majority": "averages once most workers are ready",
    "eager-solo": "an all-reduce starts as soon as one worker is ready",
    "ps-2": "2 servers average at every step",
    "ps-2-qsgd": "rounds at random to 4 levels",
    "ps-2-top-k": "the largest 10 % are sent, the rest dropped",
    "ps-2-ef-top-k": "sends 10 %, the rest later",
    "ps-2-ef-sign": "sends signs and a scale",
    "majority-vote": "signSGD: 2 servers take the majority of the workers' signs",
    "local-4-ps": "every worker is also the server of a part of the model",
    "fedavg-4": "2 servers average every 4 steps",
    "fedavg-4-ef-top-k": "2 servers get the largest 10 % every 4 steps",
    "ps-2-backup": "2 servers average the gradients without waiting for the 2 slowest workers",
    "easgd-4": "every 4 steps, workers and servers move towards each other",
    "ssp-3": "keeps each worker within 3 steps of the slowest",
    "asp": "servers apply gradients on arrival, and no worker waits",
    "asp-qsgd": "no worker waits, and gradients are rounded at random to 4 levels",
    "gossip-ring": "averages with 2 neighbours after every step",
    "gossip-exponential": "neighbours at distances 1, 2, 4, ...",
    "d2": "D2: gossip on a ring, corrected for the differences between the workers' data",
    "tracking": "gradient tracking: workers gossip their models and estimates of the mean gradient",
    "sgp": "each step sends to one peer, in turns",
    "stale-gossip-3": "neighbours' models may be 3 steps old",
    "async-gossip": "uses the neighbours' latest models, however old",
    "ad-psgd": "averages with a random worker; none waits",
    "choco": "sends the largest 10 % of each model's change",
    "local-4-gossip": "gossips every 4 steps",
    "local-4-gossip-ring": "4 local steps, then averaging with the 2 neighbours on a ring",
}
# Variants that have a name of their own. Any other is called what the table of rates calls it.
OWN_NAMES = {
    "fedavg-4": "Federated averaging",
    "easgd-4": "Elastic averaging",
    "rand-k": "Random-k",
    "ps-2-top-k": "Top-k",
    "sgp": "Gossip with one peer",
    "ef-sign-auto": "Signs",
    "power-sgd": "PowerSGD",
}
# Of each name in `theory.curves.laws.LAWS`.
WHERE_THEOREMS_ARE = (
    'Each method has three theorems. To see them, run: python -m mpiddl theory show "Local SGD"'
)


def method_title(name: str, method: str | None) -> str:
    """Return what a variant is called, given its row in the table of rates; empty if nothing."""
    own_name = OWN_NAMES.get(name)
    if own_name and method:
        return f"{own_name} ({method})"
    return own_name or method or ""


def method_and_variant(row: RowRecord) -> str:
    """Return the name of a stored row for a legend. Earlier files have only its short name."""
    title = method_title(row.name, row.method)
    return f"{title}, {short_variant(row)}" if title else row.name


def short_variant(row: RowRecord) -> str:
    """Return a stored row's variant string without its default parts and the bench's step size."""
    return VariantSpec(NAMED_VARIANTS.get(row.name, row.name)).short_text


def family_of(synchronization: str, architecture: str, compressor: str) -> str:
    """Return the one of `FAMILIES` that names a variant's main way to save communication."""
    name = architecture.partition(":")[0]
    if name in architectures and issubclass(architectures[name], GraphArchitecture | Pairwise):
        return GOSSIP
    if compressor != "identity":
        return COMPRESSION
    return STALE if synchronization.startswith(("ssp", "asp")) else SYNCHRONOUS
