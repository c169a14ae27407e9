"""The messages, bytes and time of every exchange match the cost model exactly.

Theorem     the closed forms of `theory.communication.cost` in n, vector size and network
            parameters, for all-reduce, all-gather, gossip and parameter servers
Measured    messages and bytes per round, in the simulator and under MPI; simulated time per round
            on the benchmark's network. For a server only the pushes (half a round) are timed,
            because replies overlap the next pushes
Regime      n divides the vector length, so all blocks are equal. Gossip graphs are
            vertex-transitive; there is no time formula for other graphs
Broken if   there is one extra message, byte or wait
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import prediction_plot
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.variant import Variant
from mpiddl_extras.experiments import Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
lazy from theory.communication.cost import (
    ALLGATHER,
    ALLREDUCE,
    Cost,
    NumericCost,
    gossip_over,
    parameter_server,
)
lazy from theory.communication.wire import PAYLOAD_BYTES

MIN_WORKERS = 2
MIN_ENTRIES = 720
ITEMSIZE = 8
DENSITY = 0.25
ROUNDS = 3
TOLERANCE = 1e-9  # relative, for rounding errors accumulated in times
GATHER_COMPRESSOR = f"topk:{DENSITY}"


def exchanges() -> list[str]:
    """Return the "architecture / compressor" string of every timed exchange."""
    fixed = [name for name in allreduces if name not in ("auto", "native")]
    sums = [f"allreduce:{name} / identity" for name in fixed]
    gathers = [f"allreduce:gather={name} / {GATHER_COMPRESSOR}" for name in allgathers]
    graphs = [f"gossip:{graph} / identity" for graph in ("complete", "exponential", "ring")]
    return [*sums, *gathers, *graphs, "ps / identity", "ps:servers=1 / identity"]


@register("collective_cost")
@dataclass(frozen=True)
class CollectiveCost(Claim):
    """The claim; `substitutes` maps an exchange to another one whose formula is used instead."""

    substitutes: Mapping[str, str] = field(default_factory=dict)

    subject = Subject(
        "messages, bytes and time of exchanges match the cost model", "theory.communication.cost"
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per exchange."""
        n = budget.workers(MIN_WORKERS)
        problem = isotropic_quadratic(n, budget.seed, d=_vector_length(n))
        jobs = []
        for text in exchanges():
            run = make_run(f"bsp / {text} / whole / sgd:0.1", problem, ROUNDS)
            jobs.append(replace(budget.job(("collective_cost", text), run), network=budget.network))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the exchanges whose cost matches the formula."""
        wrong = []
        points = []
        for text in exchanges():
            outcome = outcomes["collective_cost", text]
            cost = formula(self.substitutes.get(text, text), budget)
            if cost is None:
                continue

            # A server's first snapshot follows the pushes, which are half a round.
            seconds = outcome.curve["seconds"]
            simulated = 2 * seconds[1] if text.startswith("ps") else seconds[-1] - seconds[-2]
            points.append((cost.time, float(simulated)))
            time_matches = abs(simulated - cost.time) <= TOLERANCE * cost.time
            if not (time_matches and _counts_match(outcome, cost)):
                wrong.append(text)

        reason = (
            f"exchanges (of {len(points)}) matching in all three, time within {TOLERANCE:g}; "
            f"n = {budget.workers(MIN_WORKERS)}"
        )
        if wrong:
            reason = f"{reason}; first mismatch: {wrong[0]}"
        plot = prediction_plot("Time per round (s)", "formula", "exchanges", points)
        matching = len(points) - len(wrong)
        return check_equal(self.subject, len(points), [matching], reason).with_plots(plot)


def _vector_length(n: int) -> int:
    """Return `MIN_ENTRIES`, rounded up to a multiple of n."""
    return n * -(-MIN_ENTRIES // n)


def _counts_match(outcome: Outcome, cost: NumericCost) -> bool:
    curves = [curve for curve in (outcome.curve, outcome.mpi_curve) if curve is not None]
    return all(
        curve[name][-1] == total * ROUNDS
        for curve in curves
        for name, total in (("messages", cost.messages), ("bytes", cost.bytes))
    )


def formula(text: str, budget: ClaimBudget) -> NumericCost | None:
    """Return the cost of one round of an exchange, or None if there is no formula."""
    n = budget.workers(MIN_WORKERS)
    b = _vector_length(n)
    network = budget.network

    def at(cost: Cost, b: int, w: int = 1) -> NumericCost:
        return cost.at(
            n=n, b=b, w=w, latency=network.alpha, byte_time=network.beta, reduce_time=network.gamma
        )

    architecture: Any = Variant.parse(f"bsp / {text} / whole / sgd:1").architecture
    kind, _, name = text.partition(" / ")[0].rpartition(":")
    if kind == "gossip":
        return at(gossip_over(architecture.matrices(n)[0]), b, ITEMSIZE)
    if "gather=" in name:
        payload = int(PAYLOAD_BYTES["topk"](b, ITEMSIZE, DENSITY))
        return at(ALLGATHER[name.removeprefix("gather=")], payload)
    if architecture.has_servers:
        return at(parameter_server(architecture.servers or None), b, ITEMSIZE)
    return at(ALLREDUCE[name], b, ITEMSIZE) if name in ALLREDUCE else None
