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
"""
