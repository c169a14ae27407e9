"""The table of speed-ups: which method reaches the same loss first, on four simulated clusters.

setting      the rows, the clusters, and the run of each pair
selection    the setting that the command line asks for
caption      that setting in words
collectives  the fastest collective of an all-reduce row
runs         training until the target, and the time of a round
formulas     that time according to theory (imports SymPy)
judging      speed-ups, winners and verdicts (imports SymPy)
command      the sequence on all ranks

record       what is stored
table        its cells and sentences, for `output` (the terminal) and `section` (the report)
question     the answer
"""
