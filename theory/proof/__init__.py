"""The proof kernel: the linear forms, inference rules and axioms of the catalogue's proofs.

Read the first three rows first. `theory.verify.check` compares a derivation with its theorem.

forms                       how an inequality is represented
derivation, facts           how two are combined, and the lines that result
rules, gains                how one step becomes T steps
lyapunov, roots             Lyapunov functions, stability limits and root mean squares
axioms, kinds               the inequalities that need no proof, and the algorithms they hold for
setting                     the algorithm that a proof is about, and its names
runs, turns                 the values of those names on a simulated run
evaluator, rule_conditions  side conditions, which tie the names to the algorithm

In all proofs, u' is the next value of u, and u~ its deviation from the mean over workers.

This package may import `theory.testbed` and the layers below that.
"""
