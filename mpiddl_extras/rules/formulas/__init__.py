"""Formulas for a linear rule on quadratics, derived from its trace.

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
| `time_limit` | a limit on the CPU time of a block                                       |

**The model.** Along one eigenvector of the Hessian, worker i has the gradient h (x - x*) + b_i plus
noise. The b_i sum to zero. The noise is independent between workers and batches, and does not
depend on x. In several dimensions the largest h sets the limit, the smallest sets the decay, and
the floors add up.

    lr, h, n  step size, curvature and number of workers
    sigma     standard deviation of a worker's gradient
    zeta      root mean square of the b_i
    c         the mean of h_i b_i, where the workers' curvatures h_i differ
    gap       1 minus an eigenvalue of the mixing matrix; a second graph has gap2
    omega     an unbiased compressor's relative variance: exact for randk, and a bound for qsgd
    x_star    the optimum without weight decay, for a start at 0
    an option under its own name; a name from this list gets a suffix, as in c_option

    max_step_size      below it, the second moments stay bounded
    rate               the decay per round; for SGD, lr h leaves (1 - lr h)² of the squared error
    rate_per_gradient  the same, divided by a worker's gradients in a round
    noise_floor        the final E f - f* at the mean model, with equal curvatures
    consensus_error    the final mean of E (x_i - mean x)², after a round
    offset             the final E mean x - x*, to first order in the differences of the curvatures;
                       it costs h offset² / 2

The limit is exact. The others keep the lowest power of lr, for sigma, zeta, c and x_star
separately. A 0 holds at every stable step size. A weight decay that is no multiple of lr gets exact
formulas, and `is_exact` is true. A rule has *no bias* if, at its own options and graph, the offset
is 0 and the floor has only sigma. Its floor *falls as 1 / n* if the model's variance does so on
many workers. If the rule needs a number for n, that is extrapolated from n, 2 n and 4 n workers.

On a graph, a formula is for one gap, and a step must be stable for every gap. For the consensus
error, average its sigma term over the n - 1 nonzero gaps, and weight its zeta term by the share of
the b_i along each eigenvector. With compression or sampling, a formula is exact only if all gaps
are equal.

A period may be a loop, or depend on `worker.round` or on a counter. The errors are those after the
round that averages most. To average within groups, pass their matrix to `worker.mix`. Then
zeta_between and c_between have its group's mean in place of each b_i, and zeta_within and c_within
the rest.

**Notes** say where a formula holds:

    for n = 4 only       The rule needs a number there, as in `math.sqrt(worker.n)`, whereas
                         `worker.n ** 0.5` stays a symbol. Or the formula is no polynomial in a
                         period, or too large. Only the first option that sets a period is a symbol.
    for even period only Of the periods 1 to 8, the limit holds for the even ones.
    for server_lr < 2    Beyond that, a smaller step is unstable. Each option is varied alone, at
                         least from 0.02 to 30 and from 1 / 30 to 30 times its value. Integers and n
                         go up to 1,024, and gaps from 0.02 to 1.98.
    one change at a time The limit fails if several values go to the ends of their ranges.
    If worker.n only ... The rule builds its graph from n. Nothing else changes on 2 n and 4 n.
    If all rounds repeat The rule counts rounds itself, and a change after 1,024 is not seen.
    no closed form       The limit is a root of degree 3 or more, or there are over 12 second
                         moments. It is given as a number.

**There are no formulas** if a rule:

- is not linear, or its rounds never repeat, as with a decreasing step size;
- has more than 1,000 operations or 4 coins in a period; a plain local step takes 3 operations;
- uses a biased compressor, a directed graph, or two graphs whose matrices do not commute;
- averages within groups, and also compresses or samples;
- is unstable at small steps, or its first rounds make it miss the optimum for ever.

A derivation ends after 10 CPU seconds, and keeps the finished formulas. The dependence on a loop's
length is interpolated from lengths of 2 to 7. A formula is shown only if it agrees to 0.1 % with
exact runs at other options, with 5 to 7 workers and loops of 9 to 12; see `check`.
"""
