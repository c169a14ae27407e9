"""Prove a theorem about a rule: find a Lyapunov function, and check it in exact arithmetic.

`checker` has the mathematics. Only it must be trusted, and the code that states its results. A
fault elsewhere can lose a proof, but cannot make the checker accept a false one.

| module           | content                                                                  |
|------------------|--------------------------------------------------------------------------|
| `checker`        | from the rule to inequalities, and their exact test                      |
| `template`       | which states a run reaches, and what the Lyapunov function reads         |
| `solver`         | semidefinite programs; only this module imports Clarabel                 |
| `step_sizes`     | the bisection for the largest step size                                  |
| `contraction`    | the program for strongly convex losses                                   |
| `search`         | its search for the step sizes, the best rate, a bound and the floors     |
| `theorem`        | what its certificate proves, with safely rounded numbers                 |
| `linear_wording` | the same as sentences, as SymPy and as LaTeX                             |
| `descent`        | the last four for nonconvex and convex losses                            |
| `last_iterate`   | the last three for a bound that is a formula in mu                       |
| `wording`        | the sentences that all classes of losses share                           |
| `latex`          | a whole theorem as LaTeX, with its conditions                            |
| `result`         | the result of `mpiddl.prove_rule`                                        |
| `saved`          | a certificate as JSON                                                    |
| `data`           | the constants of a linear model, and the bound for them                  |
"""

from mpiddl_extras.rules.checker.errors import NoProofError as NoProofError
