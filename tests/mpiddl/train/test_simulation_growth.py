"""The work of a simulated rank does not grow with the number of the others."""

import sys
import tracemalloc

import numpy as np
import pytest

import mpiddl
from bench.harness.timing_model import ConstantGradient
from mpiddl.layout import Layout


def training(variant, workers):
    problem = mpiddl.problem("breast_cancer", workers)
    return mpiddl.Run(f"{variant} / identity / whole / sgd:0.1", problem, rounds=3)


def executed_lines(job):
    lines = 0

    def count(frame, event, argument):
        nonlocal lines
        lines += event == "line"
        return count

    previous = sys.gettrace()
    sys.settrace(count)
    try:
        mpiddl.simulate(job)
    finally:
        sys.settrace(previous)
    return lines


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant", ["bsp / gossip:ring", "ssp:1 / ps:servers=1", "asp / pairwise:ring"]
)
def test_four_times_the_workers_execute_four_times_the_lines(variant):
    mpiddl.simulate(training(variant, 4))  # its imports
    assert executed_lines(training(variant, 160)) < 4.1 * executed_lines(training(variant, 40))


@pytest.mark.slow
def test_an_asynchronous_curve_takes_linear_memory():
    def peak(workers):
        problem = ConstantGradient(workers, Layout(("x",), ((1,),)))
        job = mpiddl.Run("asp / gossip:ring / sgd:0.1", problem, rounds=30, eval_every=1)
        tracemalloc.start()
        mpiddl.simulate(job)
        _, nbytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return nbytes

    peak(4)  # its imports
    assert peak(120) < 5 * peak(30)


def test_a_second_simulation_sees_a_changed_graph_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "graph.txt"
    path.write_text("0 1\n1 2\n2 3\n")
    job = training("bsp / gossip:graph.txt", 4)
    on_ring = mpiddl.simulate(training("bsp / gossip:ring", 4))[0].x
    assert not np.allclose(mpiddl.simulate(job)[0].x, on_ring)

    path.write_text("0 1\n1 2\n2 3\n3 0\n")
    assert np.allclose(mpiddl.simulate(job)[0].x, on_ring)
