"""The rows, the size of the models and the duration, as they follow from what was measured.

Only the ratio of communication to computation decides an efficiency. With `scale` times the
entries and `stretch` times the computation, a link acts like one `stretch / scale` times as fast.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from bench.harness.schedules.measuring import sampled_rounds
from bench.harness.schedules.methods import METHODS, MODELS, Setting
from bench.output.numbers import count, format_short, size
from bench.perfmodel.models import workload
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError

VECTORS = 10  # of a model's size on a rank; peaks of 8.5 were measured, with what malloc retains
MIN_SCALE = 1e-4  # below it, most layers would be rounded up to one entry for each worker
MIN_SCALE_FOR_MEMORY = 0.01  # a model that must shrink further says little about the link
SAME_SPEED = 1.1  # links within this factor count as equal; TCP's headers alone take 6 %
LONG_SECONDS = 3600  # from which --like is suggested

# For the estimate only, in units of one addition of two vectors:
STEP_PASSES = 6  # a step's copies, sums and update
SET_UP_PASSES = 60  # drawing a model, touching its memory and checking the result


@dataclass(frozen=True)
class Resources:
    """What the job has. A link is None if no two ranks use it."""

    hosts: Sequence[int]  # of each rank, with those of a host consecutive
    within_host: Network | None  # on the first host
    between_hosts: Network | None
    ranks_per_core: float  # as measured, so other programs count too
    free_bytes: float  # for the vectors of one rank
    is_speed_uncertain: bool = False  # whether other load has disturbed the measurement of `speed`

    def link(self, workers: int) -> Network | None:
        """Return the slowest link between the first `workers` ranks."""
        return self.between_hosts if self.hosts_of(workers) > 1 else self.within_host

    def hosts_of(self, workers: int) -> int:
        """Return the number of hosts that the first `workers` ranks occupy."""
        return len(set(self.hosts[:workers]))

    @property
    def speed(self) -> float | None:
        """The bits per second of the slowest link; None on one rank."""
        link = self.link(len(self.hosts))
        return 8 / link.beta if link else None


@dataclass(frozen=True)
class Plan:
    """The experiment, with `scale` times the entries and `stretch` times the computation."""

    resources: Resources
    like: float | None  # the bits per second that the link should stand for
    stretch: float
    scale: float
    lacks_memory: bool

    @property
    def worker_counts(self) -> list[int]:
        """The powers of two below the number of ranks, and that number."""
        ranks = len(self.resources.hosts)
        return [*(1 << power for power in range((ranks - 1).bit_length())), ranks]

    @property
    def stands_for(self) -> float | None:
        """The bits per second at which the real models would communicate as long."""
        speed = self.resources.speed
        return speed and speed * self.stretch / self.scale

    def setting(self, model: str, workers: int) -> Setting:
        """Return the setting of a row."""
        link = self.resources.link(workers) or Network(0.0, 0.0)
        return Setting(
            model,
            workers,
            network=replace(link, alpha=self.stretch * link.alpha),  # timed with a core to itself
            dedicated_servers=False,
            stretch=self.stretch,
            fixed_scale=self.scale,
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

        # The vectors that leave the busiest host. A ring leaves it once, but each of its ranks has
        # a shard for every server elsewhere, and a reply for every worker there.
        vectors = 2 * (workers - 1) / workers
        if method.endswith("-PS") and self.resources.hosts_of(workers) > 1:
            ranks_by_host = Counter(self.resources.hosts[:workers]).values()
            vectors = max(2 * ranks * (workers - ranks) / workers for ranks in ranks_by_host)

        buckets = 1 if method.startswith("BSP") else len(model.layers)
        messages = buckets * 2 * (workers - 1) * link.alpha
        one_pass = model.bytes * link.gamma
        step = model.seconds + messages + vectors * model.bytes * link.beta + STEP_PASSES * one_pass
        return sampled_rounds(method.startswith("ByteScheduler")) * step + SET_UP_PASSES * one_pass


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


def make_plan(resources: Resources, like: float | None) -> Plan:
    """Return the plan for the user's link, or for one of `like` bits per second."""
    stretch = max(1.0, round(2 * resources.ranks_per_core) / 2)  # to halves, which hides noise

    scale = 1.0
    if like is not None:
        scale = min(1.0, stretch * _share_of_speed(resources.speed, like))

    fitting = scale_that_fits(resources.free_bytes, min(scale, MIN_SCALE_FOR_MEMORY))
    return Plan(resources, like, stretch, min(scale, fitting), lacks_memory=fitting < scale)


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
        "The servers (PS) share the workers' ranks, while the survey's had their own hosts.",
    ]

    if plan.stretch > 1:
        lines.append(
            f"Cores are shared: a rank gets {1 / resources.ranks_per_core:.0%} of one. So all "
            f"times are stretched by {plan.stretch:g}."
        )
    lines += _describe_sizes(plan)

    seconds = plan.estimated_seconds()
    minutes = count(max(1, round(seconds / 60)), "minute")
    lines.append(f"This takes about {minutes}. Ctrl-C keeps the rows that have finished.")
    if seconds > LONG_SECONDS and plan.like is None and (resources.speed or 0) < 1e9:
        lines.append("On so slow a link, --like 10gbit takes less time.")
    return lines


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
    is_unchanged = plan.scale == 1 and not resources.between_hosts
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
