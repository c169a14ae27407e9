"""Rules: an algorithm written as one synchronous round, and what follows from it.

A rule is a function `rule(worker, state, lr)`; docs/rules.md has the language. The tracer in
`rules.runtime` records a linear rule as straight-line programs, which this package reads.

| module        | content                                                 |
|---------------|---------------------------------------------------------|
| `interpreter` | a recorded round, computed on arrays                    |
| `task`        | the problem, and many runs of the programs at once      |
| `quadratic`   | the same for a quadratic with additive noise            |
| `closure`     | the programs on the Gaussian moments of `theory.curves` |
| `stability`   | the largest stable step size, predicted and by runs     |
| `settling`    | the gap at which a rule settles, predicted and by runs  |
| `fixed_point` | where it stops without noise, from which those start    |
| `formulas`    | its limit, floor and bias on quadratics, as formulas    |
| `checker`     | the exact test of a proof, which is the trusted part    |
| `prover`      | the search for a proof, and the theorem's sentences     |
| `worst_case`  | the worst quadratics, which show how loose a proof is   |

This is the top layer. It may import all of `theory`, and of the library only the tracer.
"""
