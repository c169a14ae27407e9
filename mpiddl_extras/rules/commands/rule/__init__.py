"""The command `rule`. `mpiddl_extras.rules.runs` does its work.

| module       | content                                   |
|--------------|-------------------------------------------|
| `options`    | the flags and their values                |
| `command`    | the sequence of work on all ranks         |
| `output`     | the terminal, the JSON file and report    |
| `incomplete` | what is saved before all rules have ended |

Without a file, the report also names the rule that reaches the target soonest. Each rule is tuned
as in a comparison. `~` marks a rule that ties with the winner, and `+k` counts further ones.

- *Cost* is the time to send one dense vector, in gradients. Messages have no latency and do not
  overlap with computation, which is unfair to gossip and to Pipe-SGD. `stale_sgd` is left out,
  since its reads save no time.
- *Heterogeneity* multiplies the workers' gradients at the optimum; 1 is the data as sharded. The
  objective, the curvatures and the noise stay the same.
"""
