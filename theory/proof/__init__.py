"""The proof kernel: the linear forms, inference rules and axioms of the catalogue's proofs.

Read `forms` (how an inequality is represented), then `derivation` (how two are combined) and
`rules` (how one step becomes T steps; `gains` has more). `theory.verify.check` compares the result
with the theorem.

In all proofs, u' is the next value of u, and u~ its deviation from the mean over workers.

This package may import `theory.testbed` and the layers below that.
"""
