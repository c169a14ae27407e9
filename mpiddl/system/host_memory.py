"""The free memory of a Linux host, within the cgroup limits of a container or a Slurm job."""

import re
from collections.abc import Iterator
from math import inf
from pathlib import Path

PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")
# By controller, for cgroup v2 and v1: the file of the limit, and what cannot be reclaimed.
CGROUP_NAMES = {
    "": ("memory.max", ("anon", "shmem")),
    "memory": ("memory.limit_in_bytes", ("total_rss", "total_shmem")),
}


def _read(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError:  # not Linux, or no such limit
        return ""


def _sizes(file: Path) -> dict[str, int]:
    """Return the bytes by name in a file of lines like ``VmRSS: 12 kB`` or ``anon 4096``."""
    lines = re.findall(r"^(\w+):?\s+(\d+)( kB)?$", _read(file), re.MULTILINE)
    return {name: int(number) * (1024 if unit else 1) for name, number, unit in lines}


def _free_on_host() -> Iterator[float]:
    """Yield what is left of the host's memory, and of the limit of each cgroup around us."""
    yield _sizes(PROC / "meminfo").get("MemAvailable", inf)
    groups = re.findall(r"^\d+:(|memory):/(.*)$", _read(PROC / "self/cgroup"), re.MULTILINE)
    for controller, path in groups:
        limit_file, fields = CGROUP_NAMES[controller]
        for group in (Path(path), *Path(path).parents):
            folder = CGROUPS / controller / group
            limit = _read(folder / limit_file).strip()
            if limit.isdigit():
                used = _sizes(folder / "memory.stat")
                yield int(limit) - sum(used.get(field, 0) for field in fields)


def free_bytes() -> float:
    """Return the memory that is left under the tightest limit; inf if unknown."""
    return min(_free_on_host())


def process_sizes() -> dict[str, int]:
    """Return this process's bytes by their names in Linux, such as VmRSS; empty if unknown."""
    return _sizes(PROC / "self/status")
