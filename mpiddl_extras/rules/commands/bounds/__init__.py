"""The default run's table of proved bounds, each checked under MPI on the rule's worst problem.

`proving` finds a rule's bounds and its worst quadratics, `runs` trains the rule on them, `judging`
compares, and `command` is the sequence on all ranks. `setting` has the constants.
"""
