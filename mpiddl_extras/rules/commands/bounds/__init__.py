"""The experiment of `bench --only bounds`: each rule is checked under MPI on its worst problem.

`proving` finds a rule's bounds and its worst quadratics, `runs` trains the rule on them, `judging`
compares, and `command` is the sequence on all ranks. `setting` has the constants.
"""
