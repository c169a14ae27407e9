"""A mock GPU: arrays that the host cannot read, and a log of device operations.

A `FakeArray` wraps NumPy storage and supports the operators that algorithms use; host reads raise.
As on a stream, a copy to the host completes at the next synchronization, so a missing one gives
wrong values. Misaligned arrays, such as some fields of a host payload, are rejected because they
would crash on a GPU. For staging="direct", the host storage is exposed as device memory, so any MPI
library can read it.

The functions and arguments that CuPy lacks are refused; tests/cupy checks these tables against
CuPy itself. Every operation passes through `FakeDevice.run`, which subclasses extend.
"""

import operator
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any

import numpy as np

from mpiddl.devices import register

INFIX = (
    "add sub mul truediv pow matmul lt le gt ge eq ne and or xor mod floordiv lshift rshift".split()
)
PREFIX = "neg pos abs invert".split()
METHODS = (
    "sum mean min max any all argmin argmax astype view reshape transpose copy fill ravel dot take"
    " sort"
).split()
PROPERTIES = "dtype shape ndim size nbytes itemsize strides".split()

# Any other function is refused. Add one when it is needed: tests/cupy looks it up in CuPy.
FUNCTIONS = """
    abs add all any arange argmax argmin argsort array array_equal asarray ascontiguousarray
    bincount broadcast_to ceil clip concatenate copysign copyto cos count_nonzero cumsum diff divide
    dot empty empty_like equal exp flatnonzero floor frexp full full_like greater hypot invert
    isfinite isnan isin ldexp less lib.stride_tricks.as_strided linalg.norm linalg.qr linalg.svd log
    matmul max maximum may_share_memory mean min minimum multiply negative ones ones_like packbits
    partition repeat rint searchsorted sign signbit sort sqrt square stack std subtract sum swapaxes
    take tanh triu union1d unique unpackbits where zeros zeros_like logical_not
""".split()
# These accept Python lists; others need device arrays.
TAKE_LISTS = """
    array asarray concatenate stack empty full ones zeros broadcast_to reshape transpose take repeat
    getitem setitem lib.stride_tricks.as_strided
""".split()
MISSING_KEYWORDS = {
    "take": {"mode"},
    "packbits": {"axis"},
    "unpackbits": {"axis", "count"},
    "partition": {"kind", "order"},
}


def refuse_like_cupy(name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Raise TypeError for arguments that only NumPy accepts."""
    missing = {"where", "initial", *MISSING_KEYWORDS.get(name, ())} & kwargs.keys()
    if missing and name != "copyto":
        raise TypeError(f"CuPy's {name} does not support {missing}")
    if kwargs.get("kind") not in (None, "stable"):
        raise TypeError("CuPy has only a stable sort")
    if name not in TAKE_LISTS and any(isinstance(arg, list | tuple) for arg in args):
        raise TypeError(f"CuPy's {name} does not convert lists to arrays")


def resolve(module: Any, kind: str, name: str) -> Callable[..., Any]:
    """Return the function, method or operator `name` for the arrays of `module`."""
    if kind == "function":
        return operator.attrgetter(name)(module)
    if kind == "method":
        return lambda array, *args, **kwargs: getattr(array, name)(*args, **kwargs)
    return getattr(operator, f"__{name}__")


def unwrapped(value: Any) -> Any:
    """Replace fake arrays inside `value` by their storage; refuse NumPy arrays beside them."""
    if isinstance(value, FakeArray):
        return value.storage
    if isinstance(value, np.ndarray):
        raise TypeError("a device array meets a NumPy array")
    if isinstance(value, tuple | list):
        return (list if isinstance(value, list) else tuple)(unwrapped(each) for each in value)
    return value


class FakeDevice:
    """A device with a log; `namespace` stands for numpy."""

    index, name = 0, "fake GPU"

    def __init__(self) -> None:
        self.log: list[str] = []
        self.uploaded = 0  # bytes
        self.namespace = FakeNamespace(self)
        self._pending: list[tuple[np.ndarray, np.ndarray]] = []

    def __repr__(self) -> str:
        return "fake:0"

    def array(self, values: Any, dtype: Any = np.float32) -> FakeArray:
        return FakeArray(np.array(values, dtype=dtype), self)

    def wrapped(self, value: Any) -> Any:
        if isinstance(value, tuple | list):
            return (list if isinstance(value, list) else tuple)(map(self.wrapped, value))
        return (
            FakeArray(np.asarray(value), self)
            if isinstance(value, np.ndarray | np.generic)
            else value
        )

    def run(self, kind: str, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Check, log and compute one operation; see `resolve`."""
        refuse_like_cupy(name, args, kwargs)
        if name != "getitem":
            self.log.append(name)
        if name in ("getitem", "setitem") and isinstance(args[1], np.ndarray):
            args = (args[0], self.run("function", "asarray", args[1]), *args[2:])  # as CuPy does
        if name in ("asarray", "array") and not isinstance(args[0], FakeArray):
            args = (FakeArray(np.array(args[0]), self), *args[1:])
            self.uploaded += args[0].nbytes
        plain = {key: unwrapped(value) for key, value in kwargs.items()}
        result = resolve(np, kind, name)(*unwrapped(args), **plain)
        return self.wrapped(result) if kwargs.get("out") is None else kwargs["out"]

    def current(self) -> Any:
        return nullcontext()

    def use(self) -> None:
        pass

    def synchronize(self) -> None:
        self.log.append("synchronize")
        for host, snapshot in self._pending:
            host[...] = snapshot
        self._pending.clear()

    def host_buffer(self, like: FakeArray) -> np.ndarray:
        return np.full(like.shape, 77, dtype=like.dtype)

    def to_host(self, host: np.ndarray, array: FakeArray) -> None:
        self.log.append("to_host")
        self._pending.append((host, array.storage.copy()))

    def to_device(self, array: FakeArray, host: np.ndarray) -> None:
        self.log.append("to_device")
        array.storage[...] = host


class FakeNamespace:
    """numpy's functions for fake arrays."""

    def __init__(self, device: FakeDevice, module: Any = np) -> None:
        self._device, self._module = device, module

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._module, name)
        if isinstance(found, ModuleType):
            return FakeNamespace(self._device, found)
        if isinstance(found, type) or not callable(found):
            return found

        path = f"{self._module.__name__}.{name}".removeprefix("numpy.")
        if path not in FUNCTIONS:
            raise AttributeError(f"{path} is not among the FUNCTIONS known to exist in CuPy")
        return partial(self._device.run, "function", path)


class FakeArray:
    """An array whose numbers the host can't read."""

    __array_ufunc__ = None  # NumPy arrays refuse to compute with it

    def __init__(self, storage: np.ndarray, device: FakeDevice) -> None:
        if not storage.flags.aligned:
            raise ValueError(
                f"misaligned address: a device reads {storage.dtype} only at multiples of "
                f"{storage.itemsize} bytes, and this array begins between two"
            )
        self.storage, self.device = storage, device

    def __repr__(self) -> str:
        return f"FakeArray({self.shape}, {self.dtype})"

    @property
    def __cuda_array_interface__(self) -> dict[str, Any]:
        return {**self.storage.__array_interface__, "version": 3}

    def __len__(self) -> int:
        return len(self.storage)

    def __getitem__(self, key: Any) -> Any:
        return self.device.run("operator", "getitem", self, key)

    def __setitem__(self, key: Any, value: Any) -> None:
        self.device.run("operator", "setitem", self, key, value)

    @property
    def flags(self) -> Any:
        """The flags that CuPy has; `writeable` is not one of them."""
        names = ("c_contiguous", "f_contiguous", "owndata")
        return SimpleNamespace(**{name: getattr(self.storage.flags, name) for name in names})

    def get(self) -> np.ndarray:
        """Return a copy for the host, for assertions."""
        return self.storage.copy()


def _refuse(*_: Any, **__: Any) -> Any:
    raise TypeError("the host reads a device array")


def _infix(name: str, reflected: bool = False) -> Callable[..., Any]:
    return lambda a, b: a.device.run("operator", name, *((b, a) if reflected else (a, b)))


def _prefix(name: str) -> Callable[..., Any]:
    return lambda a: a.device.run("operator", name, a)


def _in_place(name: str) -> Callable[..., Any]:
    def call(self: FakeArray, other: Any) -> Any:
        self.device.run("operator", f"i{name}", self, other)
        return self

    return call


def _method(name: str) -> Callable[..., Any]:
    return lambda a, *args, **kwargs: a.device.run("method", name, a, *args, **kwargs)


for _name in INFIX:
    setattr(FakeArray, f"__{_name}__", _infix(_name))
    if _name not in ("lt", "le", "gt", "ge", "eq", "ne"):
        setattr(FakeArray, f"__r{_name}__", _infix(_name, reflected=True))
        setattr(FakeArray, f"__i{_name}__", _in_place(_name))
for _name in PREFIX:
    setattr(FakeArray, f"__{_name}__", _prefix(_name))
for _name in METHODS:
    setattr(FakeArray, _name, _method(_name))
for _name in PROPERTIES:
    setattr(FakeArray, _name, property(operator.attrgetter(f"storage.{_name}")))
FakeArray.T = property(lambda array: array.device.wrapped(array.storage.T))  # type: ignore
for _name in ("array", "iter", "float", "int", "bool", "index", "complex"):
    setattr(FakeArray, f"__{_name}__", _refuse)
FakeArray.tolist = FakeArray.item = _refuse  # type: ignore[attr-defined]

register(FakeArray, lambda array: array.device)
