"""Inspect the autograd graph of a loss before its backward pass."""

from collections.abc import Iterable
from functools import cache
from inspect import unwrap
from typing import Any

import torch

from mpiddl.arrays import Array
from mpiddl_extras.pytorch.internals import custom_function, is_lazy_clone, saved_tensor_attrs


def nodes_of(loss: Any, inputs: Iterable[Any]) -> list[Any]:
    """Return the nodes of the graph between the tensors `inputs` and `loss`."""
    edge = torch.autograd.graph.get_gradient_edge
    seen = {None, *(edge(one).node for one in inputs if getattr(one, "requires_grad", False))}
    nodes = [] if loss.grad_fn is None else [loss.grad_fn]
    for node in nodes:
        for child, _ in node.next_functions:
            if child not in seen:
                seen.add(child)
                nodes.append(child)
    return nodes


@cache
def is_reentrant(kind: type) -> bool:
    """Return whether nodes of this class appear to run a backward pass of their own."""
    function = custom_function(kind)
    if function is None:
        return False
    code = getattr(unwrap(function.backward), "__code__", None)
    names = " ".join((function.__name__, *getattr(code, "co_names", ()))).lower()
    return any(word in names for word in ("checkpoint", "backward_", " backward", "enable_grad"))


def reads_detached(nodes: Iterable[Any], x: Array) -> bool:
    """Return whether a node may have saved a part of `x` (d,) to which it passes no gradient."""
    memory = range(x.ctypes.data, x.ctypes.data + x.nbytes)
    for node in nodes:
        for name in saved_tensor_attrs(node.__class__):
            saved = getattr(node, name)
            for one in saved if isinstance(saved, tuple) else (saved,):
                tensor = getattr(one, "data", None)
                if isinstance(tensor, torch.Tensor) and tensor.layout == torch.strided:
                    if type(tensor) is torch.Tensor and is_lazy_clone(tensor):
                        continue  # it is frozen, and reading its address would copy it
                    if not tensor.requires_grad and tensor.data_ptr() in memory:
                        return True
    return False
