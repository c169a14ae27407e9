"""What becomes of every value of the loss: it is used, or left out for a reason that is counted.

The other modules guess how to read a log. This one checks the outcome, whichever guesses led to it.
A value is *unplaced* if it may belong to the training curve, but has no place on it. It rules out a
pass if it could hide how a run ended:

    step 400 loss 0.01
    loss 0.5                    (no step)
    step 410 WARNING loss nan   (another name)
    step 420 loss ******        (no number)

Exempt are a validation loss, a finite initial loss, and a finite summary that is no higher than
earlier values. So a closing "Total loss: 123.4" gives UNDECIDED, since a sum cannot be told from a
high loss: remove that line. In a sentence such as "the loss rose to 812.5", only a number above 100
with a decimal point or an exponent counts.

If the curve needs --column, several closing lines that say "loss" can be read in its place, without
that advice. Check the number of points that the command prints.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import quoted
from mpiddl.system.inputs.tables import Table
from mpiddl_extras.logs.reading.names import (
    RELABELLED,
    TEST_HEADING,
    differs_in_level,
    is_counter,
    is_held_out,
    is_loss,
    is_other_metric,
    last_letters,
)
from mpiddl_extras.logs.reading.order import MIN_ROWS, Rows
from mpiddl_extras.logs.reading.points import Mask
from mpiddl_extras.logs.reading.repeats import is_in
from mpiddl_extras.logs.reading.roles import main_quantity
from mpiddl_extras.logs.reading.unread import (
    INITIAL,
    MAX_PERCENTAGE,
    MAX_SUMMARIES,
    NO_NUMBER,
    Unplaced,
)
from mpiddl_extras.logs.verdict import Finding, Verdict
from theory.testbed import Floats

MAX_JOINED_GROWTH = 2  # over the first losses, which leaves room for their noise
# A value is at a curve's final level if noise explains the difference, or if that is small.
LEVEL_NOISE_FACTOR = 2  # times the ninth decile of late changes: 4.7 sigma of Gaussian noise
LEVEL_LOSS_SHARE = 0.5  # of the final loss, since the workers' own losses differ
LEVEL_DESCENT_SHARE = 0.05  # but at most this share of the whole descent


class LossAccount:
    """What becomes of each row of a table.

    Attributes
    ----------
    logged : the rows that have a loss
    kept : the rows that are not left out
    explained : the rows that are known to be of something else, such as validation
    deselected : the rows of other runs, by --where
    positions : each row's line, or its number in a JSON document
    """

    def __init__(self, table: Table, roles: Mapping[str, int], unread: Unplaced) -> None:
        self.table = table
        self.column = roles[main_quantity(roles)]
        self.steps = table.cells[:, roles["step"]]
        self.unread = unread
        self.logged: Mask = table.cells[:, self.column] != ""
        self.kept = np.ones_like(self.logged)
        self.explained = np.zeros_like(self.logged)
        self.deselected = np.zeros_like(self.logged)
        self.reasons: Counter[str] = Counter()

        self.place = "line"
        self.positions = np.array(table.lines)
        if table.lines[-1] == 1:
            self.place = "record"
            self.positions = np.cumsum(self.positions)

    def leave_out(self, rows: Mask, reason: str, *, is_explained: bool = True) -> None:
        """Count the values in `rows` under `reason`, unless they are left out already."""
        self.reasons[reason] += int((rows & self.kept & self.logged).sum())
        self.kept &= ~rows
        self.explained |= rows & is_explained

    def summary(self, quantity: str, other_lines: int, points: int) -> str:
        """Describe all that is not among the `points`. `other_lines` are no rows of the table."""
        counts = {f"without {quantity}": other_lines + int((~self.logged).sum()), **self.reasons}
        counts["repeated, replaced or not finite"] = (self.kept & self.logged).sum() - points
        for kind in (self.unread, *self._renamed):
            counts[kind.cause] = len(kind.positions)
            counts[f"without {quantity}"] -= len(kind.positions)
        return "; ".join(f"{n} {reason}" for reason, n in counts.items() if n > 0) or "none"

    def objection(
        self, rows: Rows, steps: Floats, values: Floats, abandoned: Rows
    ) -> Finding | None:
        """Return why the run with these rows cannot pass, if an unplaced value may hide its end.

        The `abandoned` rows have later steps, and were replaced when the steps went back.
        """
        positions = self.positions[rows]
        is_finite = np.isfinite(values)
        if not is_finite[-1]:  # the curve itself shows it
            return None

        # An overflow counts as skipped only if most of the later values are finite. A last one
        # that stands apart may be that of a restored model.
        distances = np.diff(positions)
        if len(distances) and distances[-1] > np.median(distances):
            is_finite[-1] = is_finite[-2]
        later_balance = np.cumsum(np.where(is_finite, 1, -1)[::-1])[::-1]
        lasts = (later_balance < 0) | (steps == steps[-1])
        overflows = Unplaced("near the end", positions[lasts], values[lasts])
        for kind in (overflows, *self._without_counter):
            for position in kind.positions[~np.isfinite(kind.values)]:
                return self._undecided(kind, position, "is not finite")

        # A line such as "restored step 380, loss 0.1" must not undo a divergence.
        is_abandoned = np.isin(np.arange(len(self.logged)), abandoned) & self.logged
        kind = self._unplaced("of a later step", is_abandoned, self.column)
        kind = kind._replace(remedy="add --restarts last if the run was resumed")
        for position in kind.positions[~(kind.values <= np.nanmax(values[len(values) // 2 :]))]:
            return self._undecided(kind, position, "is higher or not finite")

        # A run's end reaches from its last point to the next loss of another run.
        last = positions.max()
        of_runs = self.positions[self.logged & (self.kept | self.deselected)]
        next_run = min(of_runs[of_runs > last], default=np.inf)
        workers = np.median(np.unique(steps, return_counts=True)[1])
        for kind in (*self._without_counter, *self._renamed, self.unread, self._blanks):
            is_late = (last < kind.positions) & (kind.positions < next_run)
            late = kind.values[is_late]
            if not len(late) or _are_at_final_level(late, values, may_be_lower=kind.summaries > 0):
                continue

            # Other summaries are no more numerous than between earlier points, and no higher.
            is_early = (positions.min() < kind.positions) & (kind.positions < last)
            gaps = np.searchsorted(np.sort(positions), kind.positions[is_early])
            allowed = workers * (np.bincount(gaps).max(initial=0) + kind.summaries)
            earlier = np.r_[values, kind.values[kind.positions < last]]
            if kind.may_be_percentages:
                late = np.where(abs(late) <= MAX_PERCENTAGE, NO_NUMBER, late)
            is_plausible = np.isfinite(late) & (late <= earlier[np.isfinite(earlier)].max())
            is_final = np.isin(kind.positions[is_late], kind.final_losses)
            is_plausible[is_final] &= _are_at_final_level(late[is_final], values, may_be_lower=True)
            if len(late) > allowed or not is_plausible.all():
                position = kind.positions[is_late][is_plausible.argmin()]
                return self._undecided(kind, position, "follows the last point")
        return None

    def joined_divergence(self, rows: Rows, values: Floats, is_restart: Mask) -> Finding | None:
        """Object if the loss diverges before a restart, and then starts afresh like another run."""
        early = np.ma.masked_invalid(values[:MIN_ROWS]).filled(0).max()
        is_diverged = ~(values <= MAX_JOINED_GROWTH * abs(early))
        is_fresh = ~is_diverged & (values > (early + np.fmin.accumulate(values)) / 2)
        ends = is_restart & is_diverged[:-1] & is_fresh[1:]
        ends[:MIN_ROWS] = False  # mixed precision often skips the first steps
        for position in self.positions[rows[:-1][ends]]:
            place = f"{self.table.path}, {self.place} {position}"
            reason = f"{place}: the run diverges, and --restarts continue joins it to a new start"
            remedy = "check each run alone, or name the runs with --column seed=NAME"
            return Finding(Verdict.UNDECIDED, reason, remedy)
        return None

    def notices(self) -> list[str]:
        """Say how to read the losses that have another level of logging."""
        return [
            f"a value named {quoted(name)} is left out: {self.unread.remedy}"
            for name in self.table.header
            if differs_in_level(name, self.table.name(self.column))
        ]

    def _undecided(self, kind: Unplaced, position: int, fault: str) -> Finding:
        place = f"{self.table.path}, {self.place} {position}"
        reason = f"{place}: a value {kind.cause} {fault}, and is not on the curve"
        return Finding(Verdict.UNDECIDED, reason, kind.remedy)

    def _unplaced(self, cause: str, rows: Mask, column: int, summaries: int = 0) -> Unplaced:
        rows = rows & ~self.explained
        values = np.full(rows.sum(), NO_NUMBER)
        try:
            values = self.table.subset(rows).floats(column)
        except ConfigurationError:  # there are none, or some are no plain numbers
            for index, cell in enumerate(self.table.cells[rows, column]):
                with suppress(ValueError):
                    values[index] = float(cell.lower().replace("k", "e3").replace("m", "e6"))
        return Unplaced(cause, self.positions[rows], values, summaries)

    @cached_property
    def _without_counter(self) -> list[Unplaced]:
        """Those with their own heading or opening, as in "Result: loss 0.1", may be summaries."""
        rows = self.logged & ~self.kept
        is_alike = np.ones_like(rows)
        if "prefix" in self.table.header and rows.any():
            prefixes = self.table.cells[:, self.table.header.index("prefix")]
            is_alike = is_in(prefixes, {"", *prefixes[self.kept & self.logged]})
        if TEST_HEADING in self.table.header:
            is_alike &= self.table.cells[:, self.table.column(TEST_HEADING)] == ""
        return [
            self._unplaced("without a step", rows & is_alike, self.column),
            self._unplaced("without a step", rows & ~is_alike, self.column, MAX_SUMMARIES),
        ]

    @cached_property
    def _renamed(self) -> list[Unplaced]:
        """The values that stand in place of the loss, under a name that resembles its own."""
        own_name = self.table.name(self.column)
        ending = last_letters(own_name)
        kinds = []
        for column, name in enumerate(self.table.header):
            has_ending = ending == last_letters(name) or (is_loss(name) and ending in name.lower())
            is_similar = ending and has_ending and is_held_out(name) == is_held_out(own_name)
            is_unrelated = is_other_metric(name) or is_counter(ending)
            if name == RELABELLED or (is_similar and not is_unrelated):
                rows = ~self.logged & (self.table.cells[:, column] != "")
                kind = self._unplaced(f"named {quoted(name)}", rows, column, MAX_SUMMARIES)
                if name != RELABELLED and ending != last_letters(name):
                    kind = kind._replace(may_be_percentages=True)
                if INITIAL.search(name):
                    kind.values[np.isfinite(kind.values)] = NO_NUMBER
                    kind = kind._replace(summaries=len(kind.values))  # each worker may recall it
                kinds.append(kind._replace(remedy=self.unread.remedy))
        return kinds

    @cached_property
    def _blanks(self) -> Unplaced:
        """The rows of a table that differ from a point only by an empty loss, as for NaN."""
        rows = self.kept & ~self.logged & ("prefix" not in self.table.header)
        if {"consensus2", "lr"} <= {*self.table.header}:  # a file of `log=` closes without a step
            rows &= self.table.cells[:, self.table.header.index("lr")] != ""
        if rows.any():
            is_filled = self.table.cells != ""
            rows &= ~is_filled[:, ~is_filled[self.logged].any(axis=0)].any(axis=1)
            rows &= ~is_in(self.steps, set(self.steps[self.logged]))
        return self._unplaced("that is empty", rows, self.column)


def _are_at_final_level(late: Floats, curve: Floats, *, may_be_lower: bool) -> bool:
    """Whether all `late` values lie where the `curve` ends, or with `may_be_lower` down to 0."""
    curve = curve[np.isfinite(curve)]
    if len(curve) < MIN_ROWS:
        return False

    last_quarter = curve[-(len(curve) // 4) :]
    level = np.median(last_quarter[-MIN_ROWS:])
    noise = np.quantile(abs(np.diff(last_quarter)), 0.9)
    margin = min(LEVEL_LOSS_SHARE * abs(level), LEVEL_DESCENT_SHARE * (curve[0] - level))
    margin = max(margin, LEVEL_NOISE_FACTOR * noise)

    lowest = min(level - margin, 0 if may_be_lower else curve[-1])
    return bool(((lowest <= late) & (late <= level + margin)).all())
