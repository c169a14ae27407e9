"""`peers`: compare the time and memory of mpiddl and PyTorch DDP on the same ranks in one run.

    mpirun -np 2 python -m mpiddl bench peers        (make peers installs PyTorch)

Both train the same model with the same initialization and batches, on one thread per rank. Their
losses must agree up to rounding. They are then timed alternately, and each pair gives one ratio.

mpiddl runs its regular training loop with `shared` (shared memory) and with `allreduce` (messages,
as between machines). PyTorch runs DistributedDataParallel over Gloo with its default options, to
which the limit applies, and with its fastest options.

Reading order: command.py; models.py, ours.py and theirs.py for NumPy models. The other parts train
one PyTorch module both ways (loops.py): own_loop.py, memory.py, rules.py, language_model.py,
slow_link.py and time_to_target.py. text.py times whole jobs of text_script.py, and step_costs.py
measures the table of `launch --variant auto`; both train tasks.py. The table also trains
tiny_tasks.py, with all workers at once (batched.py). transformer.py has the GPT-2 models.
experiments.py sets simulated experiments beside the plain loops of experiment_script.py. groups.py
runs groups_script.py on hosts of several ranks. peaks.py measures the memory of whole jobs of
peaks_script.py.
"""

import mpiddl.pytorch  # noqa: F401 - imported first for its error message if PyTorch is missing
