"""What the reader of logs answers, as plain lists: its points and the options that it suggests."""

from __future__ import annotations

import re
import shlex


def points(log, role="loss"):
    return [list(zip(run.steps, run.values, strict=True)) for run in log.columns[role]]


def hints(message):
    """Return the options in a message, as a shell would pass them."""
    options = re.findall(r"(--where|--column) ((?:'[^']*'|\"'\"|[^ ')])+)", message)
    return [(flag, dict([shlex.split(pair)[0].split("=", 1)])) for flag, pair in options]
