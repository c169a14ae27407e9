"""Properties of every registered problem, and of the synthetic problems in particular."""

import warnings
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event, problems
from mpiddl.problems.quadratic import SPECTRUM, Quadratic

WORKERS, SEED = 3, 5
SYNTHETIC = ("het", "huber", "iso", "nc", "pseudo_huber", "softplus", "spec")
DATA = (
    "breast_cancer",
    "diabetes",
    "digits",
    "digits_mlp",
    "least_squares",
    "logistic_nonconvex",
)
TEXTS = {"texts": 6, "length": 3, "width": 4}
MODELS = {  # as digits_mlp, but larger: tried with these options, and at few points
    "digits_cnn": {},
    "digits_resnet": {},
    "fashion_cnn": {},
    "fashion_mlp": {},
    "hamlet_decoder": TEXTS,
    "hamlet_encoder": TEXTS,
    "hamlet_lstm": TEXTS,
}
CASES: list[tuple[str, dict[str, Any]]] = [
    *((name, {}) for name in problems if name not in MODELS),
    *((name, {"layers": 3, "zeta2": 2.0, "sigma2": 0.5}) for name in SYNTHETIC),
    *((name, {"layers": 3, "zeta2": 2.0}) for name in ("bez", "heta")),
    *((name, {"zeta2": 2.0, "batch": 4}) for name in DATA),
    *((name, {"sharding": "disjoint", "sort": True}) for name in DATA),
    ("breast_cancer", {"sharding": "disjoint", "batch": None}),
    ("digits_mlp", {"lam": 0.1, "hidden": 3, "sharding": "disjoint", "batch": None}),
]


def over(cases: list[tuple[str, dict[str, Any]]]) -> pytest.MarkDecorator:
    ids = [" ".join([name, *options]) for name, options in cases]
    return pytest.mark.parametrize(("name", "options"), cases, ids=ids)


every_problem = over([*CASES, *((name, {}) for name in MODELS)])
but_models = over(CASES)  # where many gradients are taken, or constants are known
pytestmark = pytest.mark.usefixtures("small_fashion_mnist")


def build(name: str, options: dict[str, Any], workers: int = WORKERS, seed: int = SEED) -> Any:
    return problems[name](workers, seed, **MODELS.get(name, {}) | options)


def points(problem: Any, count: int, scale: float = 1.0) -> Iterator[Any]:
    random = np.random.default_rng(7)
    for _ in range(count):
        yield scale * random.standard_normal(problem.layout.size)


def sample_points(name: str, problem: Any) -> Iterator[Any]:
    """Return three points, or one closer to 0 for the slow, highly curved models."""
    return points(problem, 1, 0.3) if name in MODELS else points(problem, 3)


def gradient_of(problem: Any, x: Any, batch: Any) -> Any:
    out = np.full_like(x, np.nan)
    for _ in problem.gradient(x, batch, out):
        pass
    return out


def fingerprint(batch: Any) -> bytes:
    return np.asarray(batch if isinstance(batch, np.ndarray) else batch[0]).tobytes()


# NEED and READY events -------------------------------------------------------------------------


def check_events(problem: Any) -> None:
    """Check the gradient with x set to NaN before NEED, and x and out after READY."""
    x = problem.start() + 0.5
    batch = problem.batch(0, 0)
    plain = gradient_of(problem, x, batch)
    layers = range(len(problem.layout.names))
    seen, out, got = (np.full_like(x, np.nan) for _ in range(3))
    events = []
    for event, layer in problem.gradient(seen, batch, out):
        events.append((event, layer))
        span = problem.layout.span(layer)
        if event is PARAMS_NEEDED:
            seen[span] = x[span]
        else:
            got[span] = out[span]
            seen[span] = out[span] = np.nan
    assert events == [(PARAMS_NEEDED, i) for i in layers] + [
        (GRAD_READY, i) for i in reversed(layers)
    ]
    assert np.array_equal(got, plain), "a gradient depends on what it must not read"
    assert np.isnan(out).all(), "a gradient was written after READY"


@every_problem
def test_need_precedes_reads_and_ready_follows_writes(name, options):
    check_events(build(name, options))


def reads_early(self: Any, x: Any, batch: Any, out: Any) -> Iterator[tuple[Event, int]]:
    out[:] = self._spectrum * x
    yield from ((PARAMS_NEEDED, 0), (PARAMS_NEEDED, 1), (GRAD_READY, 1), (GRAD_READY, 0))


def reads_late(self: Any, x: Any, batch: Any, out: Any) -> Iterator[tuple[Event, int]]:
    yield from ((PARAMS_NEEDED, 0), (PARAMS_NEEDED, 1))
    out[5:] = x[5:]
    yield GRAD_READY, 1
    out[:5] = x[:5] + x[5:]
    yield GRAD_READY, 0


def writes_late(self: Any, x: Any, batch: Any, out: Any) -> Iterator[tuple[Event, int]]:
    yield from ((PARAMS_NEEDED, 0), (PARAMS_NEEDED, 1))
    out[:] = x
    kept = out.copy()
    yield from ((GRAD_READY, 1), (GRAD_READY, 0))
    out[:] = kept


def wrong_order(self: Any, x: Any, batch: Any, out: Any) -> Iterator[tuple[Event, int]]:
    yield from ((PARAMS_NEEDED, 0), (PARAMS_NEEDED, 1))
    out[:] = x
    yield from ((GRAD_READY, 0), (GRAD_READY, 1))


@pytest.mark.parametrize("broken", [reads_early, reads_late, writes_late, wrong_order])
def test_event_protocol_violation_is_detected(monkeypatch, broken: Callable[..., Any]):
    monkeypatch.setattr(Quadratic, "gradient", broken)
    with pytest.raises(AssertionError):
        check_events(build("iso", {"layers": 2}))


# Losses and gradients --------------------------------------------------------------------------


@pytest.mark.slow
@every_problem
def test_full_gradient_matches_finite_differences(name, options):
    problem = build(name, options)
    for x in sample_points(name, problem):
        gradient = problem.full_gradient(x)
        for direction in points(problem, 3):
            h = 1e-5 * direction
            found = (problem.loss(x + h) - problem.loss(x - h)) / 2e-5
            assert found == pytest.approx(gradient @ direction, rel=1e-6, abs=1e-8)


@pytest.mark.slow
@every_problem
def test_f_is_the_mean_of_the_workers_objectives(name, options):
    problem = build(name, options)
    for x in sample_points(name, problem):
        mean = sum(problem.full_gradient(x, i) for i in range(WORKERS)) / WORKERS
        assert np.linalg.norm(mean - problem.full_gradient(x)) <= 1e-14


@pytest.mark.slow
@but_models
def test_noise_has_zero_mean_and_the_stated_variance(name, options):
    problem = build(name, options)
    x, steps = problem.start() + 0.1, 600
    squares = []
    for worker in range(WORKERS):
        exact = problem.full_gradient(x, worker)
        noise = [gradient_of(problem, x, problem.batch(worker, t)) - exact for t in range(steps)]
        squares.append([e @ e for e in noise])
        spread = np.mean(squares[-1])
        assert np.linalg.norm(np.mean(noise, axis=0)) <= 3 * np.sqrt(spread / steps) + 1e-14
    error = np.std(squares) / np.sqrt(np.size(squares))
    assert abs(np.mean(squares) - problem.noise2(x)) <= 4 * error + 1e-25


@pytest.mark.slow
@every_problem
def test_batches_are_determined_by_worker_step_and_seed(name, options):
    problem, again = build(name, options), build(name, options)
    keys = [(worker, step) for worker in range(WORKERS) for step in range(4)]
    prints = {key: fingerprint(problem.batch(*key)) for key in keys}
    if problem.constants.sigma2 == 0:
        keys = [(worker, 0) for worker in range(WORKERS)]
    assert len({prints[key] for key in keys}) == len(keys)
    assert all(prints[key] == fingerprint(again.batch(*key)) for key in reversed(prints))
    assert prints[0, 0] != fingerprint(build(name, options, seed=SEED + 1).batch(0, 0))


@pytest.mark.slow
@every_problem
def test_start_returns_a_copy_independent_of_the_worker_count(name, options):
    problem = build(name, options)
    first = problem.start()
    assert first.shape == (problem.layout.size,)
    assert first.dtype == problem.dtype == np.float64
    kept = first.copy()
    first += 1.0
    assert np.array_equal(problem.start(), kept)
    fewer = WORKERS if name == "bez" else 1
    assert np.array_equal(build(name, options, workers=fewer).start(), kept)


@pytest.mark.slow
@every_problem
def test_sampling_does_not_use_the_global_generator(name, options):
    before = np.random.get_state()[1].tobytes()  # noqa: NPY002 - the state under test
    problem = build(name, options)
    gradient_of(problem, problem.start(), problem.batch(1, 1))
    assert np.random.get_state()[1].tobytes() == before  # noqa: NPY002


@pytest.mark.slow
@every_problem
def test_float32_is_close_to_float64(name, options):
    wide, narrow = build(name, options), build(name, {**options, "dtype": np.float32})
    for worker in range(WORKERS):
        x = next(points(wide, 1))
        exact = gradient_of(wide, x, wide.batch(worker, 2))
        found = gradient_of(narrow, x.astype(np.float32), narrow.batch(worker, 2))
        assert found.dtype == narrow.start().dtype == narrow.dtype == np.float32
        assert np.abs(found - exact).max() <= 3e-6 * (1 + np.abs(exact).max())
        assert narrow.loss(x) == pytest.approx(wide.loss(x), rel=1e-6)


@pytest.mark.slow
@every_problem
def test_huge_parameters_give_no_nan_loss_or_warning(name, options):
    problem = build(name, {**options, "dtype": np.float32})
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        for size in (1e10, 1e38, 1e160, 1e300, np.finfo(float).max):
            x = np.full(problem.layout.size, size)
            x[::2] *= -1
            assert not np.isnan(problem.loss(x))
            problem.full_gradient(x, 0)
        with np.errstate(over="ignore"):
            gradient_of(problem, x.astype(np.float32), problem.batch(0, 0))


@pytest.mark.slow
@every_problem
def test_nan_propagates(name, options):
    problem = build(name, options)
    x = problem.start()
    x[0] = np.nan
    assert np.isnan(problem.loss(x))
    assert np.isnan(gradient_of(problem, x, problem.batch(0, 0))).any()


# The constants ---------------------------------------------------------------------------------


@pytest.mark.slow
@but_models
def test_constants_hold_for_every_worker_at_random_points(name, options):
    problem = build(name, options)
    known = problem.constants
    for scale in (0.1, 1.0, 10.0):
        pairs = zip(points(problem, 20, scale), list(points(problem, 30, scale))[10:], strict=True)
        for x, y in pairs:
            apart = (x - y) @ (x - y)
            gradients = []
            for worker in range(WORKERS):
                gradients.append(problem.full_gradient(x, worker))
                change = gradients[-1] - problem.full_gradient(y, worker)
                if known.L is not None:
                    assert change @ change <= known.L**2 * apart * (1 + 1e-12)
                if known.mu is not None:
                    assert change @ (x - y) >= known.mu * apart * (1 - 1e-9)
            spread = [gradient - problem.full_gradient(x) for gradient in gradients]
            if known.zeta2 is not None:
                found = sum(s @ s for s in spread) / WORKERS
                assert found <= known.zeta2 * (1 + 1e-12) + 1e-28
            assert problem.heterogeneity2(x) == pytest.approx(sum(s @ s for s in spread) / WORKERS)
            if known.sigma2 is not None:
                assert problem.noise2(x) <= known.sigma2 * (1 + 1e-12)
            if known.f_star is not None:
                assert problem.loss(x) >= known.f_star


@but_models
@pytest.mark.slow
def test_minimum_is_where_the_gradient_vanishes(name, options):
    for dtype in (np.float64, np.float32):
        problem = build(name, {**options, "dtype": dtype})
        assert (problem.optimum is None) == (problem.constants.f_star is None)
        if problem.optimum is not None:
            assert np.linalg.norm(problem.full_gradient(problem.optimum)) <= 2e-15
            assert problem.loss(problem.optimum) == problem.constants.f_star


@pytest.mark.parametrize("name", ["iso", "spec", "het"])
def test_curvatures_of_quadratics_are_attained(name):
    problem = build(name, {})
    changes = [
        np.linalg.norm(problem.full_gradient(e, 1) - problem.full_gradient(0 * e, 1))
        for e in np.eye(problem.layout.size)
    ]
    assert max(changes) == pytest.approx(problem.constants.L, rel=1e-2)
    assert min(changes) == pytest.approx(problem.constants.mu, rel=1e-2)


def test_curvatures_of_the_nonconvex_problem_are_attained():
    problem = problems["nc"](1, 0, d=1, L=3.0)

    def curvature(at: float) -> float:
        ahead, behind = (problem.full_gradient(np.array([at + h]))[0] for h in (1e-5, -1e-5))
        return float(ahead - behind) / 2e-5

    curvatures = [curvature(at) for at in np.linspace(-4, 4, 401)]
    assert max(curvatures) == pytest.approx(3.0, rel=1e-6)
    assert min(curvatures) == pytest.approx(-3.0 / 4, rel=1e-6)
    steepest = max(abs(problem.full_gradient(np.array([at]))[0]) for at in np.linspace(0, 2, 2001))
    assert steepest == pytest.approx(0.3248 * 3, rel=1e-3)


# The synthetic problems ------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("name", SYNTHETIC)
@pytest.mark.parametrize("workers", [1, 2, 3, 5, 8, 32])
def test_shifts_have_zero_mean_and_variance_zeta2(name, workers):
    problem = problems[name](workers, 0, zeta2=2.5)
    for x in points(problem, 2):
        mean = problem.full_gradient(x)
        shifts = [problem.full_gradient(x, i) - mean for i in range(workers)]
        assert np.linalg.norm(sum(shifts)) <= 1e-14
        assert problem.constants.zeta2 == (2.5 if workers > 1 else 0.0)
        assert problem.heterogeneity2(x) == pytest.approx(problem.constants.zeta2)


@pytest.mark.parametrize("name", list(problems))
def test_every_problem_has_a_summary_line_and_an_accuracy_or_nan(name):
    line = problems[name].__doc__.splitlines()[0]
    assert line.endswith(".")
    assert len(line) < 100
    problem = build(name, {})
    assert np.isnan(problem.test_accuracy(problem.start())) == (
        name not in ("digits", "digits_mlp", *MODELS)
    )


def test_shifts_are_the_slowest_fourier_mode_of_the_ring():
    problem = problems["iso"](8, 0, zeta2=1.0)
    shifts = np.array([problem.full_gradient(np.zeros(10), i) for i in range(8)])
    around = 2 * np.pi * np.arange(8) / 8
    assert np.allclose(shifts, np.outer(np.sqrt(2) * np.cos(around), np.ones(10) / np.sqrt(10)))


@pytest.mark.slow
@pytest.mark.parametrize("name", SYNTHETIC)
def test_noise_is_white_and_independent_of_the_other_workers(name):
    problem = problems[name](2, 3, sigma2=4.0, zeta2=0.0)
    draws = np.array([[problem.batch(i, t) for t in range(4000)] for i in range(2)])
    white = 4.0 / 10 * np.eye(10)
    assert np.abs(np.cov(draws[0].T) - white).max() < 0.05
    assert np.abs(np.corrcoef(draws[0].T, draws[1].T)[:10, 10:]).max() < 0.07
    assert np.abs(np.corrcoef(draws[0, 1:, 0], draws[0, :-1, 0])[0, 1]) < 0.05


def test_synthetic_losses_match_their_formulas():
    x = next(points(problems["iso"](1, 0), 1))
    a = np.array(SPECTRUM)
    assert problems["iso"](1, 0, L=3.0).loss(x) == pytest.approx(1.5 * x @ x)
    assert problems["spec"](1, 0).loss(x) == pytest.approx(0.5 * a @ (x * x))
    assert problems["het"](4, 0).loss(x) == problems["spec"](4, 0).loss(x)
    assert problems["nc"](1, 0, L=3.0).loss(x) == pytest.approx(1.5 * np.sum(x * x / (1 + x * x)))
    assert [problems[name](4, 0).name for name in SYNTHETIC] == list(SYNTHETIC)
    assert problems["het"](4, 0).constants.zeta2 == 1.0


@pytest.mark.parametrize("name", SYNTHETIC)
def test_start_has_the_requested_radius(name):
    start = problems[name](1, 0, radius=2.0).start()
    assert np.linalg.norm(start) == pytest.approx(2.0)
    assert np.ptp(start) == 0.0


@pytest.mark.parametrize("layers", [1, 3, 7, 10])
def test_layers_split_evenly_and_preserve_the_gradient(layers):
    whole, cut = problems["nc"](2, 0), problems["nc"](2, 0, layers=layers)
    sizes = [shape[0] for shape in cut.layout.shapes]
    assert len(sizes) == layers
    assert sum(sizes) == 10
    assert max(sizes) - min(sizes) <= 1
    x = next(points(whole, 1))
    found = gradient_of(cut, x, cut.batch(1, 1))
    assert np.array_equal(gradient_of(whole, x, whole.batch(1, 1)), found)


def test_flat_direction_gives_no_unique_optimum():
    problem = problems["spec"](2, 0, spectrum=(0.0, 1.0))
    assert problem.constants.mu == 0.0
    assert problem.optimum is None


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("iso", {"d": 0}, "d = 0"),
        ("iso", {"d": 2.5}, "d = 2.5"),
        ("iso", {"L": 0.0}, "L = 0.0"),
        ("nc", {"L": -1}, "L = -1"),
        ("nc", {"sigma2": -1.0}, "sigma2"),
        ("iso", {"sigma2": np.nan}, "sigma2 = nan"),
        ("iso", {"zeta2": np.inf}, "zeta2 = inf"),
        ("iso", {"zeta2": "much"}, "zeta2 = 'much'"),
        ("iso", {"radius": -1.0}, "radius"),
        ("iso", {"layers": 0}, "layers = 0"),
        ("iso", {"layers": 11}, "layers = 11"),
        ("spec", {"spectrum": ()}, "spectrum"),
        ("spec", {"spectrum": (1.0, -0.1)}, "spectrum = .*-0.1"),
        ("het", {"dtype": np.float16}, "float16"),
        ("het", {"dtype": np.complex128}, "complex128"),
        ("het", {"dtype": "flaot32"}, "flaot32"),
        ("spec", {"spectrum": ((1.0, 2.0), (3.0,))}, "spectrum"),
        ("breast_cancer", {"dtype": np.int32}, "int32"),
        ("huber", {"c": 0}, "c = 0"),
        ("pseudo_huber", {"spectrum": (1.0, 0.0)}, "spectrum = .*0.0"),
        ("softplus", {"mu": 0.0}, "mu = 0.0"),
        ("softplus", {"c": np.nan}, "c = nan"),
        ("heta", {"spread": -1}, "spread = -1"),
        ("heta", {"spectrum": (0.0,)}, "spectrum = .*0.0"),
        ("bez", {}, "3 workers, got 2"),
        ("least_squares", {"samples": 0}, "samples = 0"),
        ("digits", {"lam": 0}, "lam = 0"),
        ("digits", {"zeta2": -1}, "zeta2 = -1"),
        ("digits_mlp", {"hidden": 0}, "hidden = 0"),
        ("digits_mlp", {"lam": -1}, "lam = -1"),
        ("digits_mlp", {"sort": True}, "sort = True"),
        ("logistic_nonconvex", {"alpha": 0}, "alpha = 0"),
        ("hamlet_lstm", {"texts": 0}, "texts = 0"),
        ("hamlet_lstm", {"width": 0}, "width = 0"),
        ("hamlet_lstm", {"length": 17395}, "length = 17395: must be at most 17394"),
        ("hamlet_decoder", {"length": 0}, "length = 0"),
        ("hamlet_decoder", {"heads": 3}, "heads = 3: must divide width = 16"),
        ("hamlet_encoder", {"blocks": -1}, "blocks = -1"),
    ],
)
def test_invalid_options_are_rejected_by_name(name, options, message):
    with pytest.raises(ConfigurationError, match=message):
        problems[name](2, 0, **options)


@pytest.mark.sampled
@pytest.mark.parametrize("name", list(problems))
@pytest.mark.parametrize(("workers", "seed"), [(0, 0), (2, -1), (2.0, 0), (2, None)])
def test_invalid_workers_and_seeds_are_rejected(name, workers, seed):
    with pytest.raises(ConfigurationError, match="workers|seed"):
        problems[name](workers, seed)
