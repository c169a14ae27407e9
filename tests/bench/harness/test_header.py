import json
import os

import pytest

from bench.harness import device
from bench.harness.header import describe_machine, header_lines, host_and_cores


def test_the_cores_of_a_host_are_those_that_any_of_its_ranks_may_use():
    bound = [("a", (0,)), ("a", (1,)), ("b", (0,)), ("b", (1,))]
    header = describe_machine("MPI 4", "MULTIPLE", bound)
    assert header["hosts"] == {"a": {"ranks": 2, "cores": 2}, "b": {"ranks": 2, "cores": 2}}
    assert not header["oversubscribed"]
    assert len(header_lines(header)) == 2


def test_oversubscription_is_reported():
    header = describe_machine("MPI 4", "MULTIPLE", [("a", (0, 1))] * 3 + [("b", (0, 1, 2, 3))])
    assert header["oversubscribed"]
    assert "seconds are not comparable" in header_lines(header)[-1]


@pytest.mark.parametrize(("value", "threads"), [("1", 1), ("4", 4), ("many", None), (None, None)])
def test_blas_threads_are_read_from_the_environment(monkeypatch, value, threads):
    for name in ("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "OMP_NUM_THREADS"):
        monkeypatch.delenv(name, raising=False)
    if value is not None:
        monkeypatch.setenv("OMP_NUM_THREADS", value)
    assert describe_machine("MPI 4", "SINGLE", [host_and_cores()])["blas_threads"] == threads


def test_the_header_of_this_process_is_json():
    host, cores = host_and_cores()
    assert host
    assert 1 <= len(cores) <= (os.cpu_count() or 1)
    header = describe_machine("MPI 4", "SINGLE", [(host, cores)])
    assert json.loads(json.dumps(header)) == header
    assert "1 rank," in header_lines(header)[1]


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        ({"gpu_messages": "staged"}, "staged through host memory"),
        ({"gpu_messages": "direct"}, "are direct"),
        ({"idle_gpus": True}, "--device cuda"),
    ],
)
def test_the_use_of_gpus_takes_one_line(facts, words):
    header = describe_machine("MPI 4", "SINGLE", [("a", (0,))])
    (line,) = header_lines(header | facts)[2:]
    assert words in line


@pytest.mark.parametrize(
    ("variable", "files", "visible"),
    [
        (None, ["nvidia0"], True),
        ("1,2", ["nvidia1"], True),
        ("0", ["nvidia-smi"], True),
        (None, ["nvidia-smi", "nvidiactl"], False),  # a CPU node with the GPU nodes' software
        ("0", [], False),
        ("", ["nvidia0"], False),
        ("-1", ["nvidia0"], False),
    ],
)
def test_gpus_are_found_without_cuda(monkeypatch, tmp_path, variable, files, visible):
    for name in files:
        (tmp_path / name).touch(0o755)
    monkeypatch.setattr(device, "Path", {"/dev": tmp_path}.get)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    if variable is not None:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", variable)
    assert device.gpus_are_visible() == visible
