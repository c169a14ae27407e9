"""Which rows of a log belong to its training curve.

These are left out:

- Validation: losses named so, lines that say so before or directly after the loss, and rows that a
  column labels so.
- Summaries, if they name the loss differently, lack the other lines' counters, or have a word such
  as "finished" before the loss.
- A progress bar of another length in the last epoch, as from Keras' `evaluate`. In other epochs it
  is refused: --where 'end of counter=500' keeps the bars of 500 steps.
- NaN or infinity that the run recovers from, as after a skipped mixed-precision step.
"""

from collections.abc import Mapping

import numpy as np

from mpiddl.system.inputs.errors import option
from mpiddl.system.inputs.tables import Table
from mpiddl_extras.logs.reading.accounting import LossAccount
from mpiddl_extras.logs.reading.names import ALL, METRIC, is_held_out, is_training
from mpiddl_extras.logs.reading.points import Mask, Points
from mpiddl_extras.logs.reading.repeats import evaluations, is_in, labels_in
from mpiddl_extras.logs.reading.roles import MAX_CHOICES, counters, describe_column

BAR_LENGTH = "end of counter"  # the column of the 500 in "20/500"
TOTALS = ("Total", "TOTAL", "Grand Total", "Sum", "Mean", "Average")  # a spreadsheet's last row


def select_rows(
    table: Table,
    roles: Mapping[str, int],
    where: Mapping[int, str],
    occurrence: str | None,
    account: LossAccount,
) -> tuple[Table, Points]:
    """Return the rows of training and their points, and enter the others in the `account`.

    `where` has, for some columns, the values that select a row, separated by commas.
    """
    logged = account.logged

    # A row that lacks the others' counters may be a summary, or a point that was misread.
    for column in (roles["step"], *counters(table.subset(logged))):
        reason = f"without {describe_column(table, column)}"
        account.leave_out(table.cells[:, column] == "", reason, is_explained=False)
    if "seed" in roles:  # a line about all runs
        account.kept &= logged | (table.cells[:, roles["seed"]] != "")
    if table.cells[-1, 0] in TOTALS:
        account.leave_out(np.arange(len(logged)) == len(logged) - 1, "of totals")
    if "epoch" in roles and BAR_LENGTH in table.header:
        closing = _closing_loop(table, roles["epoch"])
        account.leave_out(closing, "of another loop after the last epoch")

    labels = []
    for column, cells in enumerate(table.cells.T):
        if column in where:
            others = ~np.isin(cells, [where[column], *where[column].split(",")])
            account.leave_out(others, "by --where")
            account.deselected |= others
        elif column not in roles.values() or column == roles.get("lr"):
            labels.append(column)
            if held_out := _held_out_labels(table.name(column), labels_in(cells[logged])):
                account.leave_out(
                    is_in(cells, held_out), f"held out by {describe_column(table, column)}"
                )

    points = Points(table.subset(logged & account.kept), roles, labels)
    surplus = np.zeros_like(logged)
    picks = None if occurrence == ALL else occurrence
    surplus[logged & account.kept] = ~points.pick(picks) if picks else evaluations(points)
    if surplus.any():
        account.leave_out(surplus, "by --where" if picks else "of evaluations")
        points = Points(table.subset(logged & account.kept), roles, labels)
    return table.subset(account.kept), points


def _closing_loop(table: Table, epoch_column: int) -> Mask:
    """Return the rows of the last epoch whose progress bar has a length that no epoch has.

    Keras prints the second line for `evaluate` after `fit`:

        500/500 - 2s - 4ms/step - loss: 0.25 - val_loss: 0.31
        79/79 - 0s - 2ms/step - loss: 0.31
    """
    epochs = table.cells[:, epoch_column]
    lengths = table.cells[:, table.column(BAR_LENGTH)]
    is_last_epoch = epochs == epochs[-1]
    usual_lengths = {*lengths[~is_last_epoch], lengths[is_last_epoch][0], ""}
    if len(usual_lengths - {""}) != 1:  # the bars do not tell which loop is training
        return np.zeros(len(epochs), bool)
    return ~is_in(lengths, usual_lengths)


def choice_of_bars(table: Table, roles: Mapping[str, int]) -> str:
    """Return how to choose among the progress bars of one epoch, or "" if they have one length.

    A Keras callback that calls `evaluate` prints a second bar, which may be the longer one.
    """
    if "epoch" not in roles or BAR_LENGTH not in table.header:
        return ""
    column = table.column(BAR_LENGTH)
    has_bar = table.cells[:, column] != ""
    epochs = table.cells[has_bar, roles["epoch"]]
    lengths = table.cells[has_bar, column]

    changes = (epochs[1:] == epochs[:-1]) & (lengths[1:] != lengths[:-1])
    mixed = sorted({*lengths[:-1][changes], *lengths[1:][changes]})[:MAX_CHOICES]
    choices = " or ".join(option("--where", BAR_LENGTH, length) for length in mixed)
    return choices and f"If one progress bar is of an evaluation, keep the other with {choices}"


def _held_out_labels(name: str, labels: set[str]) -> set[str]:
    """Return the labels of a column that mark rows as not of training.

    step=10 loss=2.5 split=train
    step=10 loss=3.1 split=val
    """
    if name == "suffix":  # a line of training may end in "running validation"
        return set()
    training = set(filter(is_training, labels))
    if name == METRIC and training:  # "250 score 0.2" is no loss either
        return labels - training
    held_out = set(filter(is_held_out, labels))
    if not training:  # eval_3.pt is a file, and dev1 a host
        held_out = {label for label in held_out if not any(map(str.isdigit, label))}
    if held_out == labels:  # the log is that of a held-out loss
        return set()
    return held_out
