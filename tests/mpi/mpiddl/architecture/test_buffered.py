"""A `Trainer` and `run` lose no update that waits in a server's buffer."""

import numpy as np
import pytest

import mpiddl

pytestmark = pytest.mark.mpi


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path / "checkpoint")[0]


@pytest.mark.parametrize("servers", [0, 1])
def test_closing_applies_the_buffer_that_a_checkpoint_kept(comm, folder, servers):
    workers = comm.size - servers
    if not workers:
        pytest.skip("the server needs a rank")

    def train(steps, resume):
        variant = f"asp / buffered:64,servers={servers} / sgd:1"
        with mpiddl.Trainer(np.zeros(5), variant, comm) as trainer:
            if trainer.is_worker:
                if resume:
                    trainer.load(folder)
                for _ in range(steps):
                    trainer.step(np.ones(5))
                trainer.save(folder)
            else:
                trainer.serve()
        return trainer.params.tolist()

    assert train(2, resume=False) == [-2 * workers / 64] * 5
    assert train(3, resume=True) == [-5 * workers / 64] * 5


def test_a_finished_run_continues_with_its_buffer(comm, folder):
    """No step is taken before closing, so the order of the updates changes only the rounding."""
    problem = mpiddl.problem("nc", comm.size, d=6, zeta2=0.5)

    def final_model(rounds, **options):
        job = mpiddl.Run("asp / buffered:64 / sgd:1", problem, rounds, eval_every=1)
        return mpiddl.run(job, comm, **options).x

    assert not np.allclose(final_model(2, checkpoint=folder), problem.start())
    np.testing.assert_allclose(final_model(5, checkpoint=folder), final_model(5), atol=1e-13)
