"""Short examples. Run one with ``python -m mpiddl.examples.NAME``; my_network is a plugin.

first_run                 four variants on a simulated network
my_model, my_compressor   templates for a model and for a compressor of your own
check_program             compares your own MPI program with a variant
host_as_worker            makes each host one worker
torch_module, torch_rule  a PyTorch module under variants, and under rules
finetune_gpt2             a language model, with checkpoints
"""
