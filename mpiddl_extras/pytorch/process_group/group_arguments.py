"""The arguments of a process group's collectives, in any of the forms that PyTorch overloads.

    group.broadcast([tensor], BroadcastOptions)     group.allreduce([tensor], op, timeout)
    group.broadcast(tensor, root, timeout)          group.allgather([outputs], [tensor])

No two arguments have the same type, except for the tensors, whose outputs precede their inputs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from numbers import Integral
from typing import Any, cast

import torch
from torch.distributed import ReduceOp


@dataclass
class Options:
    """What a collective takes besides its tensors; without a `timeout`, the group's applies."""

    op: str = "SUM"
    root: int = 0
    timeout: timedelta | None = None

    def read(self, value: Any) -> None:
        """Take one argument, which may be one of PyTorch's objects of options."""
        if isinstance(value, ReduceOp | ReduceOp.RedOpType):
            self.op = cast(ReduceOp.RedOpType, getattr(value, "op", value)).name
        elif isinstance(value, Integral):
            self.root = int(value)
        elif isinstance(value, timedelta):
            self.timeout = value if value > timedelta(0) else None  # a negative one is not set
        elif value is not None:
            for name in ("reduceOp", "rootRank", "timeout"):
                self.read(getattr(value, name, None))


def read_arguments(
    arguments: Sequence[Any], keywords: Mapping[str, Any]
) -> tuple[list[list[Any]], Options]:
    """Return each argument of tensors or split sizes as a flat list, and the other arguments."""
    # Order the keywords like positional arguments: outputs before inputs, and split sizes last.
    names = sorted(keywords, key=lambda name: ("split" in name, not name.startswith("output")))

    lists = []
    options = Options()
    for value in (*arguments, *map(keywords.get, names)):
        if isinstance(value, torch.Tensor):
            lists.append([value])
        elif isinstance(value, list | tuple):
            is_nested = value and isinstance(value[0], list | tuple)
            lists.append(list(value[0] if is_nested else value))
        else:
            options.read(value)
    return lists, options
