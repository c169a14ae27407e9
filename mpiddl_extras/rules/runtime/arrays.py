"""The arrays and the state that a rule sees when it runs directly.

A `Vector` is a value, as in a traced rule: `y -= v` changes y and nothing else. Layers are never
traced. They and all that is computed from them are NumPy's own arrays, which `-=` changes in place.
"""

import sys
from collections.abc import Callable
from numbers import Number
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.lost_updates import WatchedArray, note_read
from mpiddl_extras.rules.runtime.state import State, StateUsage


def _rebinding(ufunc: np.ufunc) -> Callable[[Array, Array], Array]:
    def augmented_assignment(self: Array, other: Array) -> Array:
        if isinstance(self.base, Vector):  # a slice
            return ufunc(self, other, out=self)
        result = ufunc(self, other)
        if isinstance(result, Vector):  # an unassigned counter becomes a number
            self.leave_for(result, sys._getframe(1))
        return result

    return augmented_assignment


class Vector(WatchedArray):
    """An array on which `y -= v` rebinds y, as in a traced rule. A slice writes through."""

    __iadd__ = _rebinding(np.add)
    __isub__ = _rebinding(np.subtract)
    __imul__ = _rebinding(np.multiply)
    __itruediv__ = _rebinding(np.divide)
    __ipow__ = _rebinding(np.power)

    def __array_wrap__(self, array: Array, context: Any = None, scalar: bool = False) -> Array:
        if context:
            _, operands, _ = context
            if self.left_at or getattr(operands[-1], "left_at", None):  # saves a call on most
                note_read(*operands)
        return np.asarray(array).view(Vector) if array.ndim else array[()]


def vector(value: Array) -> Array:
    """Return a copy of `value` as a `Vector`, or as a float if it is a number."""
    array = np.array(value)
    return array.view(Vector) if array.ndim else float(array)


def handed_over(result: Array) -> Array:
    """Like `vector`, but without a copy of a `Vector`: that type marks a result as the rule's."""
    return result if isinstance(result, Vector) and result.ndim else vector(result)


class ScalarLayer(np.ndarray[Any, Any]):
    """A layer of shape (). NumPy would turn its results into numbers, which `+=` cannot change."""

    __array_priority__ = -1  # with a larger array, the result has that array's type

    def __array_wrap__(self, array: Array, context: object = None, scalar: bool = False) -> Array:
        is_reduction = context is None
        return np.asarray(array)[()] if is_reduction else as_layer(array)


def as_layer(value: Array) -> Array:
    """Return a view of `value` that `+=` changes in place."""
    array = np.asarray(value)
    return array if array.ndim else array.view(ScalarLayer)


def result_for(argument: Array, result: Array, like: Array) -> Array:
    """Return a call's `result` as a layer if its `argument` was one; `like` is the model."""
    if isinstance(argument, ScalarLayer):
        return as_layer(np.array(result, like.dtype))
    is_layer = type(argument) is np.ndarray and argument.shape not in (like.shape, ())
    return as_layer(handed_over(result)) if is_layer else handed_over(result)


class Zero(Vector):
    """What a name holds before it is assigned: the zero vector, but among numbers the number 0."""

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, /, *inputs: Any, **options: Any) -> Any:
        is_elementwise = method == "__call__" and not ufunc.signature and not options
        if is_elementwise:
            note_read(*inputs)
        if "out" in options:
            options["out"] = tuple(map(np.asarray, options["out"]))
        operands = list(inputs)
        for index, operand in enumerate(inputs):
            if isinstance(operand, Zero):
                plain = np.asarray(operand)
                operands[index] = 0 if is_elementwise and not plain.any() else plain.view(Vector)
        result = getattr(ufunc, method)(*operands, **options)
        if is_elementwise and isinstance(result, np.number):
            return result.item() or np.zeros(self.shape, self.dtype).view(Zero)
        return result

    def __index__(self) -> int:
        if self.any():
            raise TypeError("a vector cannot be used as a number")
        return 0

    __int__ = __index__

    def __float__(self) -> float:
        return float(int(self))

    def __bool__(self) -> bool:
        return bool(int(self))


class ArrayState(State):
    """A state that holds real arrays, and anything else."""

    __slots__ = ("_zeros",)

    def __init__(self, usage: StateUsage, x: Array) -> None:
        super().__init__(usage, {"x": vector(x)})
        self.x.is_model = True
        object.__setattr__(self, "_zeros", {})

    def _zero(self, name: str) -> Array:
        if name not in self._zeros:
            self._zeros[name] = np.zeros(self.x.shape, self.x.dtype).view(Zero)
        if self._zeros[name].any():  # as by state.NAME[index] = ...
            self._usage.written.add(name)
        return self._zeros[name]

    def __setattr__(self, name: str, value: Array) -> None:
        if isinstance(value, Vector):
            note_read(value)
            former = vars(self).get(name, self._zeros.get(name))
            if isinstance(former, Vector):
                former.unmark_if_related(value)

        if name == "x":
            value = vector(as_model(value, self.x, "state.x"))
            self.x.is_replaced = True
            value.is_model = True
            value.left_at = self.x.left_at  # the line to name if the model never moves
        elif type(value) in (np.ndarray, Vector, ScalarLayer):
            value = vector(value)
        super().__setattr__(name, value)


def as_array(value: object, like: Array, what: str) -> Array:
    """Return a number as a float64 array, or an array in the dtype of the model `like`."""
    note_read(value)
    if not isinstance(value, np.ndarray | np.generic | Number):
        hint = "; worker.sample and worker.grads return tuples, so write (v,) = ..."
        raise TypeError(
            f"{what} must be an array or a number, got {type(value).__name__}"
            + (hint if isinstance(value, tuple) else "")
        )
    return np.asarray(value, like.dtype if getattr(value, "ndim", 0) else float)


def as_model(value: object, like: Array, what: str) -> Array:
    """Return `value` in the shape and dtype of the model `like`; 0 is the zero vector."""
    array = as_array(value, like, what)
    if array.shape == like.shape:
        return array
    if array.ndim or array != 0:
        raise ValueError(f"{what} must have the model's shape {like.shape}, got {array.shape}")
    return np.zeros(like.shape, like.dtype)
