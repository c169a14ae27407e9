"""The table of rates: the default run measures each cell's exponents, and tests its bound.

The table itself is in `theory.rates`: `methods` and `cells`.

The exponents:
experiments     the variants and values at which each row is measured
packed_problem  one model that holds thousands of one-dimensional problems
comparisons     the trainings whose errors give each exponent
training        one run of the library, in the simulator or under MPI
errors          the error that a theorem bounds, from the models of a run
arrivals        the designed arrival orders of the asynchronous rows

The bounds:
bound_runs      the runs of the library that are held against them
iterates        the quantity that a theorem bounds, from such a run

Constant factors, which exponents cannot see:
methods         the settings of the rows' NumPy recursions
recursions      the errors of those, and whether the library equals them

The theorems, which only rank 0 builds:
cells           the powers of a cell's two measured terms
bounds          each cell's bound beside the library's errors
judging         the verdicts on a row's exponents and bounds

command         the sequence on all ranks
of_variants     `--variant`: the measured rates of any variant, without a verdict

The results:
table           the cells and sentences, for `output` (the terminal) and `section` (the report)
better_rates    the powers that are known to be better than proved
rates_picture   the picture of the exponents; `bounds_picture` is that of the bounds
question        the answer
"""
