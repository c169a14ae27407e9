"""What counts as a catch, and the report."""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from math import nan
from pathlib import Path
from typing import Any

from tests.mutants.mutant import Mutant

MIN_CAUGHT_PERCENT = 95


@dataclass(frozen=True)
class Observation:
    """The outcome of a command: its failed checks with their messages, or why it did not finish."""

    failed: Mapping[str, str] = field(default_factory=dict)
    crash: str = ""


def read(folder: Path, exit_code: str) -> Observation:
    """Return the failed checks in a command's result folder, which its exit code must confirm."""
    failed: dict[str, str] = {}
    if (path := folder / "table.json").exists():
        for row in json.loads(path.read_text("utf-8")):
            for name, check in row["checks"].items():
                if check["status"] == "failed":
                    failed[name] = check["detail"]
        if (path := folder / "schedules.json").exists():
            for record in json.loads(path.read_text("utf-8")):
                if record["verdict"] == "FAILS":
                    where = f"{record['method']} on {record['model']}"
                    failed.setdefault("schedules", f"{where}: {record['reason']}")
    elif (path := folder / "theory-report.json").exists():
        for theorem in json.loads(path.read_text("utf-8"))["theorems"]:
            for stage in (stage for run in theorem["mpi"]["runs"] for stage in run["stages"]):
                if not stage["ok"]:
                    low = nan if stage["low"] is None else float(stage["low"])  # null: not finite
                    detail = f"{low:.3g} exceeds {stage['limit']:.3g}"
                    failed[f"stage {stage['name']}"] = detail
    else:
        return Observation(crash=f"exit code {exit_code} without results")

    if exit_code != ("1" if failed else "0"):
        return Observation(crash=f"exit code {exit_code} with {len(failed)} failed checks")
    return Observation(failed)


@dataclass(frozen=True)
class Result:
    """The outcomes of a mutant's command without the bug and with it."""

    mutant: Mutant
    control: Observation
    mutated: Observation

    @property
    def control_passed(self) -> bool:
        """Whether the command passes without the bug."""
        return not (self.control.failed or self.control.crash)

    @property
    def caught(self) -> bool:
        """Whether the bug, and only the bug, makes a check fail."""
        return self.control_passed and bool(self.mutated.failed)

    @property
    def reason(self) -> str:
        """The checks that failed, or why the mutant counts as missed."""
        observation = self.mutated if self.control_passed else self.control
        text = "; ".join(f"{name}: {detail}" for name, detail in observation.failed.items())
        if not self.control_passed:
            return f"the control run fails: {text or observation.crash}"
        if observation.crash:
            return f"a crash is not a catch: {observation.crash}"
        return text or "no check fails"

    def __str__(self) -> str:
        mutant = self.mutant
        return (
            f"{'caught' if self.caught else 'MISSED'} {mutant.name}: {mutant.bug}\n"
            f"    {self.reason}\n    [{mutant.command.suite}] {mutant.command}"
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the entry of the JSON report."""
        command = self.mutant.command
        return asdict(self.mutant) | {
            "command": str(command),
            "suite": command.suite,
            "caught": self.caught,
            "control": asdict(self.control),
            "mutated": asdict(self.mutated),
        }


def passed(results: Sequence[Result]) -> bool:
    """Whether all control runs pass and enough mutants are caught."""
    enough = 100 * sum(result.caught for result in results) >= MIN_CAUGHT_PERCENT * len(results)
    return enough and all(result.control_passed for result in results)


def summary(results: Sequence[Result]) -> str:
    """Return the totals and the list of misses."""
    caught = [result for result in results if result.caught]
    controls = {result.mutant.command: result.control_passed for result in results}
    counts = {
        "family": Counter(result.mutant.name.partition("/")[0] for result in caught),
        "suite": Counter(result.mutant.command.suite for result in caught),
        "check": Counter(name for result in caught for name in result.mutated.failed),
    }

    lines = [f"{sum(controls.values())} of {len(controls)} control runs pass without a bug"]
    for title, count in counts.items() if caught else ():
        lines.append(f"caught by {title}: {', '.join(f'{k} {n}' for k, n in count.most_common())}")
    lines += [str(result) for result in results if not result.caught] or ["missed: none"]
    rate = f"{100 * len(caught) / len(results):.1f} %; required: {MIN_CAUGHT_PERCENT} %"
    return "\n".join([*lines, f"{len(caught)} of {len(results)} mutants caught ({rate})"])
