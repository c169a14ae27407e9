"""The reader of training logs.

reader   from a file to a curve
arrays   NumPy's files, as the text of a table
formats  JSON and exports of experiment trackers, as tables
printed  printed lines, as records
cells    the named values of one line
fields   numbers that are chosen by their place, or by any text
picking  those numbers in each line, also after its words change
headings counters on lines of their own, and the labels of --where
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
"""
