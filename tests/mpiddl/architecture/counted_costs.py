"""The costs of exchanges whose numbers of pushes or averages are known only after a run."""

import sympy as sp

from theory.communication.cost.exchanges import REPLY_HEADER, m
from theory.communication.cost.forms import Cost, smaller
from theory.symbols import b, byte_time, latency, n, w

COUNTER_BYTES = 8  # bytes per rank in a round announcement: its number of included updates


def backup_workers(pushes: int | sp.Expr, servers: int | sp.Expr = 1) -> Cost:
    """Return the cost for dedicated servers to receive and answer pushes, including late ones.

    A round has n - backup pushes if the stragglers send nothing. The time is exact in the same
    cases as for `parameter_server`. The number of late pushes is timing-dependent and not
    predicted.

    `pushes` counts those to each server. If that differs, evaluate each shard with `servers` = 1.
    """
    shards = smaller(servers, b)
    shard = sp.ceiling(b / sp.sympify(servers)) * w
    time = smaller(1, b) * pushes * (2 * latency + byte_time * (2 * shard + REPLY_HEADER))
    return Cost(2 * pushes * shards, pushes * (2 * m + REPLY_HEADER * shards), time)


def eager(allreduce: Cost, pushes: int | sp.Expr, rounds: int | sp.Expr) -> Cost:
    """Return the cost of eager all-reduce, in which rank 0 announces each round.

    A rank reports a push with an empty message. An announcement broadcasts n 8-byte counters
    along a tree. The number and start of rounds are timing-dependent, so the time is NaN.

    `pushes` is the total of the ranks other than 0.
    """
    round_bytes = allreduce.bytes + (n - 1) * n * COUNTER_BYTES
    return Cost(pushes + rounds * (allreduce.messages + n - 1), rounds * round_bytes, sp.nan)


def dynamic(scalar: Cost, vector: Cost, rounds: int | sp.Expr, averages: int | sp.Expr) -> Cost:
    """Return the cost of dynamic averaging: an 8-byte all-reduce per round, plus the averages."""
    one = {b: sp.Integer(1), w: sp.Integer(8)}
    parts = zip(vars(scalar).values(), vars(vector).values(), strict=True)  # messages, bytes, time
    return Cost(*(rounds * check.subs(one) + averages * average for check, average in parts))
