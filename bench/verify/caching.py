"""Memoization of pure functions of the library that trials call with the same arguments.

Trials share their seeds, so they draw the same Gaussian noise and the same random-k masks.
"""

from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any

from mpiddl.arrays import Array
from mpiddl.compression import MessageKey
from mpiddl.compression.identity import Identity
from mpiddl.compression.randk import RandK
from mpiddl.problems import Problem
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.train import Run

_NORMALS: dict[tuple[int, int, int], Array] = {}  # by (seed, worker, step)
_MASKS: dict[tuple[RandK, int, MessageKey], Array] = {}


def with_cached_noise(problem: Problem) -> Problem:
    """Let `problem` share its normal vectors with others; a short one is a prefix of a long one."""
    if isinstance(problem, SyntheticProblem):
        draw = problem.normal
        seed = problem.seed
        size = problem.layout.size

        def normal(worker: int, step: int) -> Array:
            cached = _NORMALS.get((seed, worker, step))
            if cached is None or cached.size < size:
                cached = _NORMALS[seed, worker, step] = draw(worker, step)
            return cached[:size].copy()

        problem.normal = normal  # type: ignore[method-assign]
    return problem


def _mask(compressor: RandK, v: Array, key: MessageKey) -> Array:
    if (mask := _MASKS.get((compressor, v.size, key))) is None:
        mask = _MASKS[compressor, v.size, key] = compressor.sample_indices(v, key)
    return mask


def with_cached_decoding(run: Run) -> Run:
    """Return `run` for the simulator, where a message's receivers can share the decoded vector."""
    channel: Any = run.variant.channel
    if isinstance(channel.compressor, Identity):
        return run

    # The compressor is frozen, so the methods of a copy are replaced through `vars`.
    compressor = copy(channel.compressor)
    latest = dict[int, tuple[Any, Array]]()  # each sender's last message, and its decoded vector
    if isinstance(compressor, RandK):
        vars(compressor)["sample_indices"] = partial(_mask, channel.compressor)
    original = compressor.decode

    def decode(payload: Array, out: Array, key: MessageKey) -> None:
        message = key, payload.tobytes()
        cached, decoded = latest.get(key.sender, (None, None))
        if cached == message:
            out[...] = decoded
        else:
            original(payload, out, key)
            latest[key.sender] = message, out.copy()

    vars(compressor).update(decode=decode, for_shapes=lambda _: compressor)  # none uses shapes
    variant = replace(run.variant, channel=replace(channel, compressor=compressor))
    return replace(run, variant=variant)
