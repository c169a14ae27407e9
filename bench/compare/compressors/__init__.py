"""The `compressors` command: guarantees, message sizes, costs and break-even bandwidths.

Every compressor registered in `mpiddl.compression` gets a row (builtin.py). guarantees.py compares
stated constants with worst-case errors, and message sizes with formulas and entropy. timer.py times
the coding; costs.py measures traffic and derives the break-even bandwidth. runs.py compares the
loss at equal bytes. output.py collects, prints and saves the rows, for command.py with its
options.py.
"""
