"""The theory's trials as mpiddl runs: correct runs pass, and negative controls fail."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, fields, replace

import numpy as np
import pytest
from rich.console import Console

from bench.commands.verify import _comparison_lines, _jobs, _judge, _read, _specs, execution
from bench.commands.verify.caching import with_cached_decoding
from bench.commands.verify.report import TheoremRow, report, table
from bench.commands.verify.runs import build, to_trajectory
from bench.commands.verify.spec import TrialSpec
from bench.commands.verify.stacking import separable
from bench.harness.jobs import Job, timing_dependent
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.error_feedback import ErrorFeedback
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.problems import problem
from mpiddl.problems.nonconvex import NonConvex
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.empirical.measured import CheckResult
from theory.empirical.suite import TRIALS
from theory.report import TrialResult

SPECS = _specs()
SEEDS = 3
KINDS = {
    (trial.theorem, trial.control and trial.control.description): index
    for index, trial in enumerate(TRIALS)
    if index in SPECS
}


def covering_trials(specs):
    """Yield the shortest trials that cover all settings; `make verify-theory` runs all."""
    known = set()
    for index, spec in sorted(specs.items(), key=lambda item: item[1].n * item[1].T):
        values = {field.name: getattr(spec, field.name) for field in fields(TrialSpec)}
        values |= {"options": None, "topology": spec.topology.partition(",")[0]}
        parts = {
            (name, value if isinstance(value, str) or value in (None, 0, 1, 2) else "more")
            for name, value in values.items()
        }
        if not parts <= known:
            yield index
        known |= parts


CHOSEN = [
    *covering_trials({index: spec for index, (spec, _) in SPECS.items() if spec.staleness is None})
]


@pytest.mark.sampled(most=12)
@pytest.mark.parametrize("index", CHOSEN, ids=lambda i: f"{TRIALS[i].theorem}-{i}")
def test_a_trial_passes_all_stages_and_a_control_fails_its_own(simulated, index):
    spec, _ = SPECS[index]
    jobs = [Job((index, seed), build(spec, seed), traced=True) for seed in range(SEEDS)]
    (tried,) = _judge({index: (spec, SEEDS)}, simulated(jobs))
    assert tried.ok, tried.checks


@pytest.mark.parametrize("factor", [0.97, 1.03])
def test_a_scaled_gradient_is_detected(simulated, monkeypatch, factor):
    """A noiseless trial reveals an error that noise would hide."""
    exact = NonConvex._span_gradient

    def scaled(self, x, out, span):
        exact(self, x, out, span)
        out *= factor

    index = next(
        i for i, (s, _) in SPECS.items() if s.problem == "nc" and s.options.get("sigma2") == 0
    )
    spec, _ = SPECS[index]
    jobs = [Job((index, seed), build(spec, seed), traced=True) for seed in range(SEEDS)]
    monkeypatch.setattr(NonConvex, "_span_gradient", scaled)
    (tried,) = _judge({index: (spec, SEEDS)}, simulated(jobs))
    assert "noise" in [stage.name for stage in tried.checks if not stage.ok]


def test_a_run_that_differs_from_the_simulator_is_named(simulated):
    index = KINDS["gossip-consensus", None]
    (outcome,) = simulated([Job(0, build(SPECS[index][0], 0))]).values()
    same = replace(outcome, same=True)
    lines = _comparison_lines({0: same, 1: same, 2: outcome})  # the last did not run under MPI
    assert lines == [
        "2 of 2 MPI runs are bitwise identical to the simulator",
        "1 runs with additional seeds were only simulated",
    ]
    lines = _comparison_lines({0: same, 1: replace(outcome, same=False, differs="the column loss")})
    assert lines[0].startswith("1 of 2")
    assert "the column loss" in lines[1]


def test_every_theorem_has_trials_and_every_trial_can_be_built():
    assert {TRIALS[index].theorem for index in SPECS} == {trial.theorem for trial in TRIALS}
    for spec, seeds in SPECS.values():
        assert seeds >= 2
        run = build(spec, 0)
        run.check(spec.ranks)
        one_by_one = run.variant.architecture.has_servers or spec.gossip == "pairs"
        assert (sum(run.worker_rounds) if one_by_one else run.rounds) * spec.H >= spec.T


def test_trials_run_the_components_of_the_library():
    """Only negative controls replace one; a `UncheckedGraph` graph supplies just the matrix."""
    for index, (spec, _) in SPECS.items():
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
        assert (spec.gossip == "pairs") == (architecture.name == "pairwise")


def test_a_pairwise_trial_detects_a_partner_that_does_not_average(simulated, monkeypatch):
    index = KINDS["adpsgd-sync", None]
    specs = {index: (SPECS[index][0], 2)}
    assert _judge(specs, simulated(_jobs(specs, 0)))[0].ok
    monkeypatch.setattr(CompressorState, "decompressed", lambda self: 0.0)
    (tried,) = _judge(specs, simulated(_jobs(specs, 0)))
    assert "identity" in [stage.name for stage in tried.checks if not stage.ok]


def test_a_diverged_trial_fails(simulated):
    specs = {RUN: (replace(SPECS[RUN][0], problem="iso", options={}, lr=1e200, T=4), 2)}
    (tried,) = _judge(specs, simulated(_jobs(specs, 0)))
    assert not tried.ok
    assert [stage.name for stage in tried.checks] == ["divergence"]


def same_alone_and_stacked(simulated, indices):
    specs = {index: (SPECS[index][0], 2) for index in indices}
    jobs = [replace(job, run=replace(job.run, rounds=4)) for job in _jobs(specs, 0)]
    plan = execution.MergedJobs(specs, jobs)
    assert len(plan.jobs) < len(jobs)
    alone, together = simulated(jobs), plan.outcomes(simulated(plan.jobs))
    return all(
        np.array_equal(recorded, getattr(other, name))
        for key in alone
        for one, other in zip(alone[key].traces, together[key].traces, strict=True)
        for name, recorded in vars(one).items()
    )


SEPARABLE = [index for index, (spec, _) in SPECS.items() if separable(spec)]


@pytest.mark.sampled(most=5)
@pytest.mark.parametrize("theorem", sorted({TRIALS[index].theorem for index in SEPARABLE}))
def test_stacking_leaves_every_trace_bitwise_unchanged(simulated, theorem):
    assert same_alone_and_stacked(simulated, [i for i in SEPARABLE if TRIALS[i].theorem == theorem])


@pytest.mark.parametrize("compressor", ["topk", "randk", "qsgd"])
def test_caching_leaves_a_run_bitwise_unchanged(simulated, compressor):
    spec = next(spec for spec, _ in SPECS.values() if spec.compressor == compressor)
    run = replace(build(replace(spec, initialization="common"), 1), rounds=4)
    plain = replace(run, problem=problem(spec.problem, spec.n, 1, **spec.options))
    found = simulated([Job(0, plain), Job(1, run), Job(2, with_cached_decoding(run))])
    assert len({outcome.curve["loss"].tobytes() for outcome in found.values()}) == 1


def test_stacking_would_change_top_k(simulated, monkeypatch):
    monkeypatch.setattr(execution, "separable", lambda spec: True)
    index = next(index for index, (spec, _) in SPECS.items() if spec.compressor == "topk")
    assert not same_alone_and_stacked(simulated, [index])


def test_every_trial_runs_under_mpi_with_all_seeds_if_timing_dependent():
    jobs = _jobs(SPECS, 0)
    assert {job.key[0] for job in jobs if job.mpi} == set(SPECS)
    for job in jobs:
        assert job.mpi == (
            job.key[1] == 0 or (timing_dependent(job.run) and job.run.replay_order is None)
        )
    assert any(timing_dependent(job.run) and job.key[1] for job in jobs)


def test_the_report_keeps_the_stored_keys_of_a_trial():
    trial = next(one for one in TRIALS if one.control)
    (stored,) = TheoremRow("", None, [TrialResult(trial, (), None)]).as_dict()["mpi"]["controls"]
    assert {"after", "late", "order", "pace"} <= stored["trial"].keys()
    assert stored["trial"]["control"].keys() == {"what", "fails", "run"}


def test_a_spec_holds_only_plain_values():
    for spec, _ in SPECS.values():
        for field in fields(TrialSpec):
            value = getattr(spec, field.name)
            assert isinstance(value, int | float | str | dict | type(None)), field.name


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
    spec, _ = SPECS[CHOSEN[0]]
    for change in ({"compressor": "morse"}, {"topology": "knot"}, {"problem": "none"}):
        values = {field.name: getattr(spec, field.name) for field in fields(TrialSpec)} | change
        with pytest.raises(ConfigurationError):
            build(TrialSpec(**values), 0).check(spec.ranks)


def test_arrays_have_the_shapes_of_the_theory_and_start_without_consensus(simulated):
    index = KINDS["gossip-consensus", None]
    spec, _ = SPECS[index]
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
    stages = (CheckResult("conditions", 0, 0, 0, 0.0), CheckResult("noise", high, high, high, 1.0))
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

    quick = _specs(quick=True)
    assert sorted(kinds(quick)) == sorted(set(kinds(SPECS)))
    assert all(quick[index] == SPECS[index] for index in quick)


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
