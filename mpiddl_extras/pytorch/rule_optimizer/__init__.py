"""Any rule in the user's own PyTorch loop.

`worker.grad(y)` writes y into the parameters, and suspends the rule until `step`. A round starts at
its first forward pass, so it sees the scheduler's rate. Between rounds the parameters are
`state.x`. The worker and its exchanges are those of `bench rule`, in `mpiddl_extras.rules.runtime`.

Start with optimizer.py, whose arguments are checked in arguments.py.
rule_model.py shows the model to the rule as flat vectors, and rule_state.py saves the worker.
modes.py keeps `no_grad` and `autocast` of the rule apart from the loop's. loop_warnings.py tells of
loops that go wrong without an error, with the help of frozen.py.
"""

from mpiddl_extras.pytorch.rule_optimizer.optimizer import RuleOptimizer as RuleOptimizer
