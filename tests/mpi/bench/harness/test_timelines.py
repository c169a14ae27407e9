"""Timelines recorded under MPI."""

import time
from itertools import pairwise

import pytest

from bench.harness.timelines.bars import TracingCommunicator
from mpiddl.comm.engine import Engine
from mpiddl.problems import GRAD_READY
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.train import Run, rank_program
from mpiddl.variant import Variant
from tests.mpi.comparison import duration

pytestmark = pytest.mark.mpi


def test_all_messages_and_layers_are_recorded_with_their_times(comm):
    problem, rounds, seconds = isotropic_quadratic(comm.size, 0, d=60, layers=3), 3, 3e-3
    variant = Variant.parse("bsp / allreduce / identity / layerwise / sgd:0.1")
    run = Run(variant, problem, rounds, eval_every=rounds, compute_seconds=seconds)
    recorder, sent, began = TracingCommunicator(comm), comm.traffic.sent.bytes, comm.now()
    engine = Engine(recorder)
    result = engine.run(rank_program(run, recorder, engine))
    recorder.progress()
    layers = [span for span in recorder.spans if span.kind == "computation"]
    order = [f"forward {k}" for k in range(3)] + [f"backward {k}" for k in reversed(range(3))]
    assert [span.label for span in layers] == order * rounds
    took = [span.end - span.start for span in layers]
    # A layer makes up for a late timer before it, but none ends early.
    for span, ninths in zip(layers, (1, 2, 3, 5, 7, 9), strict=False):
        assert span.end - began >= ninths * seconds / 9
    assert sum(span.bytes for span in recorder.spans) == comm.traffic.sent.bytes - sent
    assert all(began <= span.start <= span.end <= comm.now() for span in recorder.spans)
    assert result.train_seconds >= sum(took)


def overlapped_messages(comm, schedule):
    """Count the messages of all ranks that start and finish within one backward pass."""
    problem, rounds = isotropic_quadratic(comm.size, 0, d=60, layers=3), 4
    variant = Variant.parse(f"bsp / allreduce / identity / {schedule} / sgd:0.1")
    seconds = max(0.03, duration(comm, Run(variant, problem, rounds)))
    run = Run(variant, problem, rounds, eval_every=rounds, compute_seconds=seconds)
    recorder = TracingCommunicator(comm)
    engine = Engine(recorder)
    engine.run(rank_program(run, recorder, engine))
    backward = [s for s in recorder.spans if s.label.startswith("backward")]
    passes = [(backward[i].start, backward[i + 2].end) for i in range(0, 3 * rounds, 3)]
    sent = [span for span in recorder.spans if span.kind == "transfer"]
    ended = sum(a <= s.start and s.end < b for s in sent for a, b in passes)
    return sum(comm.allgather(ended))


def test_communication_overlaps_the_backward_pass(comm):
    if comm.size == 1:
        pytest.skip("nobody to send to")
    assert overlapped_messages(comm, "layerwise") > 0
    assert overlapped_messages(comm, "whole") == 0


def test_the_layers_of_a_rank_follow_each_other_when_it_runs_late(comm):
    problem = isotropic_quadratic(comm.size, 0, d=60, layers=4)
    gradient = problem.gradient

    def late_gradient(x, batch, out):
        for event, layer in gradient(x, batch, out):
            if event is GRAD_READY:
                time.sleep(0.002)
            yield event, layer

    problem.gradient = late_gradient
    run = Run(
        "bsp / layerwise", problem, 3, compute_seconds=1e-3, layer_costs=(1, 1e-9, 1e-9, 1e-9)
    )
    traced = TracingCommunicator(comm)
    engine = Engine(traced)
    engine.run(rank_program(run, traced, engine))
    traced.progress()

    layers = sorted((span.start, span.end) for span in traced.spans if span.kind == "computation")
    assert len(layers) == 3 * 2 * 4
    assert all(end <= start for (_, end), (start, _) in pairwise(layers))
