"""Fused element-wise kernels, generated from the code that runs on NumPy.

    @fused
    def step(xp, x, g, scratch, rate):
        xp.multiply(g, rate, out=scratch)
        x -= scratch

With ``xp = numpy`` the function runs as written. On a GPU it is traced once per combination of
dtypes, and each operation becomes one line of CUDA C with NumPy's type promotion and rounding. The
resulting kernel reads and writes every array once. Tests compile and run the same C on a CPU.

The first argument after `xp` is an array. The other positional arguments are arrays that broadcast
with it, NumPy scalars, or Python numbers, which take the dtype of the first array. An argument
named `scratch` becomes a register. Keyword arguments are compile-time constants, and only they may
decide branches. The function may update arrays in place and return one new array.
"""

from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any, NamedTuple, cast

import numpy as np

from mpiddl.devices import device_of

KERNEL_NAMES: list[str] = []  # of all fused functions imported so far

C_TYPES = {
    "bool": "bool",
    "uint8": "unsigned char",
    "uint16": "unsigned short",
    "uint32": "unsigned int",
    "uint64": "unsigned long long",
    "int32": "int",
    "int64": "long long",
    "float32": "float",
    "float64": "double",
}
_OPERATORS = {  # ufunc: Python method, C operator
    "add": ("add", "+"),
    "subtract": ("sub", "-"),
    "multiply": ("mul", "*"),
    "divide": ("truediv", "/"),
    "remainder": ("mod", "%"),  # of unsigned integers
    "left_shift": ("lshift", "<<"),
    "right_shift": ("rshift", ">>"),
    "bitwise_and": ("and", "&"),
    "bitwise_or": ("or", "|"),
    "bitwise_xor": ("xor", "^"),
    "less": ("lt", "<"),
    "greater": ("gt", ">"),
    "equal": ("eq", "=="),
}
_EXPRESSIONS = {
    **{name: f"{{0}} {symbol} {{1}}" for name, (_, symbol) in _OPERATORS.items()},
    **{name: f"{name}({{0}})" for name in ("sqrt", "rint", "log", "cos", "isfinite")},
    "logical_not": "!{0}",
    "negative": "-{0}",
    "ldexp": "ldexp({0}, (int){1})",
    "maximum": "{0} > {1} || {0} != {0} ? {0} : {1}",  # NaN propagates
    "minimum": "{0} < {1} || {0} != {0} ? {0} : {1}",
}


class KernelSource(NamedTuple):
    """The arguments of ``cupy.ElementwiseKernel``."""

    inputs: str
    outputs: str
    body: str
    name: str


def fused[F: Callable[..., Any]](function: F) -> F:
    """Make an element-wise function a single kernel on a GPU; see the module docstring."""
    KERNEL_NAMES.append(_kernel_name(function))

    @wraps(function)
    def call(xp: Any, *args: Any, **constants: Any) -> Any:
        if xp is np or isinstance(xp, _Trace):
            return function(xp, *args, **constants)
        return _launch(function, xp, list(args), constants)

    return cast(F, call)


def specialized[F: Callable[..., Any]](function: F, xp: Any) -> F:
    """Return a fused function for calls with `xp` only; on NumPy this saves the dispatch."""
    return cast(F, cast(Any, function).__wrapped__) if xp is np else function


def _kernel_name(function: Any) -> str:
    return f"mpiddl_{function.__module__.rpartition('.')[2]}_{function.__name__.lstrip('_')}"


def _scratch_position(function: Any) -> int | None:
    """Return the position of the argument `scratch`, not counting `xp`."""
    names = function.__code__.co_varnames[1 : function.__code__.co_argcount]
    return names.index("scratch") if "scratch" in names else None


def _launch(function: Any, xp: Any, args: list[Any], constants: dict[str, Any]) -> Any:
    first = args[0]
    build = getattr(device_of(args[0]), "kernel", None)
    if build is None:  # a device without a compiler takes one operation at a time
        if (scratch := _scratch_position(function)) is not None:
            args[scratch] = xp.empty_like(first)
        return function(xp, *args, **constants)

    args = [arg if hasattr(arg, "dtype") else first.dtype.type(arg) for arg in args]
    source, order, returned = _translate(function, *(arg.dtype for arg in args), **constants)
    operands = [args[position] for position in order]
    if returned is not None:
        shape = np.broadcast_shapes(*(operand.shape for operand in operands))
        operands.append(xp.empty(shape, returned))

    build(source)(*operands)
    return None if returned is None else operands[-1]


@cache
def _translate(
    function: Any, *dtypes: Any, **constants: Any
) -> tuple[KernelSource, list[int], Any]:
    """Return the source, the positions of its operands, and the dtype of the result, if any."""
    trace = _Trace()
    values = [_Value(trace, f"a{k}", dtype) for k, dtype in enumerate(dtypes)]
    result = function(trace, *values, **constants)

    operands = [k for k in range(len(values)) if k != _scratch_position(function)]
    written = [k for k in operands if values[k].name != f"a{k}"]
    read = [k for k in operands if k not in written]
    stores = {f"a{k}": values[k] for k in written}
    if result is not None:
        stores["result"] = result.astype(result.dtype)

    inputs = ", ".join(f"{dtypes[k]} a{k}" for k in read)
    outputs = ", ".join(f"{value.dtype} {name}" for name, value in stores.items())
    assignments = [f"{name} = {value.name};" for name, value in stores.items()]
    body = "\n".join([*trace.lines, *assignments])
    source = KernelSource(inputs, outputs, body, _kernel_name(function))
    return source, read + written, None if result is None else result.dtype


def _operand(value: Any, dtype: Any) -> str:
    """Return a traced value or a constant as a C expression of type `dtype`."""
    if isinstance(value, _Value):
        text = value.name
    elif isinstance(value, int | np.integer):
        text = f"{int(value)}{'LL' if value < 2**63 else 'ULL'}"
    elif np.isfinite(value):
        text = repr(float(value))
    else:
        text = f"__longlong_as_double({np.float64(value).view(np.int64)}LL)"
    return f"({C_TYPES[dtype.name]}){text}"


class _Trace:
    """Stands in for the array module and records one C statement per operation."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def __getattr__(self, name: str) -> Any:
        if name not in _EXPRESSIONS:
            raise AttributeError(f"{name} is not supported in a fused function")
        return partial(self.ufunc, name)

    def emit(self, expression: str, dtype: Any) -> _Value:
        value = _Value(self, f"t{len(self.lines)}", np.dtype(dtype))
        self.lines.append(f"const {C_TYPES[value.dtype.name]} {value.name} = {expression};")
        return value

    def ufunc(self, name: str, *args: Any, out: _Value | None = None) -> _Value:
        given = (getattr(arg, "dtype", type(arg)) for arg in args)
        *dtypes, dtype = getattr(np, name).resolve_dtypes((*given, None))
        result = self.emit(_EXPRESSIONS[name].format(*map(_operand, args, dtypes)), dtype)
        if out is None:
            return result
        out[...] = result
        return out

    def where(self, condition: _Value, a: Any, b: Any) -> _Value:
        dtype = np.result_type(getattr(a, "dtype", a), getattr(b, "dtype", b))
        return self.emit(f"{condition.name} ? {_operand(a, dtype)} : {_operand(b, dtype)}", dtype)

    def copyto(self, target: _Value, value: Any, where: _Value) -> None:
        target[...] = self.where(where, value, target)

    def arange(self, size: _Value | None, dtype: Any = "int64") -> _Value:
        """Return the entry's index along the last axis, whose length is `size` or ``x.size``."""
        return self.emit("i" if size is None else f"i % {size.name}", dtype)


class _Value:
    """One entry of an array; `name` is the C variable that holds its current value."""

    __array_ufunc__ = None  # NumPy scalars defer to the reflected operators
    size = None

    def __init__(self, trace: _Trace, name: str, dtype: Any) -> None:
        self.trace = trace
        self.name = name
        self.dtype = dtype

    def astype(self, dtype: Any, copy: bool = True) -> _Value:
        return self.trace.emit(_operand(self, np.dtype(dtype)), dtype)

    def __setitem__(self, key: Any, value: Any) -> None:
        if key is not ...:
            raise TypeError("a fused function can only assign to a whole array: use x[...]")
        self.name = self.trace.emit(_operand(value, self.dtype), self.dtype).name

    def __neg__(self) -> _Value:
        return self.trace.ufunc("negative", self)

    def __bool__(self) -> bool:
        raise TypeError("a fused function cannot branch on a value: use xp.where")


def _define_operator(ufunc: str, method: str) -> None:
    setattr(_Value, f"__{method}__", lambda a, b: a.trace.ufunc(ufunc, a, b))
    setattr(_Value, f"__r{method}__", lambda a, b: a.trace.ufunc(ufunc, b, a))
    setattr(_Value, f"__i{method}__", lambda a, b: a.trace.ufunc(ufunc, a, b, out=a))


for _ufunc, (_method, _) in _OPERATORS.items():
    _define_operator(_ufunc, _method)
