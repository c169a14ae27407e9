"""Exchange updates after the optimizer's steps, where each worker has a model of its own.

rounds          ends a round and sends its update; start here
round_warnings  the warnings about rounds
delivery        warns if error feedback with a decay drops most of a layer's updates

Only what a step changes is an update. What the script itself writes into the weights is not:

writes          tells the two apart
write_history   remembers the writes into each layer
loads           notices calls that overwrite whole layers, such as `load_state_dict`
set_aside       keeps writes out of a round that ends between two steps

Some optimizers do not fit local steps:

step_checks     what `DistributedOptimizer` checks around a step
weight_copies   finds an optimizer that keeps its own copy of the weights
shared_updates  finds an optimizer that shares its work among the workers
"""
