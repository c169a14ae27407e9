"""`sweep` on a user's PyTorch module."""

import gzip
import runpy
import weakref
from functools import partial

import numpy as np
import pytest

pytest.importorskip("torch")

import torch
from torch import nn
from torch.utils.data import BatchSampler, DataLoader, WeightedRandomSampler

import mpiddl
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.pytorch import TorchProblem
from tests.bench.compare.sweep.sweeps import read, sweep, unpack
from tests.launcher import ROOT, launch_commands

pytestmark = pytest.mark.slow

POINTS = torch.randn(160, 4, generator=torch.Generator().manual_seed(0))
SAMPLES = [(point, (point[:1] > 0).float()) for point in POINTS]
TRAIN = SAMPLES[:128]
TEST = SAMPLES[128:]
CASES = "--problem mine --variant bsp --workers 2 --grid 1 --seeds 1 --snapshots 1".split()


class Network(nn.Sequential):
    def __init__(self, dropout):
        super().__init__(nn.Linear(4, 6), nn.BatchNorm1d(6), nn.Linear(6, 1), nn.Sigmoid())
        self.dropout = dropout

    def forward(self, inputs):
        return super().forward(nn.functional.dropout(inputs, self.dropout, self.training))


def mine(workers, seed, sharding, batch, train=TRAIN, test=TEST, dropout=0.1):
    """A factory without defaults for the sweep's arguments, which does not seed its module."""
    options = {"sharding": sharding, "held_out": test and DataLoader(test, 32)}
    loader = DataLoader(train, batch)
    return TorchProblem(Network(dropout), nn.BCELoss(), loader, workers, seed, **options)


@pytest.fixture
def sweep_with(tmp_path, monkeypatch):
    def run(factory, *arguments):
        monkeypatch.setitem(problems._components, "mine", factory)
        return sweep(tmp_path, *arguments, cases=CASES)

    return run


def test_each_sharding_gives_the_librarys_run(sweep_with):
    def seeded(workers, seed, sharding="iid", batch=8):
        torch.manual_seed(seed)
        return mine(workers, seed, sharding, batch)

    summary, _ = sweep_with(seeded, "--sharding", "iid,sorted,dirichlet:0.3", "--grid", "1e-6,0.1")
    assert len({row.loss for row in summary.rows}) == 3
    for row in summary.rows:
        run = mpiddl.Run(row.variant, seeded(2, 0, row.sharding, 16), rounds=2)
        curve = mpiddl.simulate(run)[0].curve
        assert (row.loss, row.accuracy) == (curve["loss"][-1], curve["accuracy"][-1])


def test_a_run_is_reused_only_with_the_same_model_and_data(sweep_with, capsys):
    def nudged(samples, change=1e-3):
        point, label = samples[-1]
        return [*samples[:-1], (point + change, label)]

    assert sweep_with(mine)[1] == 1
    assert sweep_with(partial(mine, train=nudged(TRAIN, 2e-7)))[1] == 0  # rounding
    assert sweep_with(partial(mine, train=nudged(TRAIN)))[1] == 1
    assert "1 saved run of bsp: the data" in capsys.readouterr().err
    assert sweep_with(partial(mine, test=nudged(TEST)))[1] == 1
    capsys.readouterr()
    assert sweep_with(partial(mine, dropout=0.2))[1] == 1
    assert "the data" not in capsys.readouterr().err
    assert sweep_with(mine)[1] == 0


def test_a_loss_that_refuses_nan_gives_a_diverged_row(sweep_with):
    arguments = "--variant", "bsp / sgd:1e38", "--epochs", "2"
    summary, _ = sweep_with(mine, *arguments)
    assert [row.diverged for row in summary.rows] == [False, True]
    assert sweep_with(mine, *arguments) == (summary, 0)


def test_another_failure_is_no_divergence(sweep_with, monkeypatch):
    def fails_in_step_1(self, x, batch, out, gradient=TorchProblem.gradient):
        if batch[1] == 1:
            raise RuntimeError("out of memory")
        return gradient(self, x, batch, out)

    monkeypatch.setattr(TorchProblem, "gradient", fails_in_step_1)
    with pytest.raises(RuntimeError, match="out of memory"):
        sweep_with(mine)


def passes_options_on(workers, seed, **options):
    loader = DataLoader(TRAIN, 8)
    return TorchProblem(Network(0), nn.BCELoss(), loader, workers, seed, held_out=loader, **options)


@pytest.mark.parametrize(
    ("factory", "cause"),
    [
        (lambda n, seed: mine(n, seed, "iid", 8), "must pass workers, seed, sharding and batch"),
        (lambda n, seed, sharding: mine(n, seed, sharding, 8), "must pass"),
        (lambda n, seed, sharding, batch: mine(n, seed, "iid", batch), "got sharding='sorted'"),
        (lambda n, seed, sharding, batch: mine(n, seed, sharding, 8), "got batch=16, but uses 8"),
        (lambda n, seed, sharding, batch: mine(n, 0, sharding, batch), "got seed=1"),
        (lambda n, seed, sharding, batch: mine(4, seed, sharding, batch), "got workers=1"),
        (lambda n, seed, sharding="iid", batch=8: None, "returns no problem"),
        (passes_options_on, "must give batch to its DataLoader"),
        (partial(mine, test=None), "mine has none: it needs held_out"),
    ],
)
def test_an_unfit_factory_is_shown_the_lines_to_write(sweep_with, tmp_path, factory, cause):
    with pytest.raises(ConfigurationError, match=rf"(?s){cause}.*def .*return TorchProblem\("):
        sweep_with(factory)
    assert not [*tmp_path.iterdir()]


def test_an_error_of_the_model_names_its_line(sweep_with):
    narrow = [(point[:3], label) for point, label in TRAIN]
    line = Network.forward.__code__.co_firstlineno + 1
    with pytest.raises(ConfigurationError, match=rf"modules.py\D+{line}.*cannot be multiplied"):
        sweep_with(lambda n, seed, sharding, batch: mine(n, seed, sharding, batch, train=narrow))


def test_eval_samples_limits_the_evaluation_but_not_the_training():
    seen = []

    def mean_target(outputs, targets):
        seen.extend(targets.tolist())
        return 0 * outputs.sum() + targets.mean()

    loader = DataLoader([(point, float(index)) for index, point in enumerate(POINTS)], 8)
    build = partial(TorchProblem, Network(0), mean_target, loader, 2, sharding="iid")
    problem = build(eval_samples=20)
    assert problem.loss(problem.start()) == pytest.approx(np.mean(seen))
    assert (len(seen), len(set(seen))) == (2 * 20, 20)  # for batch norm, and for the loss
    assert max(seen) >= 20
    assert np.array_equal(problem.batch(1, 3)[2].rows, build().batch(1, 3)[2].rows)
    with pytest.raises(ConfigurationError, match="omit eval_samples"):
        build(eval_samples=20, order="loader", sharding="replicated")


def test_the_example_learns_and_ranks_must_have_the_same_data(tmp_path):
    labels = np.arange(64, dtype=np.uint8) % 2
    images = np.random.default_rng(0).integers(100, size=(64, 28, 28), dtype=np.uint8)
    images[labels == 1] += 100
    for part in ("train", "t10k"):
        for name, array in (("images-idx3", images), ("labels-idx1", labels)):
            header = np.array([2048 + array.ndim, *array.shape], ">i4").tobytes()
            (tmp_path / f"{part}-{name}-ubyte.gz").write_bytes(
                gzip.compress(header + array.tobytes())
            )

    example = ROOT / "mpiddl/examples/my_network.py"
    by_process = tmp_path / "by_process.py"
    text = (
        example.read_text().replace("my_cnn", "mine").replace(":-1])", ":-1] + os.getpid() % 997)")
    )
    by_process.write_text(f"import os\n{text}")

    common = ["sweep", *CASES[2:], "--sharding", "iid", "--epochs", "2", "--out", str(tmp_path)]
    commands = [
        [*common, "--plugin", str(example), "--problem", "my_cnn", "--grid", "0.03,0.1"],
        [*common, "--plugin", str(by_process), "--problem", "mine"],
    ]
    prelude = (
        f"import os; os.environ['MPIDDL_FASHION_MNIST'] = {str(tmp_path)!r}\n"
        "from bench.compare.sweep import plots; plots.can_draw = lambda: False\n"
    )
    alike, different = launch_commands(2, commands, prelude)
    assert alike.code == 0, alike.all
    assert read(tmp_path).rows[0].accuracy == 1
    assert different.err.count("ranks disagree on the training data") == 1, different.all


def test_a_network_that_release_0_9_0_swept_resumes(tmp_path, monkeypatch):
    list(problems)  # registers the bundled ones
    monkeypatch.setattr(problems, "_components", dict(problems._components))
    runpy.run_path(str(ROOT / "tests/released/sweeps/network.py"))
    folder = unpack("sweeps/0.9.0-network", tmp_path)
    before = read(folder).rows

    summary, simulations = sweep(
        folder, cases="--problem released_network --variant bsp --variant asp".split()
    )
    assert simulations == len(before)
    assert [row.score for row in summary.rows] == [row.accuracy for row in before]


def regression(workers, seed, sharding, batch, loss=None, bias=True, **options):
    torch.manual_seed(seed)
    samples = [(point, point[:2]) for point in POINTS]
    loader = DataLoader(samples[:128], batch)
    options |= {"sharding": sharding, "held_out": DataLoader(samples[128:], 20)}
    module = nn.Linear(4, 2, bias)
    return TorchProblem(module, loss or nn.MSELoss(), loader, workers, seed, **options)


@pytest.mark.parametrize(
    ("options", "name", "power"),
    [
        ({}, "held-out loss", 2),
        ({"metric": nn.functional.l1_loss, "higher_is_better": False}, "test l1_loss()", 1),
    ],
)
def test_a_regression_is_scored_by_its_loss_or_metric(sweep_with, capsys, options, name, power):
    summary, _ = sweep_with(partial(regression, **options), "--sharding", "iid,sorted")
    (row,) = summary.rows
    problem = regression(2, 0, "iid", 16, metric="loss")
    module = problem.to_module(mpiddl.simulate(mpiddl.Run(row.variant, problem, 2))[0].x)
    expected = (module(POINTS[128:]) - POINTS[128:, :2]).abs().pow(power).mean().item()

    assert (row.metric, row.score, row.accuracy) == (name, pytest.approx(expected), None)
    assert 0 < row.bytes_to_target <= row.bytes
    output = capsys.readouterr().out
    assert f"target {name} {row.target:.4g} or lower" in output
    assert "left out: mine, sorted shards, 2 workers (bsp)" in output


def test_an_accuracy_that_the_user_defines_is_kept(sweep_with):
    def with_accuracy(workers, seed, sharding, batch):
        problem = regression(workers, seed, sharding, batch)
        problem.test_accuracy = lambda x: 0.25
        return problem

    assert sweep_with(with_accuracy, "--sharding", "iid")[0].rows[0].accuracy == 0.25


def test_own_shards_run_once_and_their_weights_are_named(sweep_with, capsys):
    def own(workers, seed, sharding, batch):
        return mine(workers, seed, [range(96), range(96, 128)], batch)

    summary, simulations = sweep_with(own, "--sharding", "iid,sorted")
    assert ([row.sharding for row in summary.rows], simulations) == (["own shards"], 1)
    assert "weight the gradients, by up to 1.5" in capsys.readouterr().out


def test_a_loader_with_its_own_sampler_has_no_shards(sweep_with):
    def balanced(workers, seed, sharding, batch):
        batches = BatchSampler(WeightedRandomSampler(range(128), 128), batch, drop_last=False)
        loader = DataLoader(TRAIN, batch_sampler=batches)
        return TorchProblem(Network(0), nn.BCELoss(), loader, workers, seed, held_out=loader)

    summary, _ = sweep_with(balanced, "--sharding", "iid,sorted")
    assert [row.sharding for row in summary.rows] == ["replicated"]


def test_data_with_its_own_generator_resumes_with_a_warning(sweep_with, capsys):
    class Augmented(list):
        def __getitem__(self, index):
            point, label = TRAIN[index]
            return point * np.random.default_rng().uniform(0.9, 1.1), label

    factory = partial(mine, train=Augmented(TRAIN))
    assert [sweep_with(factory)[1] for _ in range(2)] == [1, 0]
    assert "its own random generator" in capsys.readouterr().err


def test_finished_settings_are_freed(sweep_with):
    alive = weakref.WeakSet()
    counts = []

    def counted(workers, seed, sharding, batch):
        alive.add(problem := mine(workers, seed, sharding, batch))
        counts.append(len(alive))
        return problem

    sweep_with(counted, "--workers", "2,3", "--seeds", "2")
    assert (max(counts), counts[-1]) == (2, 1)  # the example for one worker is freed too


def test_an_edit_that_acts_only_at_a_large_step_size_is_noticed(sweep_with, monkeypatch):
    def last_trial(limit):
        def clipped(outputs, targets):
            return (outputs.clamp(-limit, limit) - targets).square().mean()

        monkeypatch.setattr("bench.compare.sweep.store.code_digest", lambda _: str(limit))
        summary, _ = sweep_with(partial(regression, loss=clipped), "--sharding=iid", "--grid=0.5,9")
        return summary.rows[0].trials[-1]

    assert last_trial(10).loss < last_trial(1e9).loss


def test_runs_belong_to_their_factory_whatever_the_models_shape(sweep_with, monkeypatch, capsys):
    sweep_with(regression, "--sharding=iid")
    monkeypatch.setitem(problems._components, "other", partial(regression, loss=nn.L1Loss()))
    assert sweep_with(regression, "--sharding=iid", "--problem=other")[1] == 1
    assert "warning" not in capsys.readouterr().err

    sweep_with(partial(regression, bias=False), "--sharding=iid", "--problem=other")
    output = capsys.readouterr()
    assert "initial model changed" in output.err
    assert "leave out" not in output.out


@pytest.mark.parametrize("target", [0, -0.5])
def test_the_target_of_a_metric_has_any_sign(sweep_with, target):
    summary, _ = sweep_with(regression, "--sharding=iid", f"--target={target}")
    assert summary.rows[0].target == target
