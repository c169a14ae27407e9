"""Test each axiom on runs of every kind of setting for which it is declared.

A sampler tests an axiom on vectors that were made for it. Here the vectors come from a recursion:
if they meet the axiom's side condition, so that a proof could use them, its claim must be true.

The arguments are those with which the catalogue's proofs use the axiom, in any setting.

A pair is tested on one problem, and not on every recursion of its kind. Some reduce to 0 >= 0. The
recursion with stale views has one objective, so a proof about it says nothing about different data.

An axiom without `settings=` applies to averaging, and to each kind with independent noise whose
steps see the whole objective. A new axiom also needs a side condition and a sampler (`samplers`).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple

import numpy as np
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.others import push_sum
from theory.common.positivity import Domain
from theory.common.statistics import t_quantile
from theory.common.weighted_mean import weighted_mean
from theory.proof.axioms import AXIOMS, SIDE_CONDITIONS
from theory.proof.axioms.base import Axiom
from theory.proof.derivation import Proof
from theory.proof.evaluator import TOLERANCE, Evaluator
from theory.proof.facts import Facts, Obligation, ProofError, Scope
from theory.proof.forms import Inequality, Scalar, Vector
from theory.proof.kinds import CORRELATED_NOISE, SettingKind, kind_of
from theory.proof.runs import Array, SimulatedRun, deviation
from theory.proof.setting import SGD, ProofSetting, SymbolDef, gap_at
from theory.statement import Assumption
from theory.testbed.algorithms import PushSum
from theory.verify.check import run_derivation
from theory.verify.uneven_runs import uneven_runs
from theory.verify.witness import generic_runs

COVERAGE = 1 - 1e-8  # of each interval; there are tens of thousands, one per instance and step
# Under these assumptions all workers have one objective; in the second, they sample the same sum.
_ONE_OBJECTIVE = {Assumption.IDENTICAL_OBJECTIVES, Assumption.SMOOTH_LOSSES}
_PUSH_SUM_ASSUMPTIONS = {Assumption.COLUMN_STOCHASTIC, Assumption.PUSH_SUM_WEIGHTS}
_CATALOGUE = tuple(THEOREMS.values())  # as shipped, whatever a program adds or removes
_NOISE = {kind: noise for noise, kind in CORRELATED_NOISE.items()}
# The catalogue has push-sum only without gradients, but a user may prove a theorem with them.
_GRADIENT_PUSH = push_sum.SETTING.extended("sigma2", initialization="common")


class _Use(NamedTuple):
    """An axiom's claim and side condition in a proof, with what gives their names a meaning."""

    claim: Inequality
    condition: Obligation
    setting: ProofSetting
    facts: Facts


def _basic_uses() -> tuple[ProofSetting, Proof]:
    """Use axioms on vectors that every recursion has; the catalogue's often depend on the step."""
    notation = {
        "F*": gap_at("0", lambda r: r.x_star),
        "gv": SymbolDef("grad f_i(v)", lambda r: r.worker_grads(r.virtual)),
        "s": SymbolDef("y~ / sqrt(phi)", lambda r: deviation(r.query) / np.sqrt(r.phi)),
        "P s": SymbolDef("P y~ / sqrt(phi)", lambda r: r.mix(deviation(r.query)) / np.sqrt(r.phi)),
    }
    gap, no_gap = map(Scalar, ("F", "F*"))
    h, z = map(Vector.mean, ("h", "zv"))
    g, g_v, g_star, xi, x, mixed = map(Vector.stack, ("g", "gv", "g*", "xi", "x", "W x"))
    arguments = {
        "descent convex_lower": (gap, no_gap, h, -z),
        "convex_gap strong_convex_gap convex_smooth_gap": (gap, h, z),
        "interpolation": (gap, no_gap, h, 0 * h, -z),
        "smooth cocoercive strongly_cocoercive expansive_gradient": (h, z),
        "smooth_on_average": (g_v - g_star, z),
        "smooth_gap_on_average": (gap, g_v - g_star),
        "expected_smoothness": (Scalar("mean_i f(x_i) - f*"), g - g_star),
        "sampling_variance": (g + xi, g, Scalar("noise")),
        "nonexpansive_mixing nonexpansive_deviation": (x, mixed),
        "push_sum_contraction": (Vector.stack("s"), Vector.stack("P s")),
        "young": (h, z, sp.S.Half),
        "minkowski": (Vector.mean("sum"), h + z),
        "exponential": (-sp.S.Half,),
    }

    proof = Proof(Domain())
    for names, values in arguments.items():
        for name in names.split():
            proof.axiom(name, *values)
    return SGD.extended(notation=notation), proof


@cache
def _uses() -> dict[str, list[_Use]]:
    """Return the uses of each axiom."""
    proofs = [_basic_uses()]
    for theorem in _CATALOGUE:
        assert theorem.setting is not None
        proofs.append((theorem.setting, run_derivation(theorem, theorem.cases[0])[0]))

    uses: dict[str, list[_Use]] = {}
    for setting, proof in proofs:
        for condition in proof._facts.obligations:
            line = proof._facts.lines[condition.line - 1]
            if line.label in AXIOMS and isinstance(line.claim, Inequality):
                uses.setdefault(line.label, []).append(
                    _Use(line.claim, condition, setting, proof._facts)
                )
    return uses


def _recursions(kind: SettingKind) -> Iterator[tuple[ProofSetting, SimulatedRun]]:
    """Yield the catalogue's recursions that have this kind with some noise, each with a run."""
    settings = [theorem.setting for theorem in _CATALOGUE if theorem.setting]
    settings.sort(key=lambda x: -len(x.parameters))  # most mechanisms first
    seen = []
    for setting in [*settings, _GRADIENT_PUSH]:
        if (setting.trial_fields, set(setting.parameters)) in seen:
            continue
        seen.append((setting.trial_fields, set(setting.parameters)))

        run = _generic_run(setting)
        trial = replace(run.trial, noise=_NOISE.get(kind, run.trial.noise))
        if kind_of(trial, identical=kind is SettingKind.WEIGHTED_IID) is kind:
            yield setting, replace(run, trial=trial)


@cache
def _generic_run(setting: ProofSetting) -> SimulatedRun:
    return generic_runs(setting, False)[0]


def _terms(use: _Use, runs: Sequence[SimulatedRun]) -> Array | None:
    """Return the claim's terms as (term, seed, ..., step), or None if no proof could use it."""
    first = Evaluator(use.setting, use.facts, runs[0])
    first.line = use.condition.line
    form = use.claim.form.terms
    try:
        coefficients = [first(coefficient) for coefficient in form.values()]
        if not SIDE_CONDITIONS[use.condition.name].holds(first, *use.condition.arguments):
            return None
        if all(first.equal(atom, 0) for atom in form):
            runs = runs[:2]  # the claim is 0 >= 0, as for a delay in a recursion without one
        evaluators = (Evaluator(use.setting, use.facts, run) for run in runs)
        atoms = np.array([np.broadcast_arrays(*map(ev, form)) for ev in evaluators])
    except ProofError, KeyError, ValueError, NotImplementedError:
        return None  # this recursion lacks one of its names or constants

    products = [c * atoms[:, index] for index, c in enumerate(coefficients)]
    terms = np.array(products)
    terms = terms[..., : first.steps, 0, 0]
    if use.facts.lines[use.condition.line - 1].scope is Scope.WEIGHTED_AVERAGE:
        return weighted_mean(terms, runs[0].values)[..., None]
    return terms


def _holds(axiom: Axiom, terms: Array) -> bool:
    """Return whether the claim holds in expectation: on average, and if it must, at each step."""
    slack = terms.sum(axis=0)
    on_average = _passes_t_test(slack.mean(axis=-1, keepdims=True), axiom.equality)
    return on_average and (axiom.averaged or _passes_t_test(slack, axiom.equality))


def _passes_t_test(slack: Array, equality: bool) -> bool:
    """Return whether every mean over the seeds may be >= 0, or = 0 with `equality`."""
    # A step's own variance is too small if no run drew a rare outcome, such as the first worker.
    variance = slack.var(axis=0, ddof=1)
    variance = np.maximum(variance, variance.mean())
    half_width = t_quantile(len(slack), COVERAGE) * np.sqrt(variance / len(slack))

    mean = slack.mean(axis=0)
    violation = np.abs(mean) if equality else -mean
    return bool((violation <= half_width + TOLERANCE).all())


def _instances(axioms: Sequence[Axiom], kind: SettingKind) -> Iterator[tuple[Axiom, Array]]:
    """Yield the terms of instances of each axiom, until one of them says more than 0 >= 0."""
    is_informative: dict[str, bool] = {}
    for setting, generic in _recursions(kind):
        runs = cache(partial(uneven_runs, generic))
        is_psd = np.linalg.eigvalsh(generic.matrices[0]).min() >= -TOLERANCE
        for axiom in axioms:
            applies = is_psd or Assumption.PSD_MIXING not in axiom.assumptions
            if axiom.assumptions & _PUSH_SUM_ASSUMPTIONS:
                applies = isinstance(generic.trial.algorithm, PushSum)
            if not applies or is_informative.get(axiom.name):
                continue

            # Prefer the proofs about this recursion. Borrow from others only for a first instance.
            uses = _uses().get(axiom.name, [])
            candidates = [use for use in uses if use.setting.recursion == setting.recursion]
            if axiom.name not in is_informative:
                candidates += uses

            identical = kind is SettingKind.WEIGHTED_IID or bool(axiom.assumptions & _ONE_OBJECTIVE)
            for use in candidates:
                if (terms := _terms(use, runs(identical))) is not None:
                    is_informative[axiom.name] = np.abs(terms).max() > TOLERANCE
                    yield axiom, terms
                    break


def _is_declared(axiom: Axiom, kind: SettingKind) -> bool:
    """Return whether `axiom` must hold in `kind`.

    One that omits `settings=` may be about gradients, so averaging counts only if it is used there.
    """
    if kind is SettingKind.AVERAGING and axiom.settings is Axiom.settings:
        trials = (_generic_run(use.setting).trial for use in _uses().get(axiom.name, []))
        return any(kind_of(trial, identical=False) is kind for trial in trials)
    return kind in axiom.settings


def declaration_failures(axioms: Iterable[Axiom] | None = None) -> list[str]:
    """Test `axioms`, or all, in each of their settings; a pair without an instance fails too."""
    axioms = list(AXIOMS.values() if axioms is None else axioms)
    failures = []
    for kind in SettingKind:
        declared = [axiom for axiom in axioms if _is_declared(axiom, kind)]
        verdicts: dict[str, list[bool]] = {axiom.name: [] for axiom in declared}
        for axiom, terms in _instances(declared, kind):
            verdicts[axiom.name].append(_holds(axiom, terms))

        for name, holds in verdicts.items():
            if not holds:
                failures.append(f"axiom {name} is declared but has no instance for {kind.value}")
            elif not all(holds):
                failures.append(f"axiom {name} is violated on runs of {kind.value}")
    return failures
