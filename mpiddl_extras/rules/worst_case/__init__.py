"""The worst quadratics for a rule: lower bounds to set beside its theorem, and counterexamples.

Worker i has the loss h_i x² / 2 + b_i x, where h_i is between mu and L and the b_i sum to zero. A
round is then a random linear map, so the rate and the floors of each such problem are exact.

| module    | content                                                          |
|-----------|------------------------------------------------------------------|
| `bases`   | coordinates for the workers' values, few even for many workers   |
| `rounds`  | a traced rule as matrices                                        |
| `krylov`  | the rate and the modes of a large linear map                     |
| `moments` | the rate, the noise floor and the bias for given curvatures      |
| `delays`  | the search over the delays of stale reads                        |
| `search`  | the search over the curvatures                                   |
| `result`  | what was found, as a value and in words                          |

The search is local, and has these limits:

- It covers only quadratics whose Hessians commute. The optimum is at 0, which matters only with
  weight decay.
- Top-k, scaled signs and QSGD are searched on one parameter, where they lose nothing. Other rules
  that are not linear are not searched.
- On a graph, the workers' curvatures differ only while the state of all workers has at most 256
  numbers. Beyond that, up to 1,024 workers have equal curvatures, unless the rule samples or
  sparsifies. With an interval of eigenvalues, the matrix is one example: it has the eigenvectors of
  a path, and evenly spaced eigenvalues.
- Rand-k gets a number of parameters of which it keeps exactly its ratio, or else 1,000.
- For a random rule, it is the expected error that diverges. For a cycle of rounds, the floors are
  those at its end.
- Delays are periodic and shared by all workers; see `worst_case.delays`. They are chosen for the
  mean error, so with coins, samples or compression much worse ones may exist.
- On nonconvex and convex losses it only looks for a counterexample, with curvatures from L / 100 to
  L, and only if the given step size has no proof.

`worst_case.problems` has the keys "rate", "noise_floor" and "bias". Each problem has the arrays
`curvatures`, `slopes` and `variances`, with a row for each worker. That of the noise floor has
sigma = 1, and that of the bias zeta = 1. Runs start at least at the distance 1 from the optimum.
Most problems have one parameter; `repeated(k)` has k times as many, over which one run averages:

    proof = mpiddl.prove_rule("sgd", lr=0.5)
    problem = proof.worst_case.problems["noise_floor"].repeated(2000)
    run = mpiddl.analyse_rule("sgd", problem, step_size=0.5)
    print(proof.worst_case.noise_floor, run.x @ run.x)  # both are about 0.64

`run.x` is the mean model. If the workers' models differ, the floor also includes their spread.
"""
