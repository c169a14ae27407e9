"""The seven recipes, and the setting in which they run."""

from dataclasses import dataclass, replace
from functools import cached_property

from bench.perfmodel.models import workload
from bench.perfmodel.workload import ITEMSIZE, Workload
from bench.schedules.scale_model import STEP_SIZE, scale_model
from mpiddl.architecture import architectures
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.comm.simulated import Network
from mpiddl.recipes import recipes
from mpiddl.schedule.merged import Merged
from mpiddl.variant import Variant

METHODS = (  # as the survey names them; each is also the name of a recipe
    "BSP-A2A",
    "WFBP-A2A",
    "MG-WFBP",
    "ByteScheduler-A2A",
    "BSP-PS",
    "WFBP-PS",
    "ByteScheduler-PS",
)
MODELS = {"resnet50": "ResNet-50", "bert_base": "BERT-Base"}
BYTE_SECONDS = 0.8e-9  # 10 Gbit/s, the survey's slowest network
MAX_SCALE = 0.25  # limits the memory; a link that needs more stands for one above 10 Gbit/s
CHUNK_BYTES = 4_000_000  # of ByteScheduler in the survey
CREDIT_CHUNKS = 4  # likewise
SLOWDOWN = 1.05  # of one worker in the last column; enough to change what it would send next


@dataclass(frozen=True)
class Setting:
    """A column of the table: a scale model of `model` for `network`, and its workers.

    With `dedicated_servers` there is a server for each worker, as in the survey. The last worker
    computes `slowdown` times as long as the others. All times are `stretch` times those of the real
    model. The loop's own work on the vectors takes `host_byte_seconds` for each byte and step,
    and posting and completing the messages of a bucket takes `host_bucket_seconds`.
    Without a `fixed_scale`, the model is sized so that `network` stands for one of 10 Gbit/s.
    Without `dedicated_servers`, every `group` workers push as one, to a server on each of
    `server_hosts` further hosts or, if there are none, on the groups' own leaders.
    """

    model: str
    workers: int
    network: Network
    dedicated_servers: bool = True
    slowdown: float = 1.0
    stretch: float = 1.0
    host_byte_seconds: float = 0.0
    host_bucket_seconds: float = 0.0
    fixed_scale: float | None = None
    group: int = 1
    server_hosts: int = 0

    @property
    def scale(self) -> float:
        """The share of the real model's entries."""
        return self.fixed_scale or min(MAX_SCALE, self.stretch * BYTE_SECONDS / self.network.beta)

    @cached_property
    def workload(self) -> Workload:
        """The scale model, with the times of the slowest worker."""
        model = scale_model(workload(self.model), self.scale, shards=self.workers)
        return model.with_seconds(self.stretch * self.slowdown * model.seconds)

    @property
    def chunk_bytes(self) -> int:
        """The size of ByteScheduler's chunks in the scale model."""
        return ITEMSIZE * round(self.scale * CHUNK_BYTES / ITEMSIZE)

    @property
    def ring_costs(self) -> tuple[float, float]:
        """The seconds per all-reduce, and per byte of its vector."""
        phases = 2 * (self.workers - 1)
        return phases * self.network.alpha, phases / self.workers * self.network.beta

    def compute_seconds(self, worker: int, step: int) -> float:
        """Return how long `worker` computes in each step."""
        is_slowest = worker == self.workers - 1
        return self.workload.seconds / (1.0 if is_slowest else self.slowdown)


def columns(
    workers: int, network: Network, dedicated_servers: bool, stretch: float = 1.0
) -> list[Setting]:
    """Return the settings of the table: each model on equal workers, then one on uneven ones."""
    settings = [
        Setting(model, workers, network, dedicated_servers, stretch=stretch) for model in MODELS
    ]
    return [*settings, replace(settings[-1], slowdown=SLOWDOWN)]


def variant_of(method: str, setting: Setting, backward_times: str) -> Variant:
    """Return the recipe `method` for `setting`; the file `backward_times` has its layers' times."""
    options: dict[str, float | str] = {}
    if method == "MG-WFBP":
        alpha, beta = setting.ring_costs
        options = {"alpha": alpha, "beta": beta}
    elif method.startswith("ByteScheduler"):
        size = setting.chunk_bytes
        options = {"size": f"{size}B", "credit": f"{CREDIT_CHUNKS * size}B"}
    variant: Variant = recipes[method.lower().replace("-", "_")](STEP_SIZE, **options)
    if isinstance(
        variant.schedule, Merged
    ):  # not as an option, since a path may have any character
        variant = replace(variant, schedule=replace(variant.schedule, backward=backward_times))

    if not variant.architecture.has_servers:  # the survey's all-reduce is NCCL's ring
        return replace(variant, architecture=architectures.parse("allreduce:ring"))
    if setting.dedicated_servers:
        return replace(variant, architecture=architectures.parse(f"ps:servers={setting.workers}"))
    servers = ParameterServer(servers=setting.server_hosts, group=setting.group)
    return replace(variant, architecture=servers)
