"""The `compressors` command: guarantees, message sizes, costs and break-even bandwidths.

    python -m mpiddl.bench compressors

Every compressor registered in `mpiddl.compression` gets a row. promises.py compares stated
constants with worst-case errors, and message sizes with formulas and entropy. prices.py measures
traffic and derives the break-even bandwidth. runs.py compares the loss at equal bytes. output.py
collects, prints and saves the rows. edges.py is a separate command that generates the README of
`mpiddl.compression`.
"""
