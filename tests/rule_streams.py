"""Let a test draw what the first `RuleOptimizer` of a script draws."""


def start_as_a_new_process():
    from mpiddl_extras.pytorch.rule_optimizer import optimizer  # it needs PyTorch

    optimizer._streams_taken.clear()
    optimizer._resumed_streams.clear()
