"""The reader of training logs.

reader   from a file to a curve
arrays   NumPy's files, as the text of a table
formats  JSON and exports of experiment trackers, as tables
documents  the rows of a JSON document
printed  printed lines, as records
cells    the named values of one line
shapes   those of the lines that differ only in their numbers, from a template
fields   numbers that are chosen by their place, or by any text
unnamed  the field to offer as the step
picking  those numbers in each line, also after its words change
headings  counters on lines of their own, and the labels of --where
phrases  from other phrases to named values
names    what a name means
roles    which column holds which quantity
series   which rows belong to the training curve
points   those rows by step, and whether two series differ
repeats  the rule for several losses at one step
hints    the series that remain, and the option that picks each
steps    from a counter to the number of updates
units    times and sizes, as seconds and bytes
order    resumed runs and counters that restart
misread  counts, times and lists that stand where a loss would
unread   values of the loss in lines that gave no point

Two modules keep the guesses of these from deciding a verdict:

accounting    every value of the loss is used, or counted; one without a place can rule out a pass
alternatives  the verdict must stand if an unused column is the step, or names the runs

Formats
    JSON lines, trainer_state.json and Keras histories have a column for each key. In NumPy's files,
    named vectors of one length are columns, and a matrix has a row for each step; pickled objects,
    appended arrays and a matrix with more columns than rows are refused. TensorBoard's `Value` is
    the tag in the file's name, or else the loss. The runs of a Weights & Biases chart are in the
    column run_name. Its empty last rows prevent HOLDS, except for one beside `_step` columns; a run
    whose cells turn empty while another goes on looks shorter, and can pass. Flower's `History`
    needs --column loss=distributed_eval_loss, or centralized_eval_loss.

Columns
    An empty cell was not logged. `step_size` stands in for a missing `lr`, and `dist` for
    `distance`. Times and sizes may have units, as in 250ms, 1h 5m, 3 MiB or time_ms; values in an
    unknown unit are not used.

--column
    loss=nll              the column of that name
    loss=4, loss=-1       a table's column; in lines that name no loss, a field's first number
    'loss=iteration #'    the number after this text, in which # stands for another number
    'loss=loss#2'         the second value named loss in a line
    seed=model            makes seeds of runs that have different labels

--where
    model=a, 2=train      the rows with this label, by the column's name or number
    job=1,2               those with either label, as one run
    val_loss=             those in which that column is empty
    test_heading=         those that follow no heading of a test; test_heading=,yes gives all
    occurrence=1, -1      the first or last row of each step; occurrence=all takes their mean

    A log that lacks the column is read whole, or refused if its steps start again.
"""
