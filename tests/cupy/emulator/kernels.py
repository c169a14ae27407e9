"""Compile CUDA C with g++ and launch it. Compiled kernels are kept in the Python environment."""

import ctypes
import fcntl
import hashlib
import os
import re
import subprocess
import sys
from pathlib import Path

import cupy

from tests.cupy import mock_runtime
from tests.cupy.emulator import streams
from tests.cupy.mock_runtime import _record, _store

MISALIGNED_ADDRESS = 716  # cudaErrorMisalignedAddress
HEADER = Path(__file__).with_name("cuda.h")
GRID = Path(__file__).with_name("grid.cpp")
CACHE = Path(sys.prefix, "emulated-kernels")
OPTIONS = (
    *("-std=c++17", "-w", "-pipe", "-fPIC", "-fvisibility=hidden", "-fno-exceptions"),
    "-fsanitize=alignment",  # grid.cpp has the handler
    f"-I{Path(cupy.__file__).parent / '_core' / 'include'}",
)
SIGNATURE = re.compile(r"__global__\s+void\s+(\w+)\s*\(([^)]*)\)")
REPLACED_HEADERS = re.compile(r"#include <cupy/(atomics|carray|complex|math_constants)\.\w+>")

flushes_subnormals = True  # CuPy compiles with -ftz=true, which applies to float32
_modules: list[dict[str, Kernel]] = []
_kernels: dict[int, Kernel] = {}  # by handle


def _build(source, suffix, *options):
    """Return the path of the compiled `source`; of several ranks, only one compiles it."""
    digest = hashlib.sha256(repr((cupy.__version__, source, options)).encode()).hexdigest()
    path = CACHE / f"{digest[:24]}{suffix}"
    CACHE.mkdir(exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            unfinished = path.with_suffix(".part")
            source_file = path.with_suffix(".cpp")
            source_file.write_text(source)
            command = [os.environ.get("CXX", "g++"), *options, source_file, "-o", unfinished]
            result = subprocess.run(command, capture_output=True, text=True)
            if result.returncode:
                raise RuntimeError(f"g++ failed; {HEADER} may lack a name:\n{result.stderr[:3000]}")
            unfinished.rename(path)
    return str(path)


_header = _build(HEADER.read_text(), ".h.gch", *OPTIONS, "-xc++-header").removesuffix(".gch")
_grid = ctypes.PyDLL(_build(GRID.read_text(), ".so", "-O2", "-fPIC", "-shared"), ctypes.RTLD_GLOBAL)


class Kernel:
    """The function `name` of `library`; `parameters` are its C declarations."""

    def __init__(self, library, name, parameters, has_barriers):
        self.name = name
        self.parameters = parameters
        self.has_barriers = has_barriers
        self.is_single_precision = not any("double" in parameter for parameter in parameters)
        self.thread = library[f"{name}_thread"]
        self.sizes = list((ctypes.c_size_t * len(parameters)).in_dll(library, f"{name}_sizes"))

    def run(self, dimensions, arguments):
        """Run a grid with the six `dimensions`; `arguments` are the bytes of the parameters."""
        is_misaligned = _grid.run_grid(
            self.thread,
            (ctypes.c_char_p * len(arguments))(*arguments),
            (ctypes.c_uint * 6)(*dimensions),
            self.has_barriers,
            flushes_subnormals and self.is_single_precision,
        )
        if is_misaligned:
            print(f"emulator: misaligned address in {self.name}", file=sys.stderr)
            streams.errors.append(MISALIGNED_ADDRESS)


def _entry_points(name, parameters):
    """Return C++ that exports the sizes of a kernel's parameters, and runs one of its threads."""
    members = [re.findall(r"\w+", parameter)[-1] for parameter in parameters]
    types = [f"decltype({name}_parameters::{member})" for member in members]
    sizes = ", ".join(f"sizeof({kind})" for kind in types)
    values = ", ".join(f"*({kind} *)arguments[{index}]" for index, kind in enumerate(types))
    return f"""
        struct {name}_parameters {{ {"; ".join(parameters)}; }};
        EXPORTED const size_t {name}_sizes[] = {{{sizes}}};
        EXPORTED void {name}_thread(void **arguments) {{ {name}({values}); }}
    """


def compile_module(source, *args, **kwargs):
    """Stand in for CuPy's compiler. The module's image is its index in `_modules`."""
    mock_runtime.sources[source] = args, kwargs
    signatures = {
        name: re.findall(r"(?:<[^>]*>|[^,])+", parameters)
        for name, parameters in SIGNATURE.findall(source)
    }
    text = REPLACED_HEADERS.sub("", source)
    text += "".join(_entry_points(*signature) for signature in signatures.items())
    options = *OPTIONS, "-shared", "-nostdlib", "-include", _header
    library = ctypes.CDLL(_build(text, ".so", *options))
    has_barriers = "_sync" in source
    kernels = {name: Kernel(library, name, signatures[name], has_barriers) for name in signatures}
    _modules.append(kernels)
    module = cupy.cuda.function.Module()
    module.load(b"%d" % _modules.index(kernels))
    return module


def _load_module(result, image, *_):
    _store(result, int(ctypes.string_at(image)) + 1, ctypes.c_size_t)  # 0 is no handle


def _get_function(result, module, name, *_):
    kernel = _modules[module - 1][ctypes.string_at(name).decode()]
    _kernels[id(kernel)] = kernel
    _store(result, id(kernel), ctypes.c_size_t)


def _launch(handle, *options):
    *dimensions, _shared_bytes, stream, pointers = options
    kernel = _kernels[handle]
    addresses = (ctypes.c_size_t * len(kernel.sizes)).from_address(pointers)
    arguments = list(map(ctypes.string_at, addresses, kernel.sizes))
    _record("launch", stream)
    streams.enqueue(stream, lambda: kernel.run(dimensions, arguments))


# Kernels are linked with nothing, which is faster; they find mathematics and float16 here.
for _library in ("libm.so.6", "libgcc_s.so.1"):
    ctypes.CDLL(_library, ctypes.RTLD_GLOBAL)

HANDLERS = {
    "cuModuleLoadData": _load_module,
    "cuModuleGetFunction": _get_function,
    "cuLaunchKernel": _launch,
}
