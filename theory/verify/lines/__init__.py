"""Every line of a derivation, tested as a number on runs that meet the theorem's hypotheses.

The inference rules play no part in it, so it can find a false line whichever rule let it through.

meaning   what a line claims in each scope, as numbers on runs
points    which instances of the search are run: the problems, the sizes and the domain's corners
sample    the runs of one instance, with its constants
verdict   the first line that is false, confirmed on new runs

The conditions must admit a run of at most 4,096 steps, 512 objectives and 80,000 numbers per array.
A line is untested if one of its names has no value on a run. All are untested if the setting fixes
the problem, or an axiom adds a hypothesis. A proof's own constant takes one admissible value.
"""
