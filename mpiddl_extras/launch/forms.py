"""The names whose variant `launch` fits to the hosts, and the forms in which states resume.

`int8`, `fp16` and `bf16` make each host a group. On unequal hosts, a group's size is the greatest
common divisor of theirs. A variant that is written out is never grouped, nor are these names with
`--outer` or in a `DistributedOptimizer`. A state dict resumes in the groups in which it was saved,
unless the number of workers changes.

`fp16` and `bf16` sum in 16 bits, and have no undelivered share. Without them, a 16-bit model is
sent as float32, which is twice DDP's bytes.
"""

import json
from typing import Any

import torch

from mpiddl_extras import ladder
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.exchange import ModelExchange

HALF_PRECISION = {"fp16": torch.float16, "bf16": torch.bfloat16}


def has_forms(name: str, outer: str | None) -> bool:
    """Return whether the variant of `name` depends on the hosts, or on a loaded state."""
    if name in HALF_PRECISION:  # the adaptive outer step needs each worker's message
        return not (outer and Algorithm(name, outer).variant.optimizers.scales_mean)
    return name == ladder.GROUPED and not outer


def in_groups(name: str, group: int) -> str:
    """Return the variant of `name` in groups of `group` ranks."""
    if name == ladder.GROUPED:
        return ladder.in_groups(group)
    option = f",group={group}" if group > 1 else ""
    return f"bsp / allreduce:auto,reduce=sum{option} / {name}"


def stored_form(name: str, state: dict[str, Any], workers: int) -> str | None:
    """Return the form of `name` in which `state` was saved, if `workers` are to continue in it."""
    settings = json.loads(state.get("settings", "{}"))
    form = " / ".join(settings.get("variant", "").split(" / ")[:3])
    if name in HALF_PRECISION and form == f"bsp / allreduce / {name}":  # the name's former meaning
        return form

    if has_forms(name, outer=None) and settings.get("number of ranks") == workers:
        if any(form == in_groups(name, group) for group in range(1, workers + 1)):
            return form
    return None


def half_precision_advice(exchange: ModelExchange) -> str:
    """Return advice if `exchange` sends a mostly 16-bit model between hosts as float32, or ""."""
    flat = exchange.flat
    sends_float32 = exchange.algorithm.is_like_ddp and flat.dtype == torch.float32
    if not sends_float32 or len(set(exchange.hosts)) == 1:
        return ""

    for name, dtype in HALF_PRECISION.items():
        entries = sum(layer.numel() for layer in flat.parameters if layer.dtype == dtype)
        if 2 * entries > flat.layout.size:
            return (
                f"the model's {dtype} gradients are sent as float32. To halve their bytes between "
                f"hosts, pass --variant {name}"
            )
    return ""
