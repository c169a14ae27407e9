"""Save the training state in PyTorch's state dicts, and resume from them.

state_dicts     the hooks on `state_dict` and `load_state_dict`; start here
training_state  one rank's part of the state, and how training continues from loaded parts
statefulness    whether a compressor or an outer optimizer has state that a load can lose
stored_layouts  resumes a state whose buckets hold other layers than this job's
migrate         alone knows the layouts of earlier releases
"""
