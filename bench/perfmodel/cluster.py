"""Networks and clusters, modelled by the cost of a message within and between nodes.

A message costs alpha seconds plus beta seconds per byte. Reduction costs gamma seconds per byte,
by default the time of one core streaming from memory. A cluster is a named preset or a TOML file,
in which only the link is required. The simulator uses only the inter-node costs.

    name = "lab"
    protocol = "roce"        # the link: tcp, roce or infiniband, and Gbit/s per NIC;
    gbit = 25                # or alpha = 2e-5, beta = 8e-10 and optionally gamma = 1e-10
    nodes = 16
    gpus = 8                 # workers per node
    bus = "nvlink3"          # intra-node bus: pcie3, pcie4, pcie5, nvlink2, nvlink3 or nvlink4
    nics = 2
    gpudirect = true         # NICs read GPU memory directly
    fabric = "fat-tree"      # or "torus" with its dimensions, or "bcube"
    rack = 16                # nodes per leaf switch of a fat tree
    oversubscription = 4     # their total bandwidth divided by the uplink bandwidth

Bus     Data leaving a GPU crosses PCIe twice if staged in host memory, and once with GPUDirect.
        GPUs in the same node use NVLink if available. During computation, batches and kernel
        launches share PCIe and halve its bandwidth.
Link    Inter-node bandwidth is the lower of the bus's and the NIC's. NICs share traffic evenly.
Fabric  Ring neighbours always communicate at full speed. Distant pairwise exchanges and all-to-all
        traffic share links: with a congestion factor c, a transfer takes c times as long.

| fabric   | pairwise exchange at index distance d   | all-to-all                             |
|----------|-----------------------------------------|----------------------------------------|
| fat tree | oversubscription, if d leaves the rack  | oversubscription x inter-rack fraction |
| torus    | hop count, at most side length / 4      | side length / 8                        |
| BCube    | 1: both nodes share a switch            | 1: one link per address digit          |

Source  Al-Fares, Loukissas, Vahdat, "A scalable, commodity data center network architecture", 2008;
        Guo et al., "BCube: a high performance, server-centric network architecture for modular data
        centers", 2009. Hardware figures are typical rounded values; the PCIe 3.0 bandwidth and its
        halving come from rings of 4 V100 GPUs in the quantitative survey (arXiv:2005.13247).
"""

import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple, Protocol
lazy import tomllib

from bench.perfmodel.speeds import BITS_PER_BYTE, SPEED, bits_per_second
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.registry import fold_name, unknown_message
from mpiddl.system.inputs.errors import check_size, escaped
from mpiddl.system.validation import MAX_WORKERS, require_at_most
lazy from mpiddl.system.inputs.fields import with_valid_escapes
lazy from mpiddl.system.inputs.tables import read_text


class Fabric(Protocol):
    """An inter-node topology, described by the congestion factor of its busiest link.

    By default no link is shared.
    """

    def pairwise_congestion(self, distance: int, nodes: int) -> float:
        """Return the congestion when each node i exchanges data with node i XOR `distance`."""
        return 1.0

    def all_to_all_congestion(self, nodes: int) -> float:
        """Return the congestion under uniform all-to-all traffic."""
        return 1.0


@dataclass(frozen=True)
class FatTree(Fabric):
    """A fat tree whose rack uplinks may be oversubscribed."""

    rack: int = 0  # nodes per rack; 0 puts all nodes on one switch
    oversubscription: float = 1.0  # total bandwidth of a rack's nodes / that of its uplink

    def __post_init__(self) -> None:
        if self.rack < 0 or not 1 <= self.oversubscription <= max(self.rack, 1):
            raise ConfigurationError(
                f"oversubscription must be between 1 and the rack size, got "
                f"{self.oversubscription:g} with racks of {self.rack} nodes: "
                "use, for example, rack = 16, oversubscription = 4"
            )

    def pairwise_congestion(self, distance: int, nodes: int) -> float:
        """Return the oversubscription if `distance` leaves the rack, else 1."""
        return self.oversubscription if self.rack and distance >= self.rack else 1.0

    def all_to_all_congestion(self, nodes: int) -> float:
        """Return the oversubscription times the inter-rack fraction of traffic, at least 1."""
        leaving = 1 - self.rack / nodes if 0 < self.rack < nodes else 0.0
        return max(1.0, leaving * self.oversubscription)


@dataclass(frozen=True)
class Torus(Fabric):
    """A grid with wraparound links and the same side length in all `dimensions`."""

    dimensions: int = 2

    def __post_init__(self) -> None:
        if self.dimensions < 1:
            raise ConfigurationError(
                f"a torus needs at least 1 dimension, got {self.dimensions}: try dimensions = 2"
            )

    def side(self, nodes: int) -> float:
        """Return the number of nodes along one dimension."""
        return float(nodes ** (1 / self.dimensions))

    def pairwise_congestion(self, distance: int, nodes: int) -> float:
        """Return the hop count h, since h of 2 h nodes send over the middle link.

        Opposite nodes of a ring use both directions, which caps it at a quarter of the side.
        """
        hops = float(distance)
        side = self.side(nodes)
        # A distance of side^k nodes is one hop along dimension k.
        while hops >= side * (1 - 1e-9) > 1:
            hops /= side
        return max(1.0, min(hops, side / 4))

    def all_to_all_congestion(self, nodes: int) -> float:
        """Return the mean path length (a quarter of the side), split over two directions."""
        return max(1.0, self.side(nodes) / 8)


@dataclass(frozen=True)
class BCube(Fabric):
    """A topology in which nodes share a switch if their k-digit addresses differ in one digit."""


FABRICS: dict[str, type[Fabric]] = {"fat-tree": FatTree, "torus": Torus, "bcube": BCube}


class Bus(NamedTuple):
    """PCIe and NVLink bandwidth in GB/s (0 without NVLink)."""

    pcie: float
    nvlink: float
    description: str


class LinkProtocol(NamedTuple):
    """Latency in seconds and maximum bandwidth in GB/s."""

    alpha: float
    max_bandwidth: float
    description: str


BUSES = {
    "pcie3": Bus(9.4, 0, "PCIe 3.0 x16"),
    "pcie4": Bus(19, 0, "PCIe 4.0 x16"),
    "pcie5": Bus(38, 0, "PCIe 5.0 x16"),
    "nvlink2": Bus(9.4, 120, "NVLink of a V100, PCIe 3.0"),
    "nvlink3": Bus(19, 230, "NVLink of an A100, PCIe 4.0"),
    "nvlink4": Bus(38, 360, "NVLink of an H100, PCIe 5.0"),
}
PROTOCOLS = {
    "tcp": LinkProtocol(20e-6, 2.25, "kernel TCP, limited by one core's copy speed"),
    "roce": LinkProtocol(5e-6, 1e3, "RDMA over Ethernet"),
    "infiniband": LinkProtocol(1.5e-6, 1e3, "RDMA over InfiniBand"),
}
BUS_LATENCY = 5e-6  # latency between the GPUs of a node, in seconds
PCIE_SLOWDOWN = 2  # while the GPUs compute


def link_costs(protocol: str, gbit: float, gamma: float) -> Network:
    """Return the message costs of a link of `gbit` Gbit/s."""
    limits = PROTOCOLS[protocol]
    return Network(limits.alpha, 1e-9 / min(gbit / 8, limits.max_bandwidth), gamma)


@dataclass(frozen=True)
class Cluster:
    """A cluster of identical nodes."""

    name: str
    link: Network  # the costs through one NIC
    protocol: str = ""  # this and `gbit` are unset if only the costs are known
    gbit: float = 0.0
    nodes: int = 8
    gpus: int = 1  # workers per node
    bus: str = ""  # one of `BUSES`; "" for one worker whose memory the NIC reads directly
    nics: int = 1  # per node
    gpudirect: bool = False  # whether NICs read GPU memory directly
    fabric: Fabric = FatTree()
    gpus_busy: bool = False  # whether they compute while they send
    has_own_gamma: bool = False  # whether the link's gamma was given or measured, and is no default

    def __post_init__(self) -> None:
        if min(self.nodes, self.gpus, self.nics) < 1:
            raise ConfigurationError(
                f"nodes, gpus and nics must each be at least 1, got {self.nodes}, "
                f"{self.gpus} and {self.nics}"
            )
        if self.gpus > 1 and not self.bus:
            raise ConfigurationError(
                f'{self.gpus} GPUs per node require a bus: set bus = "pcie3", or any of '
                f"{', '.join(BUSES)}"
            )

    @property
    def workers(self) -> int:
        """Total number of workers."""
        return self.nodes * self.gpus

    @property
    def inter_node(self) -> Network:
        """Inter-node message costs, with all NICs sending and all GPUs reducing in parallel."""
        beta = max(self.link.beta, self._pcie_beta)
        gamma = self.link.gamma
        return replace(self.link, beta=beta / self.nics, gamma=gamma / self.gpus)

    @property
    def intra_node(self) -> Network:
        """Intra-node message costs."""
        nvlink = BUSES[self.bus].nvlink if self.bus else 0.0
        return Network(BUS_LATENCY, 1e-9 / nvlink if nvlink else self._pcie_beta, self.link.gamma)

    @property
    def _pcie_beta(self) -> float:
        """Seconds per byte leaving a GPU over PCIe."""
        crossings: float = 1 if self.gpudirect else 2  # otherwise through the host's memory
        if self.gpus_busy:
            crossings *= PCIE_SLOWDOWN
        return crossings * 1e-9 / BUSES[self.bus].pcie if self.bus else 0.0


MEASURED = "measured"  # requests a measurement between the running ranks; see machine.py
CPU_GAMMA = 1e-10  # seconds per byte added: 10 GB/s


@dataclass(frozen=True)
class NamedNetwork:
    """A network with a name and a description."""

    network: Network
    name: str
    description: str = ""


NETWORKS = {
    name: NamedNetwork(Network(alpha, beta, CPU_GAMMA), name, description)
    for name, alpha, beta, description in (
        ("1gbe", 50e-6, 8e-9, "1 Gbit/s Ethernet, 50 us latency"),
        ("10gbe", 20e-6, 0.8e-9, "10 Gbit/s Ethernet, 20 us latency"),
        ("100gbe", 5e-6, 0.08e-9, "100 Gbit/s Ethernet (RDMA), 5 us latency"),
        ("ib100", 1.5e-6, 0.08e-9, "100 Gbit/s InfiniBand, 1.5 us latency"),
    )
}


def is_file(text: str) -> bool:
    """Return whether `text` is a path: it ends with .toml or has a slash and is no speed."""
    is_speed = SPEED.fullmatch(text) and not os.path.isfile(text)
    return text.lower().endswith(".toml") or ("/" in text and not is_speed)


def named_network(text: str) -> NamedNetwork:
    """Return the network named `text`, or parse a speed, ``ALPHA,BETA`` or ``ALPHA,BETA,GAMMA``."""
    if text in NETWORKS:
        return NETWORKS[text]
    if speed := bits_per_second(text):
        return NamedNetwork(_ethernet(speed), text.strip())

    clusters = bundled_clusters()
    if text in clusters:
        return read_network(clusters[text])
    try:
        alpha, beta, *more = (float(field) for field in text.split(","))
        (gamma,) = more or [CPU_GAMMA]
    except ValueError:
        known = [*NETWORKS, *clusters, MEASURED]
        raise ConfigurationError(
            f"{unknown_message('network', text, known)}, or give ALPHA,BETA in seconds per message "
            "and seconds per byte, such as 2e-5,8e-10, a speed with its unit, such as 25Gbit/s, "
            "or the path of a file FILE.toml"
        ) from None
    return NamedNetwork(Network(alpha, beta, gamma), text)


def _ethernet(speed: float) -> Network:
    """Return a link of `speed` bit/s, with the latency of the fastest preset that it reaches."""
    preset = "100gbe" if speed >= 100e9 else "10gbe" if speed >= 10e9 else "1gbe"
    return replace(NETWORKS[preset].network, beta=BITS_PER_BYTE / speed)


def read_network(path: Path) -> NamedNetwork:
    """Return the inter-node network of the cluster file `path`."""
    cluster = read(path)
    return NamedNetwork(cluster.inter_node, cluster.name)


MAX_FILE_BYTES = 1_000_000
CLUSTERS_FOLDER = Path(__file__).parent / "clusters"
GPU_GAMMA = 2.5e-12  # seconds per byte added by a GPU: 400 GB/s
LINK_REMEDY = 'set protocol = "tcp" and gbit = 10, or alpha = SECONDS and beta = SECONDS_PER_BYTE'
KEYS: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("alpha", "beta", "gamma", "gbit", "oversubscription"), (int, float)),
    **dict.fromkeys(("nodes", "gpus", "nics", "rack", "dimensions"), (int,)),
    **dict.fromkeys(("name", "protocol", "bus", "fabric"), (str,)),
    "gpudirect": (bool,),
}
TYPE_NAMES = {int: "an integer", float: "a number", str: "a quoted string", bool: "true or false"}
CHOICES: dict[str, Iterable[str]] = {"protocol": PROTOCOLS, "bus": BUSES, "fabric": FABRICS}
REQUIRED_FABRIC = {"rack": "fat-tree", "oversubscription": "fat-tree", "dimensions": "torus"}


def bundled_clusters() -> dict[str, Path]:
    """Return the paths of the bundled cluster files by name."""
    return {path.stem: path for path in sorted(CLUSTERS_FOLDER.glob("*.toml"))}


def read(path: Path) -> Cluster:
    """Read a cluster from the TOML file `path`."""
    text = with_valid_escapes(read_text(path, MAX_FILE_BYTES))
    check_size(path, text.count("."), 2_000, "dots")  # tomllib is quadratic in a dotted key

    # Not TOML, but unambiguous: Python's booleans and non-breaking spaces.
    text = re.sub(r"(?im)^([^=#\n]*=\s*)(true|false)\b", lambda m: m[1] + m[2].lower(), text)
    try:
        given = tomllib.loads(text.replace("\u00a0", " "))
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(
            f"--network {path} cannot be read: {error}; write lines like gbit = 2.5 or "
            'protocol = "tcp"'
        ) from error

    # Accept other spellings of keys and choices, and 8.0 for 8.
    config: dict[str, Any] = {}
    for name, value in given.items():
        key = fold_name(name) if fold_name(name) in KEYS else name
        if key in config:
            raise _setting_error(path, text, key, f"{key} is set twice: remove one")
        if key in CHOICES and isinstance(value, str):
            value = next((c for c in CHOICES[key] if fold_name(c) == fold_name(value)), value)
        elif KEYS.get(key) == (int,) and isinstance(value, float) and value.is_integer():
            value = int(value)
        config[key] = value

    for key, message in _config_errors(config):
        raise _setting_error(path, text, key, message)
    try:
        return _cluster(path.stem, config)
    except ConfigurationError as error:
        raise ConfigurationError(f"--network {path}: {error}") from error


def _setting_error(path: Path, text: str, key: str, message: str) -> ConfigurationError:
    """Return an error that names the line of `key`, unless the key is empty."""
    where = ""
    for number, line in enumerate(text.split("\n"), 1):
        name = fold_name(line.partition("=")[0]).strip("\"'[]")
        if key and name == fold_name(key):
            where = f", line {number}"
            break
    return ConfigurationError(escaped(f"--network {path}{where}: {message}"))


def _config_errors(config: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the key and the message of each invalid setting."""
    for key, value in config.items():
        if key not in KEYS:
            yield key, unknown_message("cluster setting", key, KEYS)
        elif type(value) not in KEYS[key]:
            yield key, f"{key} = {value!r} is not {TYPE_NAMES[KEYS[key][-1]]}"
        elif type(value) is int and abs(value) > 2**53:
            yield key, f"{key} is too large: check its digits"
        elif key in CHOICES and value not in set(CHOICES[key]):
            yield key, unknown_message(key, value, CHOICES[key])
        elif key in REQUIRED_FABRIC and config.get("fabric", "fat-tree") != REQUIRED_FABRIC[key]:
            fabric = REQUIRED_FABRIC[key]
            yield key, f'{key} requires fabric = "{fabric}": set that fabric or remove {key}'

    # The link is given by exactly one of two pairs.
    given = {"alpha", "beta", "protocol", "gbit"} & config.keys()
    if given not in ({"alpha", "beta"}, {"protocol", "gbit"}):
        yield "", f"invalid link settings (got {', '.join(sorted(given)) or 'none'}): {LINK_REMEDY}"
    elif not config.get("gbit", 1) > 0:
        yield "gbit", f"gbit = {config['gbit']}: the bandwidth must be positive"


def _cluster(stem: str, config: dict[str, Any]) -> Cluster:
    require_at_most(config.get("nodes", 1) * config.get("gpus", 1), MAX_WORKERS, "workers")
    gamma = float(config.get("gamma", GPU_GAMMA if "bus" in config else CPU_GAMMA))
    if "gbit" in config:
        link = link_costs(config["protocol"], config["gbit"], gamma)
    else:
        link = Network(float(config["alpha"]), float(config["beta"]), gamma)

    fabric_options = {key: config[key] for key in REQUIRED_FABRIC if key in config}
    fabric = FABRICS[config.get("fabric", "fat-tree")](**fabric_options)
    rest = {key: config[key] for key in config if key in Cluster.__dataclass_fields__}
    name = escaped(config.get("name", stem))
    return Cluster(
        **{**rest, "name": name, "link": link, "fabric": fabric}, has_own_gamma="gamma" in config
    )
