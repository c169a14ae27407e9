"""Mutation testing of the checks: `make mutants` (docs/bench-checks.md).

catalogue.py lists the bugs and the command that should notice each (mutant.py, commands.py).
launch.py starts MPI jobs in which worker.py runs these commands on a mutated library. results.py
decides what counts as a catch and prints the report. The exit code is 0 if at least 95 % are
caught and every control run passes, otherwise 1, and 2 for bad input.

To save time, a command covers one row or theorem on 4 or 8 ranks. Its label in brackets names the
standard run that includes that row or theorem, usually with more ranks and steps. The bugs that
make `bsp`, `local` and `ssp` wait for too few rounds crash the default collective, so their
commands use `allreduce:tree`, where the run finishes with a wrong result.

To add a bug, add an entry to catalogue.py: a name, a description, a text that occurs once in the
component's module, its replacement and a command. Pass `file=` for another module. Then run
`make mutants ARGS=NAME`. If the bug is missed, strengthen the check and keep the bug.
test_seeded_bugs.py fails if an edit no longer applies, or if an architecture, synchronization,
memory or compressor family has no bug.

To see a failure yourself, `make mutants ARGS="NAME --export out/bug"` copies the packages with that
bug, and prints the command to type there.
"""
