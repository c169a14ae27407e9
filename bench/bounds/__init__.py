"""Do runs meet the bounds that a program derives from each update rule? `--only bounds`.

The experiment needs the prover, which is an extra. All that reads its records is here, so that a
result folder opens without the extras.

command, output, question  the parts that `bench.question` describes
record, on_data            the stored form; that of version 0.6.0, which trained on data
table, section             the cells and sentences; the report's section
"""
