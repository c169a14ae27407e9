"""`--variant auto`: measure the first steps, and move each model up `mpiddl_extras.ladder`.

Idea    Training starts dense. After the first step the link is probed, and the model moves to the
        rung that suits that step's time, so that a slow link carries few dense exchanges. A first
        step is slow, which errs toward a mild rung. The final choice follows at the end of the
        first round after `TIMED_STEPS` steps. A move replaces the session's exchange.
        Rungs with local steps need `--local-steps`, unless they are named or resumed. A script
        that rules a rung out leads back down to `int8` (steps.py).
Cost    between hosts, a probe of about a third of a second; on one machine, nothing

The choice is the mildest rung that is predicted to be within 10 % of the fastest. It is too mild if
other work slows the timed steps. `auto:FIRST,FINAL` names both choices, and `auto:RUNG` only one.
Both still move down to `int8`, whereas a bare `powersgd` stays and warns.

A rung's memory is compared with what was free at the process's peak: on the GPU, or on a Linux host
within its cgroup and `ulimit -v`. Beyond dense steps, `int8` is taken to need 2.5 model sizes,
`powersgd` 3.5 and a sparse rung 7, plus their payloads.

A resumed run keeps its rung, also a sparse one without `--local-steps`. With another number of
workers it chooses again, but not `powersgd` if it has moved down from there.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf, isinf
from timeit import repeat
from typing import Any, NamedTuple

import torch
from mpi4py import MPI

from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.names import EntryPoint, resolve
from mpiddl.runtime.reduction import allreduce
from mpiddl_extras import ladder
from mpiddl_extras.ladder import RUNGS, Conditions
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.settings import LaunchSettings
from mpiddl_extras.launch.spare_memory import spare_bytes
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.flat import FlatParameters

FALLBACK = "int8"  # the rung that averages gradients for any script and optimizer
TIMED_STEPS = 4  # the first ones, whose computation is timed
PROBE_ENTRIES = [4**power for power in range(4, 12)]  # of float32: from 1 KB to 16 MB
PROBE_SECONDS = 0.03  # an all-reduce that takes this long, and 4 latencies, gives the bandwidth
# The optimizers of the ladder's table. A wrapper that keeps weights of its own adds to the state.
KINDS = {torch.optim.AdamW: "adam", torch.optim.Adam: "adam", torch.optim.SGD: "momentum"}
STATES = {"adam": {"step", "exp_avg", "exp_avg_sq"}, "momentum": {"momentum_buffer"}}
MOVED_ZEROS = (
    "gradients are compressed, so a weight whose gradient is zero on every worker may still move. "
    "To hold such weights, mask their gradients after backward(), or pass --variant dense"
)


def with_plan(settings: LaunchSettings) -> LaunchSettings:
    """Return `settings`; for ``auto`` or ``auto:RUNG,RUNG``, with a plan and a dense start."""
    name, _, rungs = settings.variant.lower().partition(":")
    if name != "auto":
        if settings.local_steps:
            raise ConfigurationError(
                "--local-steps widens the choice of auto: pass --variant auto, or leave it out"
            )
        if settings.variant.isidentifier():  # one word, which may be a misspelt name
            try:
                resolve(settings.variant, EntryPoint.PYTORCH)
            except ConfigurationError as error:
                names = ", ".join(RUNGS)
                raise ConfigurationError(f"{error}. --variant also takes auto, {names}") from None
        return settings

    plan = tuple(rungs.split(",")) if rungs else ()
    if settings.outer:
        raise ConfigurationError("--variant auto chooses the outer optimizer: leave out --outer")
    if len(plan) > 2 or not RUNGS.keys() >= set(plan):
        raise ConfigurationError(
            f"--variant {settings.variant}: use auto alone, or name one or two of the rungs "
            f"{', '.join(RUNGS)}"
        )
    return settings._replace(variant=RUNGS[ladder.DENSE].variant, plan=plan)


def optimizer_kind(optimizers: list[torch.optim.Optimizer], trained: list[torch.Tensor]) -> str:
    """Return the table's name for the one optimizer of all `trained` parameters, or else ""."""
    if len(optimizers) != 1:
        return ""
    (optimizer,) = optimizers
    kind = KINDS.get(type(optimizer), "")

    covered: set[torch.Tensor] = set()
    for group in optimizer.param_groups:
        if group.get("momentum") != 0 and not group.get("amsgrad"):
            covered.update(group["params"])

    # A parameter has no state yet if the script has set its first gradient to None.
    states = filter(None, map(optimizer.state.get, trained))
    has_usual_state = all(set(state) == STATES.get(kind) for state in states)
    return kind if has_usual_state and covered.issuperset(trained) else ""


class Workload(NamedTuple):
    """What one worker knows of its training."""

    workers: MPI.Intracomm
    flat: FlatParameters
    layout: Layout  # of what a rung would compress
    compute: float  # seconds per step
    optimizer: str  # from `optimizer_kind`
    group: int = 1  # as in `Conditions`


def _seconds(workers: MPI.Intracomm, call: Callable[[], object]) -> float:
    """Return the least time of `call` on any rank; the last one to arrive has not waited."""
    seconds: float = min(workers.allgather(min(repeat(call, number=1, repeat=3))))
    return seconds


def probe(workers: MPI.Intracomm, device: torch.device) -> tuple[float, float, float]:
    """Return the `latency`, `bandwidth` and `copy_time` of `Conditions`; collective."""
    vector = torch.zeros(PROBE_ENTRIES[-1], dtype=torch.float32, device="cpu")
    times = []
    for entries in PROBE_ENTRIES:
        x = vector[:entries]
        times.append(_seconds(workers, partial(allreduce, x, workers, collective="auto", out=x)))
        if times[-1] > max(PROBE_SECONDS, 4 * times[0]):
            break
    source = vector.to(device)
    target = source.clone()
    copy_seconds = _seconds(workers, lambda: target.copy_(source)[0].item())
    sent = ladder.ring_factor(workers.size) * x.nbytes
    return times[0], sent / times[-1], copy_seconds / source.nbytes


def _expectation(conditions: Conditions, rung: ladder.Rung) -> str:
    """Return the sentences on the gain of `rung` and its cost in steps, if that is known."""
    steps = rung.relative_steps(conditions)
    if isinf(steps):
        return ""
    gain = RUNGS[ladder.DENSE].time_to_loss(conditions) / rung.time_to_loss(conditions)
    fit = rung.fit(conditions)
    cost = fit.describe(conditions.workers) if fit else f"{steps:.2f} times the steps"
    return (
        f" Expected: the same loss {gain:.1f} times as fast as dense training, in {cost}. A script "
        "with a fixed number of steps ends sooner, at a somewhat higher loss."
    )


def describe(conditions: Conditions | None, name: str, local_steps: bool) -> str:
    """Return the choice of the rung `name`, with what was measured and what is expected."""
    if conditions is None:
        return f"{name}, since all workers share one machine"

    megabytes = conditions.nbytes / 1e6
    size = f"{megabytes:,.1f} MB" if megabytes >= 1 else f"{megabytes * 1e3:,.0f} KB"
    text = (
        f"{name} for {conditions.compute * 1e3:,.0f} ms of computation per step, "
        f"{size} of gradients and {conditions.workers} workers at "
        f"{conditions.bandwidth * 8e-6:,.0f} Mbit/s and {conditions.latency * 1e3:.2f} ms."
    )

    if conditions.optimizer not in ladder.OPTIMIZERS:
        text += (
            f" It takes no {'local steps' if local_steps else 'powersgd'}, whose cost is known "
            "only for one model under one Adam, AdamW or momentum SGD."
        )

    fastest = ladder.choose(conditions._replace(spare_bytes=inf), local_steps)
    if fastest != name and not RUNGS[fastest].fits_in_memory(conditions):
        text += (
            f" It skips {fastest}, which needs {RUNGS[fastest].extra_bytes(conditions) / 1e6:,.0f} "
            f"MB more memory than dense training; {max(conditions.spare_bytes, 0) / 1e6:,.0f} MB "
            "are free."
        )

    if name != ladder.DENSE:
        text += _expectation(conditions, RUNGS[name])
    if name in ladder.SPARSE:
        text += (
            " At a high learning rate its outer step can overshoot: if the loss stalls, pass "
            f"--variant {name} --outer sgd:1."
        )
    return text


def suggest_local_steps(conditions: Conditions | None, name: str) -> str:
    """Return a sentence if `--local-steps` would be clearly faster than the rung `name`, or ""."""
    sparse = ladder.choose(conditions, local_steps=True)
    if conditions is None or sparse not in ladder.SPARSE:
        return ""
    gain = RUNGS[name].time_to_loss(conditions) / RUNGS[sparse].time_to_loss(conditions)
    if gain < ladder.CLEAR_GAIN:
        return ""
    return (
        f"--local-steps would take {sparse}, which is expected to reach the same loss {gain:.1f} "
        f"times as fast as {name}, but lets the workers' models differ between exchanges"
    )


@dataclass
class AutoState:
    """The rung of one model, and how far the choice has come."""

    workers: int
    plan: tuple[str, ...] = ()  # the rungs after the first step and at the end, if they are named
    local_steps: bool = False  # whether it may choose them
    rung: str = ladder.DENSE
    steps: int = 0  # until the final choice
    is_final: bool = False
    has_stepped_down: bool = False  # from `powersgd`, which it then takes no more
    link: tuple[float, float, float] | None = None  # once it has been probed

    @classmethod
    def of(cls, settings: LaunchSettings, workers: int) -> AutoState | None:
        """Return the state before the first step, or None if `settings` name another variant."""
        return None if settings.plan is None else cls(workers, settings.plan, settings.local_steps)

    def state_dict(self) -> dict[str, Any]:
        """Return what a resumed run needs to continue on the same rungs."""
        return {
            "rung": self.rung,
            "final": self.is_final,
            "workers": self.workers,
            "steps": self.steps,
            "stepped down": self.has_stepped_down,
        }

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Continue the choice of `saved`, whose rung the model is on."""
        self.steps = saved["steps"]
        self.is_final = saved["final"]
        self.has_stepped_down = saved["stepped down"]
        self.local_steps |= self.rung in ladder.SPARSE
        if self.is_final:  # Accelerate loads every new optimizer's own state dict
            note = "; this rung takes local steps" if self.rung in ladder.SPARSE else ""
            notify(f"auto continues with {self.rung}, as the state dict says{note}")

    def keep_step_down(self, saved: dict[str, Any]) -> None:
        """Choose again, but not the rung that `saved`, of other workers, had to leave."""
        self.has_stepped_down = saved["stepped down"]

    def step_down(self, cause: str, workers: MPI.Intracomm) -> None:
        """Make `FALLBACK` the final choice, for a `cause` that a repeated run finds again."""
        notify(f"auto moves from {self.rung} to {FALLBACK}, since {cause}", workers)
        if not (self.is_final or self.plan):
            notify(f"to repeat this run exactly, pass --variant auto:{self.rung}", workers)
        self.is_final = True
        self.has_stepped_down = True

    def after_step(self, ends_round: bool) -> bool:
        """Count a step, and return whether it is time to `choose`."""
        if self.is_final:
            return False
        self.steps += 1
        return self.steps == 1 or (self.steps >= TIMED_STEPS and ends_round)

    def measure(self, workload: Workload) -> Conditions | None:
        """Return the conditions, equal on all workers; None on one machine. Collective."""
        workers, flat, layout, compute, optimizer, group = workload
        own = MPI.Get_processor_name(), compute, optimizer
        hosts, computes, kinds = zip(*workers.allgather(own), strict=True)
        if len(set(hosts)) == 1:
            return None

        self.link = self.link or probe(workers, flat.device)
        spare = spare_bytes(flat.device, hosts.count(hosts[workers.rank]))
        conditions = Conditions(
            workers.size,
            layout.size * flat.dtype.itemsize,
            min(kinds),  # "" if any worker's is unknown
            max(computes),
            *self.link,
            ranks_per_host=max(Counter(hosts).values()),
            shapes=layout.shapes,
            group=group,
        )

        held = RUNGS[self.rung].step_bytes(conditions)  # a move frees it
        return conditions._replace(spare_bytes=min(workers.allgather(spare)) + held)

    def choose(self, workload: Workload) -> str:
        """Return the rung for the next steps, and report a final choice; collective."""
        self.is_final = self.steps >= TIMED_STEPS
        if self.plan:
            return self._next_rung(self.plan[-1 if self.is_final else 0])
        conditions = self.measure(workload)
        name = self._next_rung(ladder.choose(conditions, self.local_steps))
        if self.is_final:
            notify(f"auto chose {describe(conditions, name, self.local_steps)}")
            notify(f"to repeat this run exactly, pass --variant auto:{self.rung},{name}")
            if not self.local_steps and (suggestion := suggest_local_steps(conditions, name)):
                notify(suggestion)
        return name

    def _next_rung(self, wanted: str) -> str:
        """Return `wanted`, unless it is below the present rung or was left for good."""
        if wanted == "powersgd" and self.has_stepped_down:
            wanted = FALLBACK
        return max(self.rung, wanted, key=list(RUNGS).index)


def hint(workload: Workload, algorithm: Algorithm) -> str:
    """Return advice after `algorithm` has waited long, or "" if `auto` has none; collective."""
    conditions = AutoState(workload.workers.size).measure(workload)
    name = ladder.choose(conditions)
    suggestion = suggest_local_steps(conditions, name) if algorithm.averages_gradients else ""
    variant = ladder.in_groups(workload.group) if name == ladder.GROUPED else name
    if Algorithm(variant, None).text == algorithm.text:
        return suggestion and f". That is a long wait; with --variant auto, {suggestion}"
    choice = f"{describe(conditions, name, local_steps=False)} {suggestion}"
    return f". That is a long wait; --variant auto would have chosen {choice.rstrip()}"
