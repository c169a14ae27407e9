"""Under `DistributedOptimizer` a recipe is the simulator's algorithm, or says why it is not."""

import warnings
from functools import cache, partial

import numpy as np
import pytest

import mpiddl
from mpiddl.optim.sgd import SGD
from mpiddl.recipes import recipes

torch = pytest.importorskip("torch")
pytestmark = [
    pytest.mark.mpi,
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error:.*(the script's|lacks the)"),
]

STEPS = 32  # beyond every warm-up, and two rounds of the longest period
TOLERANCE = 1e-10  # in float64
REFUSED = ["dc_asgd", "gradient_tracking", "one_bit_adam", "qg_dsgdm", "zero_one_adam"]
# The first amplifies the last bit. The second rounds to powers of two, so it matters whether the
# step size is applied before or after.
SENSITIVE_TO_ROUNDING = ["sparse_ternary", "variance_based"]
COMPARABLE = [
    name
    for name in recipes
    if name not in REFUSED + SENSITIVE_TO_ROUNDING and not recipes[name]().timing_dependent
]
PLAIN = partial(torch.optim.SGD, lr=0.1)
MOMENTUM = partial(PLAIN, momentum=0.9)
ADAM = torch.optim.AdamW


@cache
def digits(workers):
    return mpiddl.problem("digits_mlp", workers=workers, sharding="iid")


class Training:
    """A script with the optimizer that the recipe `name` asks for, and the simulator's batches."""

    def __init__(self, name, workers, text=None):
        pair = recipes[name]().optimizers
        config = pair.inner or pair.outer
        self.config = SGD(1) if config.name in ("signs", "lars", "lamb") else config
        self.problem = digits(workers)

        layers = self.problem.layout.views(self.problem.start())
        self.model = torch.nn.ParameterList(map(torch.tensor, layers))
        if config.name == "adam":
            own = torch.optim.Adam(self.model.parameters())
        else:
            own = torch.optim.SGD(self.model.parameters(), 1, self.config.momentum)
        text = text or f"recipe:{name}"
        self.optimizer = mpiddl.pytorch.DistributedOptimizer(self.model, own, text)

    def weights(self):
        return torch.nn.utils.parameters_to_vector(self.model).detach().numpy()

    def train_until(self, steps):
        optimizer = self.optimizer
        for step in range(optimizer.steps, steps):
            x = self.weights()
            gradient = np.empty_like(x)
            list(self.problem.gradient(x, self.problem.batch(optimizer.rank, step), gradient))

            optimizer.param_groups[0]["lr"] = self.config.rate_at(step)
            optimizer.zero_grad()
            torch.nn.utils.parameters_to_vector(self.model).backward(torch.tensor(gradient))
            optimizer.step()

    def finish(self, steps):
        with self.optimizer:
            self.train_until(steps)
        return self.weights()


def distance_from_simulator(comm, name, text=None):
    """Return the largest difference in any weight between a worker and the simulator's mean."""
    variant = recipes[name]()
    rounds = 0
    steps = 0
    while steps < STEPS:
        steps += variant.sync.steps(rounds)
        rounds += 1
    trained = comm.allgather(Training(name, comm.size, text).finish(steps))

    distance = 0.0
    if comm.rank == 0:
        results = mpiddl.simulate(mpiddl.Run(variant, digits(comm.size), rounds, curve=False))
        mean = np.mean([result.x for result in results], axis=0)  # which `close` gives
        distance = np.abs(np.array(trained) - mean).max()
    return comm.allgather(distance)[0]


@pytest.mark.parametrize("name", COMPARABLE)
def test_a_recipe_equals_the_simulator(comm, name):
    assert distance_from_simulator(comm, name) < TOLERANCE


def test_few_recipes_are_left_out():
    assert len(COMPARABLE) >= 73


@pytest.mark.parametrize(
    ("name", "incomplete"), [("slowmo", "local:4"), ("gtopk", "bsp / gtopk:0.1"), ("lars", "bsp")]
)
def test_a_recipe_without_one_of_its_parts_does_not(comm, name, incomplete):
    assert distance_from_simulator(comm, name) < TOLERANCE
    assert distance_from_simulator(comm, name, incomplete) > 1e-3


@pytest.mark.parametrize("name", ["diloco", "power_sgd", "fedadam", "dgc", "choco_sgd", "lamb"])
def test_a_recipe_resumes_bitwise(comm, tmp_path, name):
    folder = comm.allgather(tmp_path / "saved")[0]
    first = Training(name, comm.size)
    first.train_until(18)
    first.optimizer.save(folder)
    expected = first.finish(STEPS)

    resumed = Training(name, comm.size)
    resumed.optimizer.load(folder)
    assert resumed.optimizer.steps == 18
    assert np.array_equal(resumed.finish(STEPS), expected)


def wrap(text, build):
    model = torch.nn.Linear(8, 8)
    mpiddl.pytorch.DistributedOptimizer(model, build(model.parameters()), text).close()


@pytest.mark.parametrize("name", REFUSED)
def test_a_recipe_that_cannot_run_names_a_way_that_works(name):
    with pytest.raises(mpiddl.ConfigurationError, match="mpiddl.Trainer"):
        wrap(f"recipe:{name}", PLAIN)
    with mpiddl.Trainer(np.ones(8), f"recipe:{name}") as trainer:
        trainer.step(np.ones(8))
    assert (trainer.params < 1).all()


def test_a_name_that_lacks_a_part_of_its_recipe_is_refused():
    with pytest.raises(mpiddl.ConfigurationError, match="recipe:power_sgd"):
        wrap("power-sgd", PLAIN)


@pytest.mark.parametrize(
    ("text", "unfit", "message", "fit"),
    [
        ("dgc", MOMENTUM, "momentum is applied twice", PLAIN),
        ("bsp / mc+topk:0.1", ADAM, "momentum is applied twice", PLAIN),
        ("recipe:power_sgd", MOMENTUM, "momentum is applied twice", PLAIN),
        ("diloco", MOMENTUM, "use torch.optim.Adam", ADAM),
        ("large_minibatch", PLAIN, "momentum=0.9", partial(PLAIN, momentum=0.8)),
        ("large_minibatch:beta=0.5", MOMENTUM, "momentum=0.5", partial(PLAIN, momentum=0.5)),
        ("slowmo:0.1", ADAM, "learning rate of 0.001 applies", MOMENTUM),
        ("signum:rate=0.001", MOMENTUM, "lr=1 and momentum=0.9", partial(MOMENTUM, lr=1)),
        ("lamb:0.02", ADAM, "lr=1 and momentum=0,", partial(PLAIN, lr=1)),
    ],
)
def test_what_does_not_fit_draws_one_warning_in_the_job(comm, text, unfit, message, fit):
    with warnings.catch_warnings(record=True, action="always") as caught:
        warnings.simplefilter("ignore", mpiddl.TrafficWarning)  # this model has short shards
        wrap(text, unfit)
        wrap(text, fit)

    own = [str(warning.message) for warning in caught if warning.filename == __file__]
    (only,) = sum(comm.allgather(own), [])
    assert message in only
