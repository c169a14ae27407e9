"""Query whether the MPI library accepts pointers to CUDA memory."""

import ctypes
import os

from mpi4py import MPI

from mpiddl.errors import ConfigurationError

CUDA_AWARE_ENV = "MPIDDL_CUDA_AWARE"
MPIX_GPU_SUPPORT_CUDA = 0  # as in MPICH's mpi.h


def cuda_aware() -> bool:
    """Return whether this process's MPI library is CUDA-aware; MPI must be initialized.

    Asks the library (Open MPI 5, MPICH), or else reads the memory kinds of MPI 4.1. For other
    libraries, MPIDDL_CUDA_AWARE=1 or 0 overrides the answer.
    """
    if override := os.environ.get(CUDA_AWARE_ENV):
        if override not in ("0", "1"):
            raise ConfigurationError(f"{CUDA_AWARE_ENV} must be 0 or 1, got {override!r}")
        return override == "1"

    vendor, version = MPI.get_vendor()
    if vendor == "Open MPI" and version < (5,):  # it reports how it was built, not how it runs
        return False
    answer = _query()
    return bool({"cuda", "cuda:device"} & _memory_kinds()) if answer is None else answer


def _query() -> bool | None:
    try:  # the symbol lookup includes the libraries that mpi4py's extension module links to
        library = ctypes.CDLL(MPI.__file__)
        # MPICH also has Open MPI's function, but in MPICH 3.4 an assertion in it aborts the job.
        if hasattr(library, "MPIX_GPU_query_support"):
            supported = ctypes.c_int(0)
            library.MPIX_GPU_query_support(MPIX_GPU_SUPPORT_CUDA, ctypes.pointer(supported))
            return bool(supported.value)
        return bool(library.MPIX_Query_cuda_support())
    except OSError, AttributeError:
        return None


def _memory_kinds() -> set[str]:
    info = MPI.COMM_WORLD.Get_info()
    kinds = info.Get("mpi_memory_alloc_kinds") or ""
    info.Free()
    return {kind.strip() for kind in kinds.split(",")}
