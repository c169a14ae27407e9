"""A theorem on the last iterate for every mu. `checker.last_iterate` has the mathematics.

It builds on `descent`, whose plan and semidefinite program it uses.

| module    | content                                                    |
|-----------|------------------------------------------------------------|
| `search`  | the step size and the decay at which a bound is sought     |
| `theorem` | what a certificate proves: the bound, and a tuned step     |
| `wording` | the same as sentences, as SymPy and as LaTeX               |
"""
