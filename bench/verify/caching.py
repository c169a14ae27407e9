"""Memoization of two pure functions of the library that trials call with the same arguments."""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from typing import Any

from mpiddl.arrays import Array
from mpiddl.compression import Key
from mpiddl.problems import Problem
from mpiddl.problems.synthetic import Synthetic
from mpiddl.train import Run

__all__ = ["decoding_once", "drawing_once"]

_NORMALS: dict[tuple[int, int], dict[tuple[int, int], Array]] = {}


def drawing_once(problem: Problem) -> Problem:
    """Let `problem` share its normal vectors with all problems of the same seed and size."""
    if isinstance(problem, Synthetic):
        draw, known = problem.normal, _NORMALS.setdefault((problem.seed, problem.layout.size), {})

        def normal(worker: int, step: int) -> Array:
            if (worker, step) not in known:
                known[worker, step] = draw(worker, step)
            return known[worker, step].copy()

        problem.normal = normal  # type: ignore[method-assign]
    return problem


def decoding_once(run: Run) -> Run:
    """Return `run` for the simulator, where a message's receivers can share the decoded vector."""
    channel: Any = run.variant.channel
    if channel.compressor.linear:
        return run
    compressor, latest = copy(channel.compressor), dict[int, tuple[Any, Array]]()

    def decode(payload: Array, out: Array, key: Key) -> None:
        message = key, payload.tobytes()
        known, decoded = latest.get(key.speaker, (None, None))
        if known == message:
            out[...] = decoded
        else:
            channel.compressor.decode(payload, out, key)
            latest[key.speaker] = message, out.copy()

    vars(compressor).update(decode=decode, fitted=lambda shapes: compressor)  # none uses shapes
    variant = replace(run.variant, channel=replace(channel, compressor=compressor))
    return replace(run, variant=variant)
