"""`python -m mpiddl launch`: run an unchanged torchrun script on any variant.

Reading order: command.py starts the script, and patches.py redirects PyTorch's calls. ddp.py gives
each DistributedDataParallel object a session (session.py), which holds the model's exchange
(pytorch/exchange.py). step_hooks.py follows the optimizers, and steps.py counts a model's
steps. auto.py may choose the variant. group.py runs the script's collectives, common_model.py shows
it the common model, state_dicts.py and distributed_checkpoint.py extend its checkpoints, and
servers.py runs the ranks that it never sees.

docs/pytorch.md says what a script may rely on. Five invariants hold on every variant, and each has
one owner:

    1. only a step's change is an update           pytorch/local_steps/writes.py
    2. a switch changes only the exchange          session.py, which outlives its exchanges
    3. ranks that decide differently are found     waits.py
    4. an optimizer that shares updates is found   pytorch/local_steps/shared_updates.py
    5. what is saved is whole                      pytorch/handlers.py

The other files, by subject:

    settings.py, forms.py, exchange.py          the options, the variant's form and its exchange
    passes.py, skipped_steps.py, optimizers.py  what the script does in a step
    roll_call.py, places.py, preview.py         when all workers meet, and their model then
    final_save.py                               the common model for a worker that saves alone
    timings.py, spare_memory.py                 what `auto` measures
    messages.py, report.py, staging.py          what the user is told
    slurm.py                                    requeueing under Lightning
"""
