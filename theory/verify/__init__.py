"""All that `python -m mpiddl theory verify` checks about the written theorems.

command, report, exposition  the command, all checks of a theorem together, and its proof as text
check, obligations           a derivation against its theorem, and its side conditions
basis, identities, witness   what a proof rests on, and runs that test its side conditions
soundness, samplers          the axioms on random instances
settings, measures           whether a setting does what it says, and the quantity that is bounded
lines                        each line of a derivation as a number on runs, without the rules
search                       a counterexample to the statement, without the proof
suite, stages, slopes        trials, per-step inequalities and measured rates
error_rate                   how often those statistical tests err
reductions, tightness        one theorem as a limit of another, and the worst cases

Shapes are given in S seeds, T steps, n workers and d parameters.

It may import `theory.catalogue` and the layers below that.
"""
