"""A user's algorithm: how it runs, its analysis, its proof and its worst case.

runtime     what runs a rule: the worker, its state, its messages and the tracer
analysis    what follows from a traced round
formulas    closed forms for a linear rule on quadratics
prover      searches for a Lyapunov function
checker     checks that function in exact arithmetic: the trusted part of a proof
worst_case  the worst quadratics, and counterexamples
runs        analyses, compares and proves rules with all of the above
commands    `bench rule`, `theory prove` and `bench --only bounds`
api         `mpiddl.analyse_rule`, `compare_rules` and `compare_curves`

The shipped rules are in `mpiddl.rules`.
"""
