"""Time a machine, its links, the library and its peers.

machine  `bench machine`: the times of messages, additions and layers
links    `bench links`: communication between hosts, beside its prediction
speed    `bench speed`: microbenchmarks against baselines
peers    `bench peers`: time and memory beside PyTorch's DDP
cluster  a cluster emulated on one machine

flags.py and timing_runs.py are shared. peers_options.py lets --help run without PyTorch.
"""
