"""All that `python -m mpiddl theory verify` checks about the written theorems.

command, report, exposition  the command, all checks of a theorem together, and its proof as text
check, boundary, divisions   a derivation against its theorem, also at single points and divisors
soundness, witness           whether it proves its bound, and runs that test its side conditions
basis, identities            what a proof rests on, and the identities among that
samplers                     the axioms on random instances
declarations, uneven_runs    the axioms on runs of each kind of algorithm
settings, measures           whether a setting does what it says, and the quantity that is bounded
lines                        each line of a derivation as a number on runs, without the rules
search                       a counterexample to the statement, without the proof
suite, stages, vacuous       the trials, their checks, and whether their bounds say anything
slopes                       measured rates
error_rate                   how often those statistical tests err
reductions, tightness        one theorem as a limit of another, and the worst cases
legend, stored_keys          the names in a printed proof, and the keys of theory-report.json

Shapes are given in S seeds, T steps, n workers and d parameters.

It may import `theory.catalogue` and the layers below that.
"""
