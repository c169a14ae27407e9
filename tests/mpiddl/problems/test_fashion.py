"""Loading Fashion-MNIST, and the error when it is missing or corrupt."""

import gzip
import os

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.problems.fashion import FOLDER, FOLDER_ENV, fashion_rows

IMAGES = "train-images-idx3-ubyte.gz"


@pytest.mark.usefixtures("small_fashion_mnist")
def test_loader_reads_at_most_the_requested_number_of_images():
    few, held_out = fashion_rows(7)
    everything, others = fashion_rows(60_000)
    assert (len(few), len(held_out), len(everything), len(others)) == (7, 7, 40, 20)
    assert np.array_equal(few, everything[:7])
    with gzip.open(os.path.join(os.environ[FOLDER_ENV], IMAGES)) as file:
        pixels = np.frombuffer(file.read()[16:], np.uint8).reshape(40, 784)
    assert np.allclose(everything[:, :-1] * 0.3530 + 0.2860, pixels / 255, atol=1e-6)
    assert set(everything[:, -1]) <= set(range(10))


@pytest.mark.parametrize(
    "content",
    [
        None,
        b"no gzip",
        gzip.compress(b""),
        gzip.compress(np.array([2049, 40], ">i4").tobytes() + bytes(40)),
        gzip.compress(np.array([2051, 40, 32, 32], ">i4").tobytes() + bytes(40 * 1024)),
        gzip.compress(np.array([2051, 40, 28, 28], ">i4").tobytes() + bytes(784)),
        gzip.compress(np.array([2051, 40, 28, 28], ">i4").tobytes() + bytes(40 * 784))[:-20],
    ],
    ids=("absent", "no gzip", "empty", "labels", "32 x 32", "one image", "cut off"),
)
def test_unreadable_dataset_error_explains_how_to_install_it(tmp_path, monkeypatch, content):
    monkeypatch.setenv(FOLDER_ENV, str(tmp_path))
    if content is not None:
        (tmp_path / IMAGES).write_bytes(content)
    with pytest.raises(ConfigurationError, match=f"{IMAGES}.*dataset-fashion-mnist.*{FOLDER_ENV}"):
        problem("fashion_mlp", 2)


@pytest.mark.skipif(not os.path.isdir(FOLDER), reason="needs Debian's dataset-fashion-mnist")
def test_mlp_learns_fashion_mnist(monkeypatch):
    monkeypatch.delenv(FOLDER_ENV, raising=False)
    task = problem("fashion_mlp", 1, batch=64, dtype=np.float32)
    assert task._rows[:8, -1].tolist() == [9, 0, 0, 3, 0, 2, 7, 2]
    assert abs(task._rows[:, :-1].mean()) < 0.02
    x, out = task.start(), task.start()
    for step in range(150):
        for _ in task.gradient(x, task.batch(0, step), out):
            pass
        x -= 0.1 * out
    assert task.test_accuracy(x) > 0.75
