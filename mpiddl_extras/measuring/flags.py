"""The flag that `links`, `peers` and `speed` share."""

from argparse import ArgumentParser as Parser
from pathlib import Path


def add_json(parser: Parser) -> None:
    """Add --json."""
    help_text = "write the measurements as JSON"
    parser.add_argument("--json", dest="out", type=Path, metavar="FILE", help=help_text)
