"""A problem that makes a run diverge at a known step."""


class Poisoned:
    """A problem whose worker 1 produces a NaN or an infinity in one entry at step 5."""

    def __init__(self, problem, value):
        self._problem, self._value = problem, value

    def __getattr__(self, name):
        return getattr(self._problem, name)

    def batch(self, worker, step):
        batch = self._problem.batch(worker, step)
        if (worker, step) == (1, 5):
            batch[3] = self._value
        return batch
