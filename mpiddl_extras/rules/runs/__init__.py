"""Analyse, compare and prove rules: algorithms that are written as one worker's round.

| module                         | content                                                       |
|--------------------------------|---------------------------------------------------------------|
| `loading`, `setting`           | the rules of a file; the problem and the step size            |
| `choices`                      | the values that the settings take, and their defaults         |
| `named`, `derived`             | what a name means; the rule that a variant writes for itself  |
| `lookup`                       | `theory_of`: from a name to its rule and its written theorem  |
| `training`                     | a whole run, under MPI or in one process                      |
| `checks`, `analysis`           | computing: probes of the rule; predictions and measurements   |
| `judging`, `wording`           | what the numbers mean, and the verdict that says so           |
| `result`                       | the value of `analyse_rule`                                   |
| `candidates`, `experiment`     | the rules of a comparison; what they share                    |
| `sweep_check`                  | the refusal of a swept option that a rule never uses          |
| `paired`, `scoring`            | their runs on the same batches; the curves of those runs      |
| `metrics`                      | how good a model is                                           |
| `comparison`, `verdicts`       | the search for a step size, and ties; who wins, in words      |
| `ranking`, `figure`            | the value of `compare_rules`, and its figure                  |
| `notebook`                     | figures and tables for a notebook                             |
| `curves`                       | a variant's measured and predicted curves, as a value         |
| `prove`, `proof_replay`        | `prove_rule`; the test that a rule runs as it was traced      |
| `any_graph`                    | the matrix that stands for an interval of eigenvalues         |
| `proof_setting`                | the options, graphs and compressors that a theorem is about   |
| `proving`                      | the step sizes that are proved for the data's constants       |
| `budget`                       | the time that an analysis may take                            |
| `worst_problem`                | a rule's worst quadratics, as problems to train               |

The shipped rules and what runs them are in `mpiddl.rules`. The commands are in
`mpiddl_extras.rules.commands.rule` and `mpiddl_extras.rules.commands.prove`.
"""
