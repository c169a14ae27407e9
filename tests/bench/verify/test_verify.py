"""The theory's trials as mpiddl runs: they equal the recursions, unless the library has a bug.

`make verify-theory` runs all trials, and tests their inequalities.
"""

import json
import pickle
import re
import subprocess
import sys
from dataclasses import dataclass, replace

import numpy as np
import pytest
from rich.console import Console

from bench.harness.jobs import Job, timing_dependent
from bench.verify import _read, execution
from bench.verify.caching import with_cached_decoding
from bench.verify.judging import judge_recursion, relative_errors
from bench.verify.report import TheoremRow, report, table
from bench.verify.runs import FORMS, build, to_trajectory
from bench.verify.selection import SHORT_ROUNDS, select, shortened
from bench.verify.stacking import separable
from bench.verify.summary import trial_counts
from mpiddl.architecture import pairwise
from mpiddl.compression import MessageKey, coding
from mpiddl.compression.error_feedback import ErrorFeedback
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.problems import problem
from mpiddl.problems.nonconvex import NonConvex
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.train import Run
from mpiddl.variant import Variant
from tests.bench.verify.simulated_trials import SPECS, failed, first, library_result
from tests.launcher import environment
from theory.testbed import algorithms
from theory.testbed.measured import CheckResult, Trajectory
from theory.testbed.recursions.simulate import RECURSIONS
from theory.verify.report import TrialResult
from theory.verify.suite import TRIALS

KINDS = {
    (trial.theorem, trial.control and trial.control.description): index
    for index, trial in enumerate(TRIALS)
    if index in SPECS
}


def scale_gradient(patch, factor=1 + 1e-6):
    exact = NonConvex._span_gradient

    def scaled(self, x, out, span):
        exact(self, x, out, span)
        out *= factor

    patch.setattr(NonConvex, "_span_gradient", scaled)


def share_noise(patch):
    normal = SyntheticProblem.normal
    patch.setattr(SyntheticProblem, "normal", lambda self, worker, step: normal(self, 0, step))


def share_masks(patch):
    patch.setattr(MessageKey, "sender_rng", MessageKey.shared_rng)


def round_to_nearest(patch):
    def dither(generator, b, dtype, levels):
        yield np.full(b, levels + 0.5)

    patch.setitem(coding.DITHERS, "exact", dither)


def prefer_one_partner(patch):
    class Lowest:
        def integers(self, high, size):
            return np.zeros(size, int)

    patch.setattr(pairwise, "random_stream", lambda *key: Lowest())


def skip_the_partner(patch):
    patch.setattr("mpiddl.compression.identity._State.decompressed", lambda self: 0.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed_bug", "index"),
    [
        (scale_gradient, first(problem="nc", n=4)),
        (share_noise, first(problem="nc", n=4)),
        (share_masks, first(compressor="randk", n=4, algorithm=algorithms.Synchronous())),
        (round_to_nearest, first(compressor="qsgd", n=4)),
        (prefer_one_partner, first(algorithm=algorithms.Pairwise(), n=4)),
        (skip_the_partner, first(algorithm=algorithms.Pairwise(), n=4)),
    ],
)
def test_a_library_bug_departs_from_the_recursion(monkeypatch, seed_bug, index):
    """Four of these only change which random numbers are drawn."""
    assert library_result(index).ok
    seed_bug(monkeypatch)
    result = library_result(index)
    assert failed(result) == ["recursion"]
    assert result.failure.startswith("the library differs from the recursion")


@pytest.mark.slow
def test_a_late_bug_is_detected_by_a_run_of_whole_length(monkeypatch):
    normal = SyntheticProblem.normal
    period = 4 * SHORT_ROUNDS
    monkeypatch.setattr(SyntheticProblem, "normal", lambda self, i, t: normal(self, i, t % period))
    specs = select(["bsp-convex"])
    index = next(index for index, spec in specs.items() if spec.T > period)
    assert library_result(index).ok
    assert failed(library_result(index, specs[index])) == ["recursion"]


def test_a_negative_control_fails_if_the_library_departs_from_its_recursion(monkeypatch):
    index = KINDS["ef-sgd-nonconvex", "all workers draw the same noise"]
    detected = (CheckResult("independent", 4, 4, 4, 1.0),)
    assert replace(library_result(index), checks=detected).ok
    scale_gradient(monkeypatch)
    assert not replace(library_result(index), checks=detected).ok


def test_a_run_that_differs_from_the_simulator_fails():
    result = library_result(first(n=2), identical=False, difference="the column loss")
    assert failed(result) == ["simulator"]
    assert "the column loss" in result.failure


def test_a_diverged_trial_fails():
    result = library_result(RUN, replace(SPECS[RUN], problem="iso", options={}, lr=1e200, T=4))
    assert not result.ok
    assert failed(result) == ["finished"]


def test_a_missing_array_or_a_nan_is_an_infinite_error():
    ones = np.ones((1, 2, 1, 1))
    expected = Trajectory(ones, ones, ones, residuals=ones)
    errors = relative_errors(Trajectory(1.5 * ones, np.nan * ones, ones), expected)
    assert errors == dict(query_points=0.5, gradients=np.inf, virtual_iterates=0, residuals=np.inf)


def test_the_seed_selects_the_runs_of_the_recursion():
    trial = TRIALS[KINDS["ssp-convex", None]]
    once, again, other = (judge_recursion(trial, seed) for seed in (3, 3, 4))
    assert once == again != other


@pytest.mark.slow
def test_every_theorem_has_trials_and_none_depends_on_timing():
    specs = select()
    assert specs.keys() == SPECS.keys()
    assert {TRIALS[index].theorem for index in specs} == {trial.theorem for trial in TRIALS}
    for spec in specs.values():
        run = build(spec, 0)
        assert run.replay_order is not None or not timing_dependent(run)
        assert run.compute_seconds == 0


def test_trials_run_the_components_of_the_library():
    """Only negative controls replace one; a `UncheckedGraph` graph supplies just the matrix."""
    for index, spec in SPECS.items():
        variant = build(spec, 0).variant
        channel, architecture = variant.channel, variant.architecture
        parts = [
            variant.sync,
            architecture.open,
            channel,
            channel.compressor,
            variant.optimizers.outer,
        ]
        if TRIALS[index].control is None:
            assert all(part.__module__.startswith("mpiddl.") for part in parts), TRIALS[index]
        assert (spec.algorithm == algorithms.Pairwise()) == (architecture.name == "pairwise")


def same_alone_and_stacked(simulated, indices):
    specs = {index: SPECS[index] for index in indices}
    jobs = [
        Job((index, seed), replace(build(SPECS[index], seed), rounds=4), traced=True)
        for index in indices
        for seed in range(2)
    ]
    plan = execution.MergedJobs(specs, jobs)
    assert len(plan.jobs) < len(jobs)
    alone, together = simulated(jobs), plan.outcomes(simulated(plan.jobs))
    return all(
        np.array_equal(recorded, getattr(other, name))
        for key in alone
        for one, other in zip(alone[key].traces, together[key].traces, strict=True)
        for name, recorded in vars(one).items()
    )


SEPARABLE = [index for index, spec in SPECS.items() if separable(spec)]


@pytest.mark.slow
@pytest.mark.parametrize("theorem", sorted({TRIALS[index].theorem for index in SEPARABLE}))
def test_stacking_leaves_every_trace_bitwise_unchanged(simulated, theorem):
    assert same_alone_and_stacked(simulated, [i for i in SEPARABLE if TRIALS[i].theorem == theorem])


@pytest.mark.slow
@pytest.mark.parametrize("compressor", ["topk", "randk", "qsgd"])
def test_caching_leaves_a_run_bitwise_unchanged(simulated, compressor):
    spec = next(spec for spec in SPECS.values() if spec.compressor == compressor)
    run = replace(build(replace(spec, initialization="common"), 1), rounds=4)
    plain = replace(run, problem=problem(spec.problem, spec.n, 1, **spec.options))
    found = simulated([Job(0, plain), Job(1, run), Job(2, with_cached_decoding(run))])
    assert len({outcome.curve["loss"].tobytes() for outcome in found.values()}) == 1


def test_stacking_would_change_top_k(simulated, monkeypatch):
    monkeypatch.setattr(execution, "separable", lambda spec: True)
    index = next(index for index, spec in SPECS.items() if spec.compressor == "topk")
    assert not same_alone_and_stacked(simulated, [index])


def test_the_report_keeps_the_stored_keys_of_a_trial():
    trial = next(one for one in TRIALS if one.control)
    (stored,) = TheoremRow("", None, [TrialResult(trial, (), None)]).as_dict()["mpi"]["controls"]
    assert {"after", "late", "order", "pace"} <= stored["trial"].keys()
    assert stored["trial"]["control"].keys() == {"what", "fails", "run"}


def test_every_algorithm_has_a_form_in_the_library():
    assert FORMS.keys() == RECURSIONS.keys()


@dataclass(frozen=True)
class UndeclaredFeedback(ErrorFeedback):
    """Error feedback that does not declare its residual, so it gets no inner optimizer."""

    has_residual = False


def test_a_decaying_step_size_must_be_applied_before_error_feedback(simulated):
    """Otherwise e holds gradients, and v = x - gam_t mean e jumps when the step changes."""
    inside = Variant.parse("bsp / allreduce / ef+topk:0.2 / whole / sgd:0.5@sqrt")
    outside = replace(
        inside, channel=UndeclaredFeedback(TopK(0.2)), optimizers=Optimizers(None, SGD("0.5@sqrt"))
    )
    steps = 0.5 / np.sqrt(np.arange(1, 22))
    defects = []
    for variant in (inside, outside):
        run = Run(variant, problem("nc", 4, 0), 20)
        (outcome,) = simulated([Job(0, run, traced=True)]).values()
        x = np.vstack((outcome.traces[0].query_points, outcome.traces[0].final_model))
        g = np.mean([trace.gradients for trace in outcome.traces], axis=0)
        if variant is inside:
            e = np.mean([trace.residuals for trace in outcome.traces], axis=0)
        else:
            decoded = np.mean([trace.decompressed for trace in outcome.traces], axis=0)
            e = steps[:, None] * np.vstack((0 * x[0], np.cumsum(g - decoded, axis=0)))
        defects.append(np.abs(np.diff(x - e, axis=0) + steps[:20, None] * g).max())
    assert defects[0] < 1e-15
    assert defects[1] > 1e-2


def test_unknown_components_are_refused():
    spec = SPECS[RUN]
    for change in ({"compressor": "morse"}, {"topology": "knot"}, {"problem": "none"}):
        with pytest.raises(ConfigurationError):
            build(replace(spec, **change), 0).check(spec.n)


def test_arrays_have_the_shapes_of_the_theory_and_start_without_consensus(simulated):
    index = KINDS["gossip-consensus", None]
    spec = SPECS[index]
    found = simulated([Job(seed, build(spec, seed), traced=True) for seed in range(2)])
    recorded = to_trajectory(spec, list(found.values()))
    assert recorded.query_points.shape == recorded.gradients.shape == (2, spec.T, spec.n, 10)
    assert recorded.virtual_iterates.shape == (2, spec.T + 1, 10)
    assert not recorded.gradients.any()
    assert np.ptp(recorded.query_points[:, 0], axis=1).min() > 0


def test_an_invalid_theory_file_is_named(tmp_path):
    path = tmp_path / "theory.json"
    for text in (None, "", "{}}", "[1]", '[{"no": "name"}]'):
        if text is not None:
            path.write_text(text)
        with pytest.raises(ConfigurationError, match=re.escape(str(path))):
            _read(path)
    path.write_text('[{"name": "x"}]')
    assert _read(path) == [{"name": "x"}]


def theory(ok: bool = True) -> dict:
    return {
        "name": "bsp-nonconvex",
        "problems": [] if ok else ["broken on paper"],
        "symbolic": {"derived": True, "steps": [1, 2], "mutants": 3, "noticed": 3},
        "slopes": [{"measured": {"value": -1.0}}],
        "runs": [{"stages": [{"name": "noise", "low": "nan", "limit": 1.0}]}],
        "controls": [{"ok": True}],
    }


def tried(index: int, high: float) -> TrialResult:
    stages = (
        CheckResult("conditions", 0, 0, 0, 0.0),
        CheckResult("independent", high, high, high, 1.0),
    )
    return TrialResult(TRIALS[index], stages, None)


RUN = KINDS["bsp-nonconvex", None]
CONTROL = next(index for (name, what), index in KINDS.items() if name == "bsp-nonconvex" and what)


@pytest.mark.parametrize(
    ("on_paper", "run", "control", "problems"),
    [
        (theory(), 0.9, 8.0, 0),
        (theory(ok=False), 0.9, 8.0, 1),
        (None, 0.9, 8.0, 1),
        (theory(), 1.1, 8.0, 1),
        (theory(), 0.9, 0.9, 1),  # a control that passes is a failure
    ],
)
def test_an_entry_lists_its_failures(on_paper, run, control, problems):
    entry = TheoremRow("bsp-nonconvex", on_paper, [tried(RUN, run), tried(CONTROL, control)])
    assert len(entry.failures) == problems
    assert entry.as_dict()["ok"] is not bool(problems)
    console = Console(width=110, file=open("/dev/null", "w"), record=True)
    console.print(table([entry]))
    assert ("FAILS" in console.export_text()) is bool(problems)


def test_the_table_shows_the_ratios_of_the_bound_and_not_of_a_lemma(capsys):
    on_paper = theory()
    on_paper["symbolic"]["search"] = {"ratio": 0.67}
    on_paper["runs"][0]["stages"].append({"name": "bound", "low": 0.03, "limit": 1.0})
    Console(width=110).print(table([TheoremRow("bsp-nonconvex", on_paper, [tried(RUN, 0.97)])]))

    assert capsys.readouterr().out.splitlines()[-1].split()[3:5] == ["0.67", "0.03"]


def test_the_report_is_written_and_a_theorem_without_runs_fails(tmp_path):
    console = Console(width=110, file=open("/dev/null", "w"))
    assert report(console, tmp_path, {"ranks": 8}, [theory()], [tried(RUN, 0.9)]) == 1
    written = json.loads((tmp_path / "theory-report.json").read_text("utf-8"))
    assert written["machine"] == {"ranks": 8}
    assert {entry["name"] for entry in written["theorems"]} == {t.theorem for t in TRIALS}
    first = next(entry for entry in written["theorems"] if entry["name"] == "bsp-nonconvex")
    assert first["mpi"]["runs"][0]["ok"]
    assert first["theory"]["symbolic"]["derived"]


def test_quick_keeps_one_trial_and_one_control_of_every_theorem():
    def kinds(specs):
        return [(TRIALS[index].theorem, TRIALS[index].control is None) for index in specs]

    quick = select(quick=True)
    assert sorted(kinds(quick)) == sorted(set(kinds(SPECS)))
    assert all(quick[index] == shortened(SPECS[index]) for index in quick)


@pytest.mark.parametrize("quick", [False, True])
def test_the_report_lists_the_checks_that_were_left_out(tmp_path, capsys, quick):
    derived = theory() | ({"slopes": None} if quick else {})
    runs, only = [tried(RUN, 0.9), tried(CONTROL, 8.0)], ["bsp-nonconvex"]
    assert report(Console(width=110), tmp_path, {}, [derived], runs, only, 5 * quick) == 0
    omitted = [
        "mutants and slopes of 1 of 1 theorems",
        "5 of 7 trials and negative controls under MPI",
    ]
    written = json.loads((tmp_path / "theory-report.json").read_text("utf-8"))
    assert written["not_checked"] == (omitted if quick else [])
    assert capsys.readouterr().out.count("not checked") == 2 * quick


def test_an_unknown_theorem_is_refused_beside_known_ones():
    with pytest.raises(ConfigurationError, match="unknown theorem banana:"):
        select(["choco", "banana"])


def test_the_summary_counts_library_runs_and_inequalities_apart():
    differs = CheckResult("recursion", 1, 1, 1, 0.0)
    run = tried(RUN, 0.9)
    results = [run, replace(run, checks=(differs, *run.checks)), tried(CONTROL, 0.9)]
    counts = trial_counts([TheoremRow("bsp-nonconvex", None, results).as_dict()])
    assert [(count.passed, count.total) for count in counts] == [(2, 3), (2, 2), (0, 1)]


@pytest.mark.slow
def test_a_rank_builds_all_runs_without_sympy():
    program = (
        "import pickle, sys\n"
        "from bench.verify import build\n"
        "runs = [build(spec, 0) for spec in pickle.load(sys.stdin.buffer).values()]\n"
        "print(len(runs), 'sympy' in sys.modules)"
    )
    specs = select()
    command = [sys.executable, "-c", program]
    printed = subprocess.check_output(command, input=pickle.dumps(specs), env=environment())
    assert printed.decode().split() == [str(len(specs)), "False"]
