"""An instance of the search in words, with the numbers that are needed to run it again."""

from collections.abc import Iterator, Mapping
from itertools import groupby

from theory.common import choices
from theory.testbed import Floats, LeastSquares
from theory.theorem import Theorem
from theory.verify.search.instances import Instance
from theory.verify.search.problems import CONSTANT, TWO_POINTS, PiecewiseQuadratic, Profile
from theory.verify.search.ratios import Sides

# The fields of a trial that are printed if they differ from their defaults.
_OPTIONS = (
    *("algorithm", "H", "warmup", "delay", "momentum", "staleness", "speeds", "topology"),
    *("compressor", "k", "masks", "noise", "clip", "step_offset"),
)


def describe(theorem: Theorem, sides: Sides, error: float) -> str:
    """Return both sides of the statement, and in parentheses the instance."""
    instance = sides.instance
    left = "the expected error is at least" if instance.is_random else "the error is"
    details = describe_instance(theorem, instance, sides.values)
    return f"{left} {error:.4g} and the bound {sides.bound:.4g} ({details})"


def describe_instance(theorem: Theorem, instance: Instance, values: Mapping[str, float]) -> str:
    """Return the values of the theorem's symbols, the algorithm's options and the problem."""
    names = (theorem.symbol_names | {"n", "T", "gam", choices.NUM_WORKERS}) & values.keys()
    given = [f"{name} = {values[name]:.4g}" for name in sorted(names)]
    for name in _OPTIONS:
        if name not in names and getattr(instance, name) != getattr(Instance, name):
            given.append(f"{name} = {getattr(instance, name)}")
    return "; ".join([", ".join(given), *_problem(instance)])


def _problem(instance: Instance) -> Iterator[str]:
    problem = instance.objective
    if instance.only_averages:
        yield f"X_0 = {_array(instance.models)}"
    elif isinstance(problem, LeastSquares):
        yield f"least squares from 0, with rows {_array(problem.a)} and targets {_array(problem.y)}"
    elif isinstance(problem, PiecewiseQuadratic):
        linear = f" + b_ij x_j, b = {_array(problem.b)}" if problem.b.any() else ""
        yield f"f_i(x) = sum_j a_ij phi(x_j){linear}, a = {_array(problem.a)}"
        yield _profile(problem.profile)
        yield f"x_0 = {_array(problem.x0)}"
        if problem.sigma2:
            yield _noise(problem)


def _profile(profile: Profile) -> str:
    text = "phi(x) = x^2/2"
    if profile.left != profile.right:
        side = "<" if profile.left < profile.right else ">"
        text += f", times {min(profile.left, profile.right):.4g} for x {side} 0"
    if profile.tail != 1:
        text += f", with {profile.tail:g} times the curvature beyond |x| = {profile.width:.4g}"
    return text + (" until it is flat" if profile.tail < 0 else "")


def _noise(problem: PiecewiseQuadratic) -> str:
    size = (problem.sigma2 / problem.d) ** 0.5
    if problem.distribution == CONSTANT:
        return f"each entry of the noise is always {-size:.4g}"
    shape = "is normal"
    if probability := TWO_POINTS.get(problem.distribution):
        shape = f"has two values, the positive one with probability {probability}"
    return f"each entry of the noise {shape}, with mean 0 and standard deviation {size:.4g}"


def _array(array: Floats) -> str:
    """Return nested lists in which a repeated item appears once, as in [3 x [1, 2]]."""
    items = [_array(item) if array.ndim > 1 else f"{item:.4g}" for item in array]
    counted = [(len(list(equal)), item) for item, equal in groupby(items)]
    return f"[{', '.join(f'{count} x {item}' if count > 1 else item for count, item in counted)}]"
