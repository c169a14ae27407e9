"""Questions about a user's own constants and logs: `python -m mpiddl theory ask` and `check`.

constants, bound   the values of `--set`, and a theorem's bound at those values
ask                step size, iterations and dominating term
workers            the constants in a training log, and the useful number of workers
quantities         from a logged column to the quantity that a theorem bounds
trend, fit         whether a curve falls at all; its floor and exponent
comparison         a curve against the bound
symptoms           signs of a broken run that need no theorem
check              the verdict by a theorem
smoothing, baseline  the verdict against another run
verdict, plot      the outcome of either, and its figure
cli, output        the two commands, and their lines and JSON
reading            the reader of training logs
"""
