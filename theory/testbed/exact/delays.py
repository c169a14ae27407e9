"""Exact results on delayed gradients: their moments, and the largest delay under SSP.

`second_moments` is for x_{t+1} = x_t - gam g(x_{t - tau_t}) on quadratics, where coordinates
decouple. For curvature a,

    x_{t+1} = x_t - gam (a x_{read_t} + xi_t),    x_t = m_t - gam sum_{s<t} K_{t,s} xi_s,
    m_{t+1} = m_t - gam a m_{read_t},             K_{t+1,.} = K_{t,.} - gam a K_{read_t,.} + e_t.

Here read_t = t - tau_t is the step whose model was read, m the mean of x, K its response to the
noise xi, and e_t a unit vector. The gradient is taken at y_t = x_{read_t}.
"""

from typing import NamedTuple

import numpy as np

from theory.testbed import Floats, Quadratic
from theory.testbed.recursions.events import Durations, Ints


class SecondMoments(NamedTuple):
    """E x_t^2 and E (x_t - y_t)^2 by coordinate, (T + 1, d) and (T, d)."""

    squares: Floats
    delay_error2: Floats


def second_moments(read: Ints, step_sizes: Floats, oracle: Quadratic) -> SecondMoments:
    """Return the exact moments of one schedule, read (T,) and steps (T,), on a quadratic."""
    squares = np.empty((read.size + 1, oracle.d))
    delay_error2 = np.empty((read.size, oracle.d))
    for a, x0 in np.unique(np.column_stack((oracle.a, oracle.x0)), axis=0).tolist():
        columns = (oracle.a == a) & (oracle.x0 == x0)
        found = _coordinate_moments(read, step_sizes, a, x0, oracle.sigma2 / oracle.d)
        squares[:, columns], delay_error2[:, columns] = (part[:, None] for part in found)
    return SecondMoments(squares, delay_error2)


def _coordinate_moments(
    read: Ints, step_sizes: Floats, a: float, x0: float, variance: float
) -> tuple[Floats, Floats]:
    """Return E x_t^2 (T + 1,) and E (x_t - y_t)^2 (T,) of one coordinate."""
    last_use = {int(r): t for t, r in enumerate(read)}  # last use of each row of K
    m = np.empty(read.size + 1)
    k = {0: np.zeros(read.size)}
    m[0] = x0
    squares = np.empty(m.size)
    delay_error2 = np.empty(read.size)
    squares[0] = x0**2

    for t, (r, gam) in enumerate(zip(read.tolist(), step_sizes.tolist(), strict=True)):
        k_now = k[t]
        k_read = k[r]
        missed = k_now[:t] - k_read[:t]
        delay_error2[t] = (m[t] - m[r]) ** 2 + variance * float(missed @ missed)

        # The recursions of m and K; the rows in k include the factor gam.
        m[t + 1] = m[t] - gam * a * m[r]
        row = k_now - gam * a * k_read
        row[t] += gam
        k[t + 1] = row
        squares[t + 1] = m[t + 1] ** 2 + variance * float(row[: t + 1] @ row[: t + 1])

        # Drop the rows that no later step reads.
        for old in {t, r}:
            if last_use.get(old, -1) <= t:
                del k[old]
    return squares, delay_error2


def worst_case_durations(staleness: int) -> Durations:
    """Return durations that attain the maximum delay: worker 0 gets s clocks ahead, then stalls."""

    def durations(worker: int, clock: int) -> float:
        if worker == 0:
            return 1.0 if clock < staleness else 1e6
        return staleness + 0.5 if clock == 0 else 1.0

    return durations


_NOT_READ = -1


class _WorkerState(NamedTuple):
    lead: int  # in clocks, over the slowest worker
    age: int = _NOT_READ  # the number of pushes since its read

    def after_other_push(self) -> _WorkerState:
        return self if self.age == _NOT_READ else _WorkerState(self.lead, self.age + 1)


def largest_delay(n: int, staleness: int) -> int:
    """Return the maximum delay over all schedules of n workers, by exhaustive search.

    Reads may be arbitrarily late. Only practical for small n.
    """
    first = (_WorkerState(lead=0),) * n
    seen = {first}
    frontier = [first]
    largest = 0

    while frontier:
        state = frontier.pop()
        for i, worker in enumerate(state):
            others = state[:i] + state[i + 1 :]
            if worker.age != _NOT_READ:  # it pushes
                largest = max(largest, worker.age)
                after = [other.after_other_push() for other in others]
                after.append(_WorkerState(worker.lead + 1))
            elif worker.lead <= staleness:  # it reads
                after = [*others, _WorkerState(worker.lead, age=0)]
            else:
                continue

            # Workers are interchangeable, and only the differences of their clocks matter.
            lowest = min(lead for lead, _ in after)
            successor = tuple(sorted(_WorkerState(lead - lowest, age) for lead, age in after))
            if successor not in seen:
                seen.add(successor)
                frontier.append(successor)
    return largest
