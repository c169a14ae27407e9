"""Logs made from arrays, without a file."""

import numpy as np

from mpiddl_extras.logs.reading.reader import Log, LoggedSeries

t = np.arange(1.0, 2001)


def logged(every: int = 1, **columns) -> Log:
    return Log(
        {
            name: [
                LoggedSeries(np.arange(0.0, len(y), every), y[::every]) for y in np.atleast_2d(runs)
            ]
            for name, runs in columns.items()
        }
    )
