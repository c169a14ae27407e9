"""Formulas for a linear rule on quadratics, derived from its trace (docs/study/formulas.md).

| module       | content                                                                  |
|--------------|--------------------------------------------------------------------------|
| `derivation` | the entry point `derive`: the most general formulas that pass the check  |
| `result`     | the formulas as a value, in the terminal, in HTML and in JSON            |
| `symbols`    | the notation                                                             |
| `model`      | a rule's steady round, traced with symbols for its options               |
| `graphs`     | the gaps of a rule's graphs, and the groups within which they average    |
| `moments`    | the linear equations for the second moments, and their stationary values |
| `linear`     | sparse linear forms over any field, and Gaussian elimination             |
| `series`     | lazy Laurent series in the step size                                     |
| `leading`    | the leading terms of decay, noise floor, consensus error and offset      |
| `stability`  | the largest stable step size, as a number and in closed form             |
| `scope`      | the values of the options for which that closed form holds               |
| `runs`       | runs of the rule on a quadratic, without symbols or algebra              |
| `check`      | the comparison of a formula with those runs                              |
| `printing`   | factored formulas as text, MathML and LaTeX                              |
| `bounds`     | a theorem's step sizes and error terms, held against the exact ones      |
| `time_limit` | a limit on the CPU time of a block                                       |
"""
