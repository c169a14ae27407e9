"""The problems of a sweep, built by their registered factories.

A factory is called as `factory(workers, seed, sharding=..., batch=...)`. One that takes all options
of the bundled NumPy problems is also asked for float32.
"""

import gc
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, cached_property, partial
from inspect import unwrap
from itertools import chain, islice
from math import isfinite, nan
from typing import Any, ClassVar, cast

import numpy as np

from bench.compare.sweep.options import PROBLEMS, SHARDINGS
from bench.output.schema import TEST_ACCURACY
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import Event, Problem, problem, problems
from mpiddl.runtime.agreement import digest, digests, sketch_of
from mpiddl.system import extras
from mpiddl.system.inputs.errors import source_error
from mpiddl.system.signatures import signature

# Smaller than by default, so that the default sweep ends within half an hour.
SIZE_OPTIONS: dict[str, dict[str, Any]] = {"hamlet_lstm": {"texts": 1536, "length": 8}}
NUMPY_OPTIONS = ("dtype", "sharding", "sort", "batch")
EXPLODED = 1e3  # weights that have grown by this factor explain an error in the model's code
PROBE_NOISE = 0.01  # added to the initial model, whose zeros could hide whole layers
PROBED_BATCHES = 32  # show the sizes of a sampler's batches, and whether reading them is random
HELD_OUT_LOSS = "held-out loss"

RETURN_LINE = (
    "return TorchProblem(module, loss, DataLoader(train, batch), workers, seed, "
    "sharding=sharding, held_out=DataLoader(test, 256))"
)


class FactoryError(ConfigurationError):
    """A mistake in a problem's code. It ends the sweep, whereas an impossible case is left out."""


class ProblemFactory:
    """Builds the registered problem `name` for each setting, first with `sharding` and `workers`.

    Raises ConfigurationError if a sweep cannot use the problem.
    """

    def __init__(self, name: str, batch: int, sharding: str = "iid", workers: int = 1) -> None:
        self.name = name
        self.batch = batch
        self.build = cache(partial(SweptProblem, self))
        self.function = problems[name]

        with reported_at_line(self.function):
            example = self.example = self._example(sharding, workers)
            self.metric, self.higher_is_better = _metric_of(example)
            self.probe_score = self._probe_score()
            first, second = (digest([*islice(_samples(example), PROBED_BATCHES)]) for _ in range(2))
        self.has_random_data = first != second
        self._is_numpy = self._accepts(*NUMPY_OPTIONS) and not hasattr(example, "to_module")

        if self._is_numpy:
            full_batch = self._with_numpy_options("iid", workers=1, seed=0, batch=None).batch(0, 0)
            self.train_size = len(full_batch.rows)
        else:
            # Seed 1 shows at once whether the seed is passed on.
            self.train_size = self.build(sharding, workers, 1).train_size

    def _accepts(self, *options: str) -> bool:
        """Return whether the factory can be called with workers, a seed and just these options."""
        try:
            signature(self.function).bind(1, 0, **dict.fromkeys(options))
        except TypeError:
            return False
        return True

    def _example(self, sharding: str, workers: int) -> Problem:
        """Return a first problem; with default options while its kind is unknown."""
        takes_only_shards = self._accepts("sharding", "batch") and not self._accepts(*NUMPY_OPTIONS)
        if takes_only_shards or not self._accepts():
            return self._with_shards(sharding, workers, seed=0)
        with _seeded(0):
            return problem(self.name, workers)

    def score(self, instance: Any, x: Array) -> float:
        """Return the sweep's metric for the model `x` (d,) of one of this factory's problems."""
        methods = {TEST_ACCURACY: "test_accuracy", HELD_OUT_LOSS: "test_loss"}
        return float(getattr(instance, methods.get(self.metric, "test_metric"))(x))

    def _probe_score(self) -> float:
        """Return the score of one fixed model; raise ConfigurationError without held-out data."""
        example: Any = self.example
        score = (
            self.score(example, probe_point(example)) if hasattr(example, "test_accuracy") else nan
        )
        if isfinite(score) or (
            callable(getattr(example, "_test_metric", None)) and example._held_out
        ):
            return score  # the user's metric may be undefined before training

        cause = f"sweep compares the {self.metric}, and {self.name} has none"
        if not hasattr(example, "to_module"):
            raise ConfigurationError(
                f"{cause}: use a classifier with a test set, such as {' or '.join(PROBLEMS)}"
            )
        if example._held_out is None:
            raise self._mistake(f"{cause}: it needs held_out batches")
        raise FactoryError(f"{cause}: it is {score} before training. Check held_out and metric=")

    def _mistake(self, cause: str) -> FactoryError:
        function = getattr(self.function, "__name__", "factory")
        header = f'def {function}(workers, seed, sharding="iid", batch=32):'
        return FactoryError(f"{cause}. Write\n    {header}\n        ...\n        {RETURN_LINE}")

    def instance(self, sharding: str, workers: int, seed: int) -> Problem:
        """Return a new problem for this setting."""
        with reported_at_line(self.function):
            if self._is_numpy:
                return self._with_numpy_options(sharding, workers, seed, self.batch)
            return self._with_shards(sharding, workers, seed)

    def _with_numpy_options(
        self, sharding: str, workers: int, seed: int, batch: int | None
    ) -> Problem:
        return problem(
            self.name,
            workers,
            seed,
            dtype="float32",
            sharding="disjoint" if sharding in SHARDINGS else sharding,
            sort=sharding == "sorted",
            batch=batch,
            **SIZE_OPTIONS.get(self.name, {}),
        )

    def _with_shards(self, sharding: str, workers: int, seed: int) -> Problem:
        if not self._accepts("sharding", "batch"):
            raise self._mistake(f"sweep must pass workers, seed, sharding and batch to {self.name}")
        try:
            with _seeded(seed):
                instance: Problem = self.function(
                    workers, seed, sharding=sharding, batch=self.batch
                )
        except TypeError as error:
            if "argument 'batch'" not in str(error):  # which **options passes on blindly
                raise
            raise self._mistake(f"{self.name} must give batch to its DataLoader") from error
        if not hasattr(instance, "train_size"):
            raise self._mistake(f"{self.name} returns no problem with samples")

        # An argument that is dropped would put a wrong heading over the results.
        asked = {"workers": workers, "seed": seed, "sharding": sharding, "batch": self.batch}
        used = {**asked, **instance.options, "workers": instance.workers, "seed": instance.seed}
        if used["sharding"] == "replicated" or not isinstance(used["sharding"], str):
            del asked["sharding"]  # the heading names these
        if used["batch"] is None and hasattr(instance, "to_module"):  # it has a batch_sampler
            sizes = [instance.batch(0, step)[2].rows.size for step in range(PROBED_BATCHES)]
            used["batch"] = int(np.clip(self.batch, min(sizes), max(sizes)))
        for option, value in asked.items():
            if used[option] != value:
                raise self._mistake(
                    f"{self.name} got {option}={value!r}, but uses {used[option]!r}"
                )
        return instance


def _metric_of(instance: Any) -> tuple[str, bool]:
    """Return the name of what a sweep reports for a problem, and whether higher is better."""
    if not hasattr(instance, "_reports_accuracy") or instance._reports_accuracy():
        return TEST_ACCURACY, True
    if not callable(instance._test_metric):
        return HELD_OUT_LOSS, False
    function = getattr(instance._test_metric, "func", instance._test_metric)  # it may be a partial
    name = getattr(function, "__name__", type(function).__name__)
    return f"test {name}()" if name.isidentifier() else "test metric", instance._higher_is_better


def _samples(instance: Any) -> Iterable[object]:
    """Return the training and test data in parts; of a user's own class, what hashes there are."""
    if hasattr(instance, "_all_samples"):
        return cast(Iterable[object], instance._all_samples())
    return [digests(instance), getattr(instance, "data_digest", str)()]


def probe_point(instance: Problem) -> Array:
    """Return a fixed model (d,) near the initial one."""
    noise = np.random.default_rng(0).normal(scale=PROBE_NOISE, size=instance.layout.size)
    return (instance.start() + noise).astype(instance.dtype)


def _seeded(seed: int) -> AbstractContextManager[None]:
    """Seed the global generators, so that every process initializes a PyTorch module alike."""
    if sys.modules.get("torch") is None or not extras.are_installed():
        return nullcontext()
    seeded: Callable[[int], AbstractContextManager[None]] = extras.load("bench sweep with PyTorch")
    return seeded(seed)


@contextmanager
def reported_at_line(factory: Callable[..., Problem]) -> Iterator[None]:
    """Report an exception of the user's code with its line in the file of `factory`."""
    try:
        yield
    except ConfigurationError:
        raise
    except Exception as error:
        code = getattr(unwrap(factory), "__code__", None)
        if code is None:
            raise
        remedy = "Correct the model or its data"
        located = source_error(code.co_filename, error, remedy, code.co_firstlineno)
        raise FactoryError(str(located)) from error


class SweptProblem:
    """A problem as a sweep runs it; whatever is not defined here is that of `inner`.

    Only one `inner` exists at a time. Planning and reporting need just what `__init__` keeps.
    """

    _built: ClassVar[dict[SweptProblem, Problem]] = {}
    optimum = None  # the distance to it is not reported

    def __init__(self, factory: ProblemFactory, sharding: str, workers: int, seed: int) -> None:
        self.factory = factory
        self._setting = sharding, workers, seed

        inner = self.inner
        for name in ("name", "workers", "seed", "layout", "dtype", "options"):
            setattr(self, name, getattr(inner, name))
        self.shards = getattr(inner, "_shards", None)

    @property
    def inner(self) -> Problem:
        """The factory's problem, which is built again if another one was used meanwhile."""
        if self not in self._built:
            if self._built and hasattr(self._built.popitem()[1], "to_module"):
                gc.collect()  # a module may have reference cycles
            self._built[self] = self.factory.instance(*self._setting)
        return self._built[self]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    @cached_property
    def data_sketch(self) -> tuple[str, float, float]:
        """Identifies the samples, the shards and the initial model, up to rounding.

        It is a hash of all but the floats, a random projection of those, and its tolerance.
        """
        samples = () if self.factory.has_random_data else _samples(self.inner)
        with reported_at_line(self.factory.function):
            exact, blocks = sketch_of(chain([self.inner.start(), self.shards], samples))
        projections, tolerances = blocks.T
        weights = np.random.default_rng(0).uniform(1, 2, len(blocks))  # so that the order counts
        weights[::2] *= -1
        return exact, float(weights @ projections), float(np.linalg.norm(weights * tolerances))

    def test_accuracy(self, x: Array) -> float:
        """Return the sweep's metric, which thus fills a curve's column "accuracy"."""
        with self._detecting_divergence(x):
            return self.factory.score(self.inner, x)

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return NaN: a curve's |grad f|^2 is its most expensive metric, and is not used."""
        return np.full_like(x, np.nan)

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """As `Problem.gradient`; may raise Diverged."""
        with self._detecting_divergence(x):
            yield from self.inner.gradient(x, batch, out)

    def loss(self, x: Array) -> float:
        """As `Problem.loss`; may raise Diverged."""
        with self._detecting_divergence(x):
            return self.inner.loss(x)

    @contextmanager
    def _detecting_divergence(self, x: Array) -> Iterator[None]:
        """Raise Diverged if the model fails at exploded weights `x`, as BCELoss does on NaN."""
        try:
            yield
        except Exception as error:
            if np.abs(x).max() < EXPLODED * max(1.0, np.abs(self.inner.start()).max()):
                raise
            raise Diverged(str(error)) from error
