"""Mutation testing of the checks: `python -m tests.mutants` (docs/maintain/mutants.md).

catalogue.py lists the bugs and the command that should notice each (mutant.py, commands.py).
launch.py starts MPI jobs in which worker.py runs these commands on a mutated library. results.py
decides what counts as a catch and prints the report.
"""
