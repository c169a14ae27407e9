"""The memory that a worker can spare for a rung of `auto`, once it has taken a training step."""

import resource

import torch

from mpiddl.system.host_memory import free_bytes, process_sizes


def spare_bytes(device: torch.device, ranks_on_host: int) -> float:
    """Return the bytes on `device` that stay free at this worker's peak so far; inf if unknown."""
    if device.type == "cuda":
        free, _ = torch.cuda.mem_get_info(device)
        cached = torch.cuda.memory_reserved(device) - torch.cuda.max_memory_allocated(device)
        return float(free + cached)
    own = process_sizes()
    spare = free_bytes() / ranks_on_host + own.get("VmRSS", 0) - own.get("VmHWM", 0)
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    if address_space != resource.RLIM_INFINITY:
        spare = min(spare, address_space - own.get("VmPeak", 0))
    return spare
