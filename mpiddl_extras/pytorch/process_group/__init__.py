"""A `torch.distributed` process group over mpi4py, which needs no address or port.

Idea    A collective starts with a non-blocking exchange of its name and sizes. While a rank waits
        there, it serves its open optimizers' peers. Afterwards all ranks are known to be in the
        same call, so MPI's blocking calls are safe. A collective is complete when it returns, also
        with `async_op=True`. CUDA tensors pass through host memory.

group.py has the collectives, and group_arguments.py reads their arguments. transfer.py sends single
tensors. lifetime.py creates and frees the groups.
"""
