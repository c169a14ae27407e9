"""The trusted part of a proof. It needs no solver, and is best read in this order.

| module       | content                                                                    |
|--------------|----------------------------------------------------------------------------|
| `forms`      | exact linear and quadratic forms in unknown vectors                        |
| `purity`     | a rule may depend on nothing but its arguments                             |
| `stand_ins`  | the step size and the round number that a traced rule sees                 |
| `factors`    | the fractions that a rule's floats stand for                               |
| `reading`    | from the trace to instructions with exact factors                          |
| `algorithm`  | the one round that a rule repeats, and the state from which it starts      |
| `facts`      | the assumptions, and what they say about each call of a rule               |
| `lyapunov`   | the states that a run reaches, and the terms of a Lyapunov function        |
| `statements` | its three inequalities on strongly convex losses                           |
| `positivity` | an inequality as matrices that must be positive definite                   |
| `check`      | the test of a certificate, and the bound that follows                      |

Nonconvex and convex losses need three more:

| module       | content                                                                    |
|--------------|----------------------------------------------------------------------------|
| `smooth`     | the facts about losses that may have no optimum                            |
| `descent`    | the three inequalities for them                                            |
| `levels`     | the test of a certificate for all smaller step sizes, and its bound        |

`last_iterate` builds on these three, for a bound that is a formula in mu.
`errors` has the reasons why there is no proof.

It all relies on the tracer in `rules.runtime`: `recording`, `tracing`, `program`, `state`
and `isolation`.

The checker runs one round of the rule on unknown vectors. Sums, means and gossip are linear. Each
gradient, compression and sample adds a new unknown, and the assumptions become *facts*: quadratic
inequalities in these unknowns. A proof has three inequalities about a Lyapunov function V. A
*certificate* holds the coefficients of V and, for each inequality, a multiplier for each fact. All
of it is tested in rational arithmetic.

`prover.theorem`, `prover.descent.theorem` and `prover.last_iterate.theorem` state what a
certificate proves. They must be trusted too.
"""
