"""Running benchmarks: variants, jobs, step-size sweeps and verdicts.

jobs, runner                a job and its outcome; its execution on all ranks
pool, interleaving          tasks for free ranks; several runs at once
root, sources               files on rank 0; its data sets on all ranks
header, arithmetic          the machine; ranks that round differently
network, device             what --network and --device select
variants, families          the variants of a table; their groups in the output
sweep, targets              the best step size; the time and bytes to a target loss
predict, judge, answers     a variant's predicted traffic; verdicts; the parts of an answer
recordings, timelines       asynchronous runs to replay; one step under each schedule
wrappers, timing_model      components that record or alter one aspect; a model for timing
"""
