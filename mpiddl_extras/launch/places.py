"""Where the script is, by its running calls."""

import os
import sys
from traceback import walk_stack

# Their lines do not tell the user where that is.
LIBRARIES = ("mpiddl", "mpiddl_extras", "torch", "contextlib")


def call_site() -> int:
    """Return a hash of the running calls, which tells apart the places in the script."""
    return hash(tuple((frame.f_code, line) for frame, line in walk_stack(sys._getframe())))


def script_line() -> str:
    """Return the innermost running line of the script or its framework, for a message."""
    for frame, line in walk_stack(sys._getframe()):
        module = frame.f_globals.get("__name__", "")
        if module == "mpiddl_extras.launch.command":
            break
        if module.partition(".")[0] not in LIBRARIES:
            return f"{os.path.basename(frame.f_code.co_filename)}:{line}"
    return "the end of the script"


def in_optimizer_step() -> bool:
    """Return whether the `step` of an optimizer is among the running calls."""
    modules = (frame.f_globals.get("__name__") for frame, _ in walk_stack(sys._getframe()))
    return "torch.optim.optimizer" in modules
