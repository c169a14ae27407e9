"""The search for a theorem on nonconvex or convex losses. `checker.descent` has the mathematics.

| module    | content                                                                   |
|-----------|---------------------------------------------------------------------------|
| `plan`    | the virtual iterate, the template as seen from it, and the order to try   |
| `program` | the semidefinite program of all levels                                    |
| `search`  | the largest step size, and the choice of a bound                          |
| `theorem` | what a certificate proves: bounds, the order, the speed-up                |
| `wording` | the same as sentences, as SymPy and as LaTeX                              |
"""
