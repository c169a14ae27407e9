"""The stored form of the table of speed-ups."""

from dataclasses import dataclass, field

from bench.output.schema import Numbers


@dataclass(frozen=True)
class SpeedupRecord:
    """An entry of fastest.json: one method on one cluster. The unit of time is a gradient's."""

    method: str
    variant: str
    cluster: str
    name: str = ""  # for --variant; empty in the row of one worker
    speedup: float | None = None  # the geometric mean; None if a seed misses the target
    speedups: Numbers = field(default_factory=list)  # by seed
    standing: str = ""  # "wins" or "ties"
    rounds_to_target: float | None = None
    round_time: float | None = None  # of a synchronous method on equal workers
    predicted_round_time: float | None = None
    verdict: str = ""  # on these two
    setting: str = ""  # the table's problem, target and clusters, in words
    ranks: int | None = None  # dedicated servers included
    step_size: float | None = None  # None if the variant string sets it
    at_grid_edge: bool = False  # whether it is the smallest or largest that was tried
