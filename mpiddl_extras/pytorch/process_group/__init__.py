"""A `torch.distributed` process group over mpi4py, which needs no address or port.

Idea    A collective starts with a non-blocking exchange of its name and sizes. While a rank waits
        there, it serves its open optimizers' peers. Afterwards all ranks are known to be in the
        same call, so MPI's blocking calls are safe. A collective is complete when it returns, also
        with `async_op=True`. CUDA tensors pass through host memory.

group.py has the collectives, and group_arguments.py reads their arguments. transfer.py sends single
tensors. lifetime.py creates and frees the groups.

The group has the collectives, reduce operations and dtypes of `torch.distributed`, and also object
collectives, point-to-point messages, subgroups and `monitored_barrier`. Tensors may exceed 2 GiB.
`MAX` and `MIN` are NaN on all ranks if the entry is on one. Groups share no key-value store.

These raise an error: coalesced gathers, `gather_single`, `split_group`, `abort`, `get_group_store`,
windows, reconfiguration, hooks on the group, `PREMUL_SUM`, and tags above MPI's limit.

Under variants that depend on timing, a collective of all workers lets the others go on, so they may
arrive after different numbers of steps. A subgroup's collective or a `recv` does not. A collective
in every step makes an asynchronous variant advance in lockstep.
"""
