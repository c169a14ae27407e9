"""Read a link's speed as people write it: 25gbe, 100mbit, 10Gb/s, 400Gbps or 1.25GB/s."""

import re

from mpiddl.errors import ConfigurationError

SPEED = re.compile(
    r"\s*(?P<number>\d+\.?\d*|\.\d+)[\s_-]*(?P<prefix>[kmgt])(?P<binary>i(?=b))?"
    r"(?P<unit>bits?|bytes?|be|ige|e|b|)(?P<per_second>/s|/sec|ps|)\s*",
    re.IGNORECASE | re.ASCII,
)
PREFIXES = "KMGT"
BITS_PER_BYTE = 8
MAX_BITS_PER_SECOND = 1e18  # far beyond any link, and far from overflow


def bits_per_second(text: str) -> float | None:
    """Return the speed that `text` spells, or None; ConfigurationError if it is ambiguous."""
    match = SPEED.fullmatch(text)
    if match is None:
        return None

    base = 1024 if match["binary"] else 1000
    multiple: int = base ** (1 + PREFIXES.index(match["prefix"].upper()))
    speed = float(match["number"]) * multiple * _bits_per_unit(match)
    if not 1 <= speed <= MAX_BITS_PER_SECOND:
        raise ConfigurationError(f"no link has the speed {text!r}: write one such as 10Gbit/s")
    return speed


def _bits_per_unit(match: re.Match[str]) -> int:
    """Return 1 for bits and 8 for bytes. A lone b or B counts only where case looks deliberate."""
    number, prefix, unit, per_second = match.group("number", "prefix", "unit", "per_second")
    if len(unit) > 1 or unit.lower() == "e":
        return BITS_PER_BYTE if unit.lower().startswith("byte") else 1
    if unit == "b" and (prefix.isupper() or per_second == "ps"):
        return 1
    if unit == "B" and per_second.islower():
        return BITS_PER_BYTE

    amount = f"{number}{prefix.upper()}"
    raise ConfigurationError(
        f"the speed {match[0]!r} may be in bits or in bytes: write {amount}bit/s for bits, the "
        f"unit of Ethernet such as 10gbe, or {amount}B/s for bytes, which is 8 times as fast"
    )
