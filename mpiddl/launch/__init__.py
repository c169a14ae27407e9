"""`mpiddl launch`: run an unchanged torchrun script on any variant.

Reading order: command.py starts the script, patches.py redirects PyTorch's calls, ddp.py trains
each DistributedDataParallel object, state_dicts.py extends the script's checkpoints, and
servers.py runs the ranks that the script never sees.
"""
