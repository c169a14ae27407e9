"""The rows, the size of the models and the duration, as they follow from what was measured.

Only the ratio of communication to computation decides an efficiency. With `scale` times the
entries and `stretch` times the computation, a link acts like one `stretch / scale` times as fast.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from bench.output.numbers import count, format_short, size
from bench.perfmodel.models import workload
from bench.schedules.methods import METHODS, MODELS, Setting
from mpiddl.comm.placement import group_by_host
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.links.timed_steps import sampled_rounds

VECTORS = 10  # of a model's size on a rank; peaks of 8.5 were measured, with what malloc retains
MIN_SCALE = 1e-4  # below it, most layers would be rounded up to one entry for each worker
MIN_SCALE_FOR_MEMORY = 0.01  # a model that must shrink further says little about the link
SAME_SPEED = 1.1  # links within this factor count as equal; TCP's headers alone take 6 %
LONG_SECONDS = 3600  # from which --like is suggested
QUICK_SECONDS = 120  # that --quick aims at
# By which --quick may divide entries and times. At real sizes, touching new memory can take longer
# than the whole estimate; beyond the last factor, the messages' own costs rule.
QUICK_FACTORS = (3, 4, 6, 8, 12, 16)

# For the estimate only, in units of one addition of two vectors:
STEP_PASSES = 6  # a step's copies, sums and update
SET_UP_PASSES = 60  # drawing a model, touching its memory and checking the result


@dataclass(frozen=True)
class Resources:
    """What the job has. A link is None if no two ranks use it."""

    hosts: Sequence[int]  # of each worker, with those of a host consecutive
    within_host: Network | None  # on the first host
    between_hosts: Network | None
    ranks_per_core: float  # as measured, so other programs count too
    free_bytes: float  # for the vectors of one rank
    is_speed_uncertain: bool = False  # whether other load has disturbed the measurement of `speed`
    server_hosts: int = 0  # further hosts, each with one dedicated server

    def link(self, workers: int) -> Network | None:
        """Return the slowest link between the first `workers` ranks."""
        return self.between_hosts if self.hosts_of(workers) > 1 else self.within_host

    def hosts_of(self, workers: int) -> int:
        """Return the number of hosts that the first `workers` ranks occupy."""
        return len(set(self.hosts[:workers]))

    def group(self, workers: int) -> int:
        """Return how many of the first `workers` ranks push to the servers as one."""
        if self.server_hosts and self.hosts_of(workers) == 1:
            return workers
        return group_by_host(self.hosts[:workers])

    @property
    def speed(self) -> float | None:
        """The bits per second of the slowest link; None on one rank."""
        link = self.between_hosts or self.within_host
        return 8 / link.beta if link else None


@dataclass(frozen=True)
class Plan:
    """The experiment, with `scale` times the entries and `stretch` times the computation.

    A `quick` one has fewer rows, and both numbers include a division by `shortening`.
    """

    resources: Resources
    like: float | None  # the bits per second that the link should stand for
    stretch: float
    scale: float
    lacks_memory: bool
    quick: bool = False
    shortening: float = 1.0

    @property
    def worker_counts(self) -> list[int]:
        """The powers of two below the number of ranks, and that number; if quick, only 1 and it."""
        ranks = len(self.resources.hosts)
        if self.quick:
            return sorted({1, ranks})
        return [*(1 << power for power in range((ranks - 1).bit_length())), ranks]

    @property
    def core_stretch(self) -> float:
        """The part of `stretch` that makes up for shared cores."""
        return self.stretch * self.shortening

    @property
    def stands_for(self) -> float | None:
        """The bits per second at which the real models would communicate as long."""
        speed = self.resources.speed
        return speed and speed * self.stretch / self.scale

    def setting(self, model: str, workers: int) -> Setting:
        """Return the setting of a row."""
        link = self.resources.link(workers) or Network(0.0, 0.0)
        alpha = self.core_stretch * link.alpha  # it was timed with a core to itself
        return Setting(
            model,
            workers,
            network=replace(link, alpha=alpha),
            dedicated_servers=False,
            stretch=self.stretch,
            fixed_scale=self.scale,
            group=self.resources.group(workers),
            server_hosts=self.resources.server_hosts,
        )

    def estimated_seconds(self) -> float:
        """Return the duration of all rows, as if no communication were hidden."""
        rows = [self.setting(model, workers) for model in MODELS for workers in self.worker_counts]
        return sum(
            self._cell_seconds(method, row) for row in rows for method in methods_on(row.workers)
        )

    def _cell_seconds(self, method: str, setting: Setting) -> float:
        workers = setting.workers
        model = setting.workload
        link = setting.network

        # The vectors that pass the busiest link, one after another. A ring leaves a host once.
        vectors = 2 * (workers - 1) / workers
        beta = link.beta
        between_hosts = self.resources.between_hosts
        uses_network = self.resources.hosts_of(workers) > 1 or setting.server_hosts
        if method.endswith("-PS") and between_hosts and uses_network:
            vectors = self._server_vectors(setting)
            beta = between_hosts.beta

        buckets = 1 if method.startswith("BSP") else len(model.layers)
        messages = buckets * 2 * (workers - 1) * link.alpha
        one_pass = model.bytes * link.gamma
        step = model.seconds + messages + vectors * model.bytes * beta + STEP_PASSES * one_pass
        return sampled_rounds(method.startswith("ByteScheduler")) * step + SET_UP_PASSES * one_pass

    def _server_vectors(self, setting: Setting) -> float:
        """Return the pushes, and then the replies, on the busiest link between hosts."""
        by_host = Counter(self.resources.hosts[: setting.workers : setting.group]).values()
        senders = sum(by_host)
        if setting.server_hosts:
            return 2 * max(*by_host, senders / setting.server_hosts)
        return max(2 * local * (senders - local) / senders for local in by_host)


def methods_on(workers: int) -> Sequence[str]:
    """Return the methods to time. One worker sends nothing, so the plainest serves for all."""
    return METHODS if workers > 1 else METHODS[:1]


def is_same_speed(first: float, second: float) -> bool:
    """Return whether two links count as equally fast."""
    return 1 / SAME_SPEED <= first / second <= SAME_SPEED


def speed_text(bits_per_second: float) -> str:
    """Format the speed of a link."""
    if bits_per_second < 1e9:
        return f"{format_short(bits_per_second, 1e6)} Mbit/s"
    return f"{format_short(bits_per_second, 1e9)} Gbit/s"


def scale_that_fits(free_bytes: float, needed_scale: float) -> float:
    """Return the largest scale for a rank's `free_bytes`; refuse if it is below `needed_scale`."""
    real_bytes = VECTORS * max(workload(model).bytes for model in MODELS)
    if free_bytes < needed_scale * real_bytes:
        missing = size(needed_scale * real_bytes - free_bytes)
        raise ConfigurationError(
            f"scaling lacks {missing} of memory for each rank, even with smaller models: start "
            "fewer ranks on a host, or allow more memory"
        )
    return free_bytes / real_bytes


def make_plan(resources: Resources, like: float | None, quick: bool = False) -> Plan:
    """Return the plan for the user's link, or for one of `like` bits per second.

    A `quick` plan shrinks the models and their times alike, until it takes `QUICK_SECONDS`.
    """
    stretch = max(1.0, round(2 * resources.ranks_per_core) / 2)  # to halves, which hides noise

    scale = 1.0
    if like is not None:
        scale = min(1.0, stretch * _share_of_speed(resources.speed, like))

    fitting = scale_that_fits(resources.free_bytes, min(scale, MIN_SCALE_FOR_MEMORY))
    plan = Plan(resources, like, stretch, min(scale, fitting), fitting < scale, quick)

    for factor in QUICK_FACTORS if quick else ():
        is_short = plan.shortening > 1 and plan.estimated_seconds() <= QUICK_SECONDS
        if is_short or scale / factor < MIN_SCALE:
            break
        plan = replace(
            plan,
            stretch=stretch / factor,
            scale=min(scale / factor, fitting),
            lacks_memory=fitting < scale / factor,
            shortening=factor,
        )
    return plan


def _share_of_speed(speed: float | None, like: float) -> float:
    """Return `speed / like`; raise ConfigurationError if smaller models cannot make up for it."""
    if speed is None:
        raise ConfigurationError("one rank has no link: start more with mpirun, or omit --like")

    problem = f"this link of {speed_text(speed)} cannot stand for {speed_text(like)}"
    if speed > SAME_SPEED * like:
        raise ConfigurationError(f"{problem}, since it is faster: omit --like to measure it")
    if speed < MIN_SCALE * like:
        limit = speed_text(speed / MIN_SCALE)
        raise ConfigurationError(f"{problem}: the models would vanish; ask for less than {limit}")
    return speed / like


def describe(plan: Plan) -> list[str]:
    """Return the lines that say what is measured, what that stands for, and how long it takes."""
    resources = plan.resources
    ranks_by_host = Counter(resources.hosts).values()
    layout = f"Ranks by host: {', '.join(map(str, ranks_by_host))}."
    if resources.speed:
        where = "between hosts" if resources.between_hosts else "within the host"
        layout += f" Measured {where}: {speed_text(resources.speed)}."
    if resources.is_speed_uncertain:
        layout += " Other load disturbed that measurement, so it may be far off."
    lines = [
        layout,
        "Computation is a sleep with a V100's layer times. Messages, sums and updates are real.",
        *_describe_servers(resources),
    ]

    if plan.core_stretch > 1:
        lines.append(
            f"Cores are shared: a rank gets {1 / resources.ranks_per_core:.0%} of one. So all "
            f"times are stretched by {plan.core_stretch:g}."
        )
    if plan.shortening > 1:
        lines.append(
            f"--quick divides the models' entries and times by {plan.shortening:g}. A message's "
            "own cost stays, which lowers the efficiencies of methods that send many."
        )
    lines += _describe_sizes(plan)

    seconds = plan.estimated_seconds()
    minutes = count(max(1, round(seconds / 60)), "minute")
    lines.append(f"This takes about {minutes}. Ctrl-C keeps the rows that have finished.")
    if seconds > LONG_SECONDS and plan.like is None and (resources.speed or 0) < 1e9:
        lines.append("On so slow a link, --like 10gbit takes less time.")
    return lines


def _describe_servers(resources: Resources) -> list[str]:
    """Say who pushes to the servers and where they are, in the row of all workers."""
    workers = len(resources.hosts)
    hosts = resources.hosts_of(workers)
    group = resources.group(workers)
    if hosts == 1 and not resources.server_hosts:
        return ["On one host, every rank is a worker and a server (PS)."]

    if group * hosts == workers:
        senders = "Each host pushes one sum to the servers (PS), as in the survey."
    else:
        sender = "rank" if group == 1 else f"group of {group} ranks"
        senders = (
            f"The hosts are unequal, so each {sender} pushes to the servers (PS). In the survey, "
            "a host pushed one sum."
        )

    if resources.server_hosts:
        return [senders, f"The servers have {count(resources.server_hosts, 'further host')}."]
    return [
        senders,
        "The servers are on the workers' hosts; --server-hosts K gives them their own.",
    ]


def _describe_sizes(plan: Plan) -> list[str]:
    resources = plan.resources
    share = f"{format_short(100 * plan.scale)}% of their entries"
    if plan.lacks_memory:
        lines = [f"Memory allows {size(resources.free_bytes)} a rank, so the models have {share}."]
    elif plan.scale < 1:
        lines = [f"The models have {share}."]
    else:
        lines = ["The models have their real sizes."]

    # Within a host, a message is a copy, which a shared core slows down like everything else.
    is_unchanged = not plan.lacks_memory and not resources.between_hosts
    if not (resources.speed and plan.stands_for) or (is_unchanged and plan.like is None):
        return lines

    stands_for = f"So the link stands for one of {speed_text(plan.stands_for)}"
    wanted = plan.like or resources.speed
    if not is_same_speed(plan.stands_for, wanted):
        lines.append(
            f"{stands_for}, not {speed_text(wanted)}: bytes cost too little beside the "
            "computation, which raises the efficiencies."
        )
    elif plan.like:
        lines.append(f"{stands_for}.")

    if plan.scale < 1 and resources.within_host and resources.between_hosts:
        lines.append("The rows on one host are too high, since smaller models are copied faster.")
    return lines
