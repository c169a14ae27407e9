"""The cells of the table, with the survey's results for them, and the text of its rows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from bench.schedules.measuring import TimedRun
from bench.schedules.methods import METHODS, MODELS
from mpiddl_extras.measuring.links.scaling.plan import Plan, is_same_speed
from mpiddl_extras.planning.survey.table import calibration_table

SURVEY_NETWORKS = {"10GbE-TCP": 10e9, "100GbE-TCP": 100e9, "100GbIB-RDMA": 100e9}  # bits per second
SURVEY_GPUS_PER_HOST = 4
HEADERS = ("workers", "hosts", *METHODS)


@dataclass(frozen=True)
class Cell:
    """One method on one model and number of workers. Times are in seconds, with the stretch."""

    model: str
    method: str
    workers: int
    hosts: int
    efficiency: float  # one worker's median step over this one; 1 is a linear speed-up
    steps: Sequence[float]
    is_correct: bool  # whether all workers ended at the model of synchronous SGD
    survey: Mapping[str, float]  # its efficiencies, by the name of its network
    group: int = 1  # the workers that push to the servers as one
    server_hosts: int = 0  # that the servers have to themselves, beside `hosts`

    def efficiency_range(self) -> tuple[float, float]:
        """Return the efficiencies of the slowest and the fastest step."""
        alone = self.efficiency * median(self.steps)
        return alone / max(self.steps), alone / min(self.steps)


def make_row(
    plan: Plan, model: str, workers: int, runs: Mapping[str, TimedRun], alone: TimedRun
) -> list[Cell]:
    """Return a cell for each method, given their `runs` and that of one worker."""
    setting = plan.setting(model, workers)
    row = []
    for method in METHODS:
        has_servers = workers > 1 and method.endswith("-PS")
        run = runs[method] if workers > 1 else alone
        cell = Cell(
            model=MODELS[model],
            method=method,
            workers=workers,
            hosts=plan.resources.hosts_of(workers),
            efficiency=median(alone.steps) / median(run.steps),
            steps=run.steps,
            is_correct=run.ends_at_sgd_model,
            survey=_survey_efficiencies(plan, MODELS[model], method, workers),
            group=setting.group if has_servers else 1,
            server_hosts=setting.server_hosts if has_servers else 0,
        )
        row.append(cell)
    return row


def _survey_efficiencies(plan: Plan, model: str, method: str, workers: int) -> dict[str, float]:
    """Return the published results for the networks that the link stands for, on as many hosts."""
    is_network = plan.like is not None or plan.resources.between_hosts is not None
    if workers == 1 or not is_network or plan.stands_for is None:
        return {}

    # The survey's GPUs of one host used no network, not even for servers.
    hosts = plan.resources.hosts_of(workers)
    if hosts * SURVEY_GPUS_PER_HOST != workers or (hosts == 1 and plan.resources.server_hosts):
        return {}

    published = calibration_table()
    efficiencies = {}
    for network, speed in SURVEY_NETWORKS.items():
        result = published.get((model, network, method, workers))
        if result and is_same_speed(plan.stands_for, speed):
            efficiencies[network] = published[model, network, method, 1].seconds / result.seconds
    return efficiencies


def table_line(texts: Sequence[object]) -> str:
    """Align `texts` under `HEADERS`. The widths are fixed, since rows are printed one by one."""
    return "  ".join(
        str(text).rjust(len(header)) for text, header in zip(texts, HEADERS, strict=True)
    )


def header_line() -> str:
    """Return the first line of the table."""
    return table_line(HEADERS)


def row_lines(row: Sequence[Cell]) -> list[str]:
    """Return the line of `row`, and one for each of the survey's networks that has it too."""
    first = row[0]
    ours = [f"{100 * cell.efficiency:.0f}" if cell.is_correct else "FAILS" for cell in row]
    lines = [table_line([first.workers, first.hosts, *ours])]
    for network in first.survey:
        theirs = [f"{100 * cell.survey[network]:.0f}" for cell in row]
        lines.append(f"{table_line(['survey', '', *theirs])}  {network}")
    return lines
