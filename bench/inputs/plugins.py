"""Load a Python file that registers a user's compressors or problems.

Rank 0 calls `read_source` and broadcasts the text, then every rank calls `load`. The file
therefore has to exist on rank 0 only.
"""

import hashlib
import linecache
import sys
import traceback
from importlib.util import decode_source
from pathlib import Path
from types import ModuleType

from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError
from mpiddl.inputs.errors import file_error
from mpiddl.problems import problems

MAX_BYTES = 10_000_000
REGISTRIES = (compressors, problems)


def read_source(path: Path | str) -> str:
    """Return the text of a plugin; ConfigurationError if it cannot be read."""
    from mpiddl.inputs import tables  # rank 0 only

    data = tables.read_bytes(Path(path), MAX_BYTES)
    try:
        if b"\0" not in data:
            return decode_source(data)  # honours an encoding declaration
    except (SyntaxError, UnicodeDecodeError):
        pass
    return tables.decode(Path(path), data)


def load(path: Path | str, source: str) -> None:
    """Run `source` as a module, unless the same text has been loaded before.

    The module has the same name on every rank, so instances of its classes can be pickled. If it
    fails, reuses a name or registers nothing, its compressors and problems are unregistered.
    """
    name = f"mpiddl_plugin_{hashlib.sha256(source.encode()).hexdigest()[:16]}"
    if name in sys.modules:
        return
    # Listing a registry imports its built-in entries, so a name clash is raised in the plugin.
    before = [set(registry) for registry in REGISTRIES]
    module = sys.modules[name] = ModuleType(name)  # dataclasses look their module up
    module.__file__ = filename = str(path)
    linecache.cache[filename] = (len(source), None, source.splitlines(True), filename)
    try:
        exec(compile(source, filename, "exec", dont_inherit=True), vars(module))
    except (Exception, SystemExit) as error:
        del sys.modules[name]
        for registry, known in zip(REGISTRIES, before, strict=True):
            for added in set(registry) - known:
                del registry._components[added]
        raise _plugin_error(filename, error) from error
    if before == [set(registry) for registry in REGISTRIES]:
        del sys.modules[name]
        remedy = 'Use @compressors.register("NAME") or @problems.register("NAME") at its top level'
        raise file_error(path, None, "the plugin registers no compressor or problem", remedy)


def _plugin_error(filename: str, error: BaseException) -> ConfigurationError:
    """Describe `error` at the last line of the plugin that was running."""
    remedy = "Correct the plugin"
    if isinstance(error, SyntaxError) and error.filename == filename:
        return file_error(filename, error.lineno, f"{type(error).__name__}: {error.msg}", remedy)
    frames = list(traceback.walk_tb(error.__traceback__))
    line = next((n for frame, n in reversed(frames) if frame.f_code.co_filename == filename), None)
    cause = f"{type(error).__name__}: {error}".rstrip(". :")
    if frames[-1][0].f_code.co_qualname.startswith("Registry.register"):
        cause, remedy = str(error).rstrip("."), "Register yours under another name"
    elif isinstance(error, ModuleNotFoundError):
        remedy = "Install the module or add its folder to PYTHONPATH, on every node"
    elif isinstance(error, SystemExit):
        remedy = 'Move script code under if __name__ == "__main__"'
    return file_error(filename, line, cause, remedy)
