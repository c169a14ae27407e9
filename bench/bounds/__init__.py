"""Do runs meet the bounds that a program derives from each update rule? `--only bounds`.

The experiment needs the prover, which is an extra. All that reads its records is here, so that a
result folder opens without the extras.
"""
