"""What the reader of logs answers, as plain lists: its points and the options that it suggests."""

import re
import shlex
from itertools import islice

from mpiddl_extras.logs.reading.reader import read_log
from theory.common.errors import InputError


def points(log, role="loss"):
    return [list(zip(run.steps, run.values, strict=True)) for run in log.columns[role]]


def hints(message):
    """Return the options in a message, as a shell would pass them."""
    options = re.findall(r"(--where|--column) ((?:'[^']*'|\"'\"|[^ ')])+)", message)
    return [(flag, dict([shlex.split(pair)[0].split("=", 1)])) for flag, pair in options]


def advised_readings(path, limit=25):
    """Yield the options and log of the plain reading, and of those that its messages lead to."""
    queue = [{}]
    for options in islice(queue, limit):
        columns = {role: name for role, name in options.items() if role != "restarts"}
        try:
            log = read_log([path], columns, restarts=options.get("restarts"))
        except InputError as error:
            message = str(error)
        else:
            yield options, log
            message = "\n".join([*log.notices, log.objection.advice if log.objection else ""])

        for pairs in re.findall(r"--column((?: '\w+=[^']*'| \w+=[\w:-]+)+)", message):
            advised = options | dict(pair.split("=", 1) for pair in shlex.split(pairs))
            if advised not in queue and "NAME" not in pairs:
                queue.append(advised)
        if "--restarts continue" in message and "restarts" not in options:
            queue.append(options | {"restarts": "continue"})
