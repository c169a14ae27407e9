"""Judge a trial with other constants or other runs than its own, and measure its runs."""

from dataclasses import dataclass, field

from theory.proof.runs import sq_norm
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.measures import AllRuns
from theory.verify.stages import evaluate


@dataclass(frozen=True)
class _Claiming(Trial):
    claims: dict = field(default_factory=dict)

    def values(self, oracle=None):
        return super().values(oracle) | self.claims


def checks(trial, trajectory=None, **claims):
    found = evaluate(_Claiming(**vars(trial), claims=claims), trajectory=trajectory)
    return {check.name: check for check in found}


def broken(trial, trajectory=None, **claims):
    return {name for name, check in checks(trial, trajectory, **claims).items() if not check.ok}


def all_runs(trial):
    return AllRuns(trial, trial.oracle(), simulate(trial), trial.values())


def squares(vectors):
    """Return the squared norms, averaged over the workers, by seed and step."""
    return sq_norm(vectors)[..., 0, 0]


def perturbation(runs):
    return squares(runs.query - runs.virtual)
