"""The sequence of `bench rule`. Rank 0 reads the file, and every rank executes its text."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

import numpy as np
lazy from rich.console import Console

from bench.harness.header import print_header
from bench.harness.root import communicator, exclusive_folder, from_root, require_folder
from bench.harness.sources import shared_sources
from bench.inputs import plugins
from bench.options.arguments import read_sharding
from bench.options.data import read_problems
from bench.output.console import Progress
from bench.output.ownership import Signature, json_keys, page_title
from bench.output.status import Status
from bench.predictions.tables import build_problem, default_specs
from bench.run.command import with_folder
from mpiddl.errors import ConfigurationError
from mpiddl.system.lazy import variables_of
from mpiddl_extras.rules.commands.rule.options import RuleOptions
from mpiddl_extras.rules.runs import comparison
from mpiddl_extras.rules.runs.candidates import (
    Candidate,
    candidates,
    names_shipped_rule,
    swept_workers,
)
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.loading import (
    SURVEY,
    Graphs,
    bsp_rule,
    make_rule,
    require_valid,
    rules_of,
)
from mpiddl_extras.rules.runs.named import (
    NamedRule,
    named_rule_on,
    names_variant,
    require_own_parts,
)
from mpiddl_extras.rules.runs.setting import (
    STEPS,
    Setting,
    chosen_options,
    default_workers,
    usual_step_size,
)
from mpiddl_extras.rules.runs.sweep_check import require_used_sweep
from mpiddl_extras.rules.runs.training import Training, train
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.runtime.state import StateUsage
lazy from mpiddl.problems import Problem
lazy from mpiddl_extras.rules.commands.rule.incomplete import (
    collect,
    save_analyses,
    save_comparison,
)
lazy from mpiddl_extras.rules.commands.rule.output import Report
lazy from mpiddl_extras.rules.runs.budget import Budget
lazy from mpiddl_extras.rules.runs.result import analyse
lazy from mpiddl_extras.rules.runs.scoring import Curves

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator
    from mpiddl_extras.rules.runs.result import RuleAnalysis

MAX_COMPARED_WORKERS = 16  # with more, "which one when" takes too long
UNTIMED_RULE = "stale_sgd"  # "which one when" leaves it out, since a stale read saves no time
RULES_PER_CORE = 8  # analysed at a time: enough to balance the load, few enough for the memory
PROGRESS_TAG = 1  # uncounted collectives use tag 0
PROGRESS_INTERVAL = 0.1  # seconds between polls, which leaves the cores to the analyses
ANALYSIS_FILES = dict.fromkeys(
    ("rules.json", "rules.incomplete.json"), json_keys("rule verdict max_step_size noise_floor")
)
COMPARISON_FILES = {
    **dict.fromkeys(
        ("comparison.json", "comparison.incomplete.json"), json_keys("rows rule verdict quantity")
    ),
    **dict.fromkeys(
        ("comparison.csv", "comparison.incomplete.csv"), Signature(("rule,step_size,",))
    ),
    "comparison.pdf": Signature(("Matplotlib",), beside="comparison.json"),
}


class _Finding(NamedTuple):
    analysis: RuleAnalysis
    times: list[list[comparison.Cost]]  # for "which one when", or empty


class _Job(NamedTuple):
    setting: Setting
    rules: list[UserRule]
    experiment: Experiment | None  # if the rules are compared
    notices: Sequence[str]  # about the data
    notes: Sequence[str]  # about the name that stands in the place of a file


def rule(options: RuleOptions) -> None:
    """Run and analyse the rules; collective. Rank 0 exits with code 1 if one of them fails."""
    with ExitStack() as until_saved:
        _run(options, until_saved)


def _run(options: RuleOptions, until_saved: ExitStack) -> None:
    with communicator() as comm:
        until_saved.enter_context(exclusive_folder(comm, options.out))
        require_folder(comm, options.out, {"report.html": page_title("mpiddl bench rule")})
        setting, rules, experiment, notices, notes = _load(comm, options)
        require_folder(comm, options.out, COMPARISON_FILES if experiment else ANALYSIS_FILES)

        console, _ = print_header(comm)
        out = with_folder(comm, options, console, until_saved).out
        report = None
        if comm.rank == 0:
            report = Report(console, notices)

        if experiment:
            curves, gap = _tune_all(comm, console, experiment, options.target, out)
            if report is not None:
                report.comparison(experiment, curves, gap, out)
            return

        if report is not None:
            report.setting(setting, simulated=bool(options.simulated_workers))
            if options.file and (options.target is not None or options.runs):
                report.paragraph(
                    "notice: --target and --runs belong to a comparison: add --against"
                )
        pending = _analyse_all(comm, console, options, setting, rules, notes)
        if comm.rank != 0 or out is None:
            findings = list(pending)
        else:
            findings = collect(
                pending, lambda found: save_analyses(out, (one.analysis for one in found))
            )

    if report is not None:
        _report_findings(report, options, setting, findings, out)


def _winners_target(options: RuleOptions, setting: Setting) -> float | None:
    """Return the target of "which one when", or None if that table is not made."""
    if options.file or not setting.task or not 1 < setting.problem.workers <= MAX_COMPARED_WORKERS:
        return None
    return options.target or comparison.TARGET * setting.initial_gap


def _analyse_all(
    comm: MPICommunicator,
    console: Console,
    options: RuleOptions,
    setting: Setting,
    rules: Sequence[UserRule],
    notes: Sequence[str],
) -> Iterator[_Finding]:
    """Print and yield each rule's finding on rank 0; collective."""
    ranks = None if options.simulated_workers or comm.size == 1 else comm
    baseline = None
    if setting.task is None:
        run_bsp = partial(train, bsp_rule(setting), setting, ranks)
        baseline = comm.allgather(run_bsp())[0] if ranks else from_root(comm, run_bsp)

    study = partial(
        _study,
        setting=setting,
        baseline=baseline,
        target=_winners_target(options, setting),
        seconds=options.budget,
        shows_status=comm.rank == 0,
    )
    with Progress(console if len(rules) > 1 else None) as progress:
        trainings = _train_under_mpi(ranks, rules, setting, progress)
        for finding in _share_out(comm, study, rules, trainings, progress):
            finding.analysis.notes = notes
            progress.clear()
            console.print(finding.analysis.summary(), markup=False, soft_wrap=True)
            yield finding


def _report_findings(
    report: Report,
    options: RuleOptions,
    setting: Setting,
    findings: list[_Finding],
    out: Path | None,
) -> None:
    """Print and save the tables, and exit with code 1 if a rule has failed."""
    analyses = [finding.analysis for finding in findings]
    report.results(analyses)

    if options.file is None and setting.task:
        timed = [finding for finding in findings if finding.analysis.rule != UNTIMED_RULE]
        report.winners(
            analyses=[finding.analysis for finding in timed],
            times=[finding.times for finding in timed],
            target=_winners_target(options, setting),
        )

    if out is not None:
        report.save(out, analyses)
    if any(analysis.failed for analysis in analyses):
        raise SystemExit(1)


def _compares(options: RuleOptions) -> bool:
    return options.against is not None or bool(options.swept_options)


def _tune_all(
    comm: MPICommunicator,
    console: Console | None,
    experiment: Experiment,
    target: float | None,
    out: Path | None,
) -> tuple[list[Curves], float]:
    """Return the tuned curves, which only rank 0 gets, and the gap of the target; collective."""
    from_root(comm, experiment.require_runnable)
    gap = from_root(comm, partial(experiment.target_gap, target))
    from_root(comm, partial(require_used_sweep, experiment, gap))
    rules = experiment.rules
    indices = {rule.name: index for index, rule in enumerate(rules)}

    def tune(rule: UserRule, _: Training | None) -> Curves:
        index = indices[rule.name]
        require_valid(rule, experiment.settings[index])  # this rank learns about its state
        with Status("comparison", overwrites=comm.rank == 0) as status:
            return experiment.tuned_curves(index, gap, status)

    with Progress(console) as progress:
        pending = _share_out(comm, tune, rules, [None] * len(rules), progress)
        if comm.rank != 0 or out is None:
            return list(pending), gap
        return collect(pending, partial(save_comparison, out, experiment, gap)), gap


def _result_or_error[T](function: Callable[[], T]) -> T | ConfigurationError:
    try:
        return function()
    except ConfigurationError as error:
        return error


def _unless_any_failed[T](comm: MPICommunicator, outcome: T | ConfigurationError) -> T:
    """Return this rank's result, or raise the first error of any rank on all; collective."""
    own_failure = str(outcome) if isinstance(outcome, ConfigurationError) else ""
    if failure := next(filter(None, comm.allgather(own_failure)), ""):
        raise ConfigurationError(failure)
    return cast(T, outcome)


def _on_every_rank[T](comm: MPICommunicator, function: Callable[[], T]) -> T:
    """Return this rank's result; a ConfigurationError on any rank is raised on all; collective."""
    return _unless_any_failed(comm, _result_or_error(function))


def _load(comm: MPICommunicator, options: RuleOptions) -> _Job:
    """Return what the options ask for; collective.

    The file runs first, since it may register the problem or a compressor.
    """
    is_named = from_root(comm, partial(names_shipped_rule, options.file))
    if not is_named:
        path = options.file or SURVEY
        text = from_root(comm, partial(plugins.read_source, path))
        module = _on_every_rank(comm, partial(plugins.execute, path, text))

    variants = len(default_specs(linear=True, quick=False))  # allow for the memory of a default run
    (source,) = shared_sources(comm, partial(read_problems, options, variants=variants))
    if options.features and isinstance(source, str):
        raise ConfigurationError("--features describes a data file: add --problem FILE")
    sharding = from_root(comm, partial(read_sharding, options.sharding))
    workers = options.simulated_workers or comm.size
    if _compares(options) and comm.size == 1 and not options.simulated_workers:
        workers = default_workers(sharding)
    _refuse_misplaced_options(options)

    def problem_for(workers: int) -> Problem:
        choose = partial(
            chosen_options,
            source,
            workers,
            sharding,
            batch=options.batch_size,
            ridge=options.ridge,
            penalty=options.penalty,
        )
        choices = from_root(comm, choose)
        build = partial(build_problem, source, workers, options.seed, **choices)
        return _on_every_rank(comm, build)

    problem = problem_for(workers)
    named, against = from_root(comm, partial(_named_rules, options, problem, is_named))
    step_size = options.step_size or (named.step_size if named else None)
    step_size = step_size or from_root(comm, partial(usual_step_size, problem))
    setting = Setting(
        problem,
        step_size,
        options.steps or STEPS,
        metric=options.metric or Setting.metric,
        cost=options.cost or Setting.cost,
        seed=options.seed,
        rank_by=options.rank_by or Setting.rank_by,
        weighting=options.weighting or Setting.weighting,
    )
    if len(set(comm.allgather(setting.fingerprint))) > 1:
        raise ConfigurationError(
            f"the ranks have different initial models for {problem.name}: seed it, as with "
            "torch.manual_seed(0)"
        )

    functions = {named.name: named.function} if named else variables_of(vars(module))

    def find_rules() -> tuple[Graphs, dict[str, StateUsage]]:
        graphs = Graphs(options.graph)
        if named:
            found = [make_rule(named.name, named.function, setting, graphs, options.compressor)]
            require_valid(found[0], setting)
        elif options.against and not options.file:
            found = []
        else:
            found = rules_of(
                module, setting, graphs, options.compressor, has_baselines=bool(options.against)
            )
        return graphs, {rule.name: rule.usage for rule in found}

    graphs, usages = from_root(comm, find_rules)
    rules = []
    for name, usage in usages.items():
        untried = make_rule(name, functions[name], setting, graphs, options.compressor)
        rules.append(replace(untried, usage=usage))  # with what rank 0 has learnt about its state

    experiment = None
    if _compares(options):
        rows = _candidates(options, [] if named else rules, [named, *against] if named else against)
        experiment = Experiment.of(
            rows, setting, problem_for, options.runs, graphs, options.compressor
        )
    notes = named.notes_at(options.step_size) if named else ()
    notices = () if isinstance(source, str) else (source.description, *source.notices)
    return _Job(setting, rules, experiment, notices, notes)


def _named_rules(
    options: RuleOptions, problem: Problem, is_named: bool
) -> tuple[NamedRule | None, list[NamedRule]]:
    """Return the rule whose name stands in the place of a file, if any, and those of --against."""

    def resolved(name: str) -> NamedRule:
        workers = swept_workers(_sweep(options)) if names_variant(name) else ()
        return named_rule_on(problem, name, options.graph, options.compressor, workers)

    named = resolved(str(options.file)) if is_named else None
    against = [resolved(name) for name in options.against or ()]
    if named or not options.file:
        require_own_parts(
            [named, *against] if named else against, options.graph, options.compressor
        )
    return named, against


def _refuse_misplaced_options(options: RuleOptions) -> None:
    """Raise ConfigurationError for an option of an analysis in a comparison, or the reverse."""
    if _compares(options):
        if options.step_size:
            raise ConfigurationError(
                "each rule gets its own best step size: leave out --step-size, or use --sweep "
                "lr=A,B"
            )
    elif options.metric or options.cost:
        raise ConfigurationError("--metric and --cost belong to a comparison: add --against")
    elif options.rank_by or options.weighting:
        raise ConfigurationError("--rank-by and --weighting belong to a comparison: add --against")


def _sweep(options: RuleOptions) -> dict[str, list[object]]:
    sweep: dict[str, list[object]] = {}
    for option, values in options.swept_options:
        sweep.setdefault(option, []).extend(values)
    return sweep


def _candidates(
    options: RuleOptions, rules: Sequence[UserRule], named: Sequence[NamedRule]
) -> list[Candidate]:
    """Return the rows of a comparison, given the rules of the file and those that are `named`."""
    of_file = [(rule.name, rule.function) for rule in rules]
    by_name = [(rule.name, rule) for rule in named]
    rows = candidates([*of_file, *by_name], _sweep(options))
    if options.simulated_workers and rows[0].workers:
        raise ConfigurationError("the sweep sets the number of workers: leave out --workers")
    return rows


def _rules_at_once(comm: MPICommunicator) -> int:
    cores = round(comm.size / comm.ranks_per_core) if comm.size > 1 else 1
    return min(comm.size, RULES_PER_CORE * cores)


def _train_under_mpi(
    comm: MPICommunicator | None, rules: Sequence[UserRule], setting: Setting, progress: Progress
) -> Sequence[Training | None]:
    """Run each rule on all ranks of `comm`, if any; collective. Only rank 0 gets the runs."""
    if comm is None:
        return [None] * len(rules)
    progress.stage("MPI runs", len(rules))
    trainings = []
    for rule in rules:
        trainings.append(train(rule, setting, comm))
        progress.advance()
        progress.estimate()
    return trainings


def _share_out[T](
    comm: MPICommunicator,
    study: Callable[[UserRule, Training | None], T],
    rules: Sequence[UserRule],
    trainings: Sequence[Training | None],
    progress: Progress,
) -> Iterator[T]:
    """Study each rule on one rank, and yield the findings in order on rank 0; collective."""
    at_once = from_root(comm, partial(_rules_at_once, comm))
    # If it can be spared, rank 0 only shows the progress.
    first_rank = 1 if 1 < len(rules) and at_once < comm.size else 0
    progress.stage("rules", len(rules))

    for first in range(0, len(rules), at_once):
        wave = slice(first, first + at_once)
        rule_by_rank = dict(enumerate(rules[wave], first_rank))
        training_by_rank = dict(enumerate(trainings[wave], first_rank))
        training = comm.scatter([training_by_rank.get(rank) for rank in range(comm.size)])

        outcome = None
        if comm.rank in rule_by_rank:
            outcome = _result_or_error(partial(study, rule_by_rank[comm.rank], training))
        _show_progress(comm.uncounted(), list(rule_by_rank), progress)

        # The findings before a failed rule are still saved.
        for finding in filter(None, comm.gather(outcome) or ()):
            if isinstance(finding, ConfigurationError):
                break
            yield finding
        _unless_any_failed(comm, outcome)


def _show_progress(comm: MPICommunicator, ranks: list[int], progress: Progress) -> None:
    """Advance the progress on rank 0 as each of `ranks` gets here."""
    pending = []
    if comm.rank == 0:
        progress.advance(ranks.count(0))
        pending = [comm.irecv(np.empty(1), rank, PROGRESS_TAG) for rank in ranks if rank]
    elif comm.rank in ranks:
        pending = [comm.isend(np.zeros(1), 0, PROGRESS_TAG)]
    progress.estimate()

    while pending:
        comm.sleep_if_idle(PROGRESS_INTERVAL)
        finished = sum(request.done for request in pending)
        pending = [request for request in pending if not request.done]
        progress.advance(finished)
        if finished:
            progress.estimate()


def _study(
    rule: UserRule,
    training: Training | None,
    setting: Setting,
    baseline: Training | None,
    target: float | None,
    seconds: float | None,
    shows_status: bool,
) -> _Finding:
    """Analyse a rule. Ranks that get none never import SymPy."""
    with Status(rule.name) as status:
        budget = Budget(setting.problem.workers, seconds, status if shows_status else str)
        analysis = analyse(rule, setting, training, baseline, budget, proves=True)
    if target is None or rule.name == UNTIMED_RULE:
        return _Finding(analysis, [])
    return _Finding(analysis, comparison.times_to_target(rule, setting, target))
