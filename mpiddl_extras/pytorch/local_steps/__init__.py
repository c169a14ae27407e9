"""Exchange updates after the optimizer's steps, where each worker has a model of its own.

rounds          ends a round and sends its update; start here
round_warnings  the warnings about rounds
delivery        warns if error feedback with a decay drops most of a layer's updates
skew            warns if the workers' sparse messages keep differing, as their data may

Only what a step changes is an update. What the script itself writes into the weights is not:

writes          tells the two apart
write_history   remembers the writes into each layer
loads           notices calls that overwrite whole layers, such as `load_state_dict`
set_aside       keeps writes out of a round that ends between two steps

Some optimizers do not fit local steps:

step_checks     what `DistributedOptimizer` checks around a step
weight_copies   finds an optimizer that keeps its own copy of the weights
shared_updates  finds an optimizer that shares its work among the workers

A write takes effect only if training goes on from it. `load_state_dict` is a write even if it
changes no value. After a round with a write:

- Synchronous all-reduce starts from the written values. A layer that the workers wrote differently
  is averaged exactly, without the outer optimizer.
- Synchronous `ps`, `shared` and `gossip`, without compression or an outer optimizer, average the
  models as always.
- Any other variant restarts from the exact mean if all workers have written. Otherwise the write is
  sent with the update, and a warning says so. Where results depend on timing, writes within eight
  rounds count as one.

An occasional write clears the residuals and outer moments of its layers, or of the whole model if
they are more than half of it. So restoring older weights undoes a bad round. A write after every
step, such as a mask, enters the common model and clears only the residuals of the entries that it
changes. In a script that decays its weights by hand, a swap through `.data` can pass for decay.

Under synchronous all-reduce, an entry without an update moves only by a residual or momentum of its
own earlier updates. Elsewhere `int8`, dense signs, low rank and compressed models can move it.
"""
