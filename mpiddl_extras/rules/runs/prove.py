"""`mpiddl.prove_rule`. A proof is a Lyapunov function V, which three steps find.

The tracer calls the rule on symbolic vectors, and gets one round as instructions with exact
factors. The checker turns those into the inequalities that V must meet. The prover bisects for the
largest step size, and solves a semidefinite program for each attempt.
"""

import shlex
from collections.abc import Mapping
from dataclasses import replace
from fractions import Fraction
from functools import partial
from math import inf, isnan, nan
from numbers import Real
from typing import Any

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.rules import survey
from mpiddl.system.validation import (
    MAX_SIMULATED_RANKS,
    require_at_most,
    require_integer,
    require_number,
)
from mpiddl_extras.rules.checker.errors import NoProofError, RejectedError
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.facts import Assumptions
from mpiddl_extras.rules.prover import saved
from mpiddl_extras.rules.prover.descent.search import find_descent_certificate
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion, SublinearConvergence
from mpiddl_extras.rules.prover.descent.wording import describe_sublinear
from mpiddl_extras.rules.prover.last_iterate.search import find_last_iterate_bound
from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateBound, LastIterateQuestion
from mpiddl_extras.rules.prover.last_iterate.wording import describe_last_iterate
from mpiddl_extras.rules.prover.linear_wording import describe_linear
from mpiddl_extras.rules.prover.result import (
    ANY_MU,
    CONVEX,
    LOSSES,
    NONCONVEX,
    PL,
    STRONGLY_CONVEX,
    RuleProof,
)
from mpiddl_extras.rules.prover.search import find_certificate
from mpiddl_extras.rules.prover.theorem import LinearConvergence, Question
from mpiddl_extras.rules.prover.wording import DELAY_SCOPE, no_step_size_text, own_assumptions
from mpiddl_extras.rules.runs.any_graph import MIN_WORKERS, AnyGraph, checked_interval
from mpiddl_extras.rules.runs.candidates import function_of, name_of
from mpiddl_extras.rules.runs.loading import Graphs, make_rule, require_valid
from mpiddl_extras.rules.runs.named import NamedRule, named_rule, require_own_parts
from mpiddl_extras.rules.runs.proof_replay import TraceDiffersError, require_same_as_run
from mpiddl_extras.rules.runs.proof_setting import setting_of
from mpiddl_extras.rules.runs.setting import RELATIVE_STEP_SIZE, Setting
from mpiddl_extras.rules.runs.worst_problem import worst_case_of
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.worst_case.result import WorstCase

# What a certificate records. One without `losses` is for strongly convex ones.
OPTIONS = ("losses", "L", "mu", "workers", "graph", "compressor", "dimension", "eigenvalues")
COUNTEREXAMPLE_CONVEXITY = Fraction(1, 100)  # times L, of quadratics that stand for other losses
MAGNITUDE = 1e30  # of L, mu, lr and their inverses, within which the solver's floats suffice
MAX_DIMENSION = 10**12
MAX_TRIED_DIMENSION = 10_000  # of the short run that looks for errors in a rule
DEFAULT_MU = 0.1
DEFAULT_GRAPH = "ring,gamma=0.5"
SHARD_WEIGHTS = (
    "On a data set, mpiddl weights a worker's mean loss by its shard's size over the mean size. "
    "f_i is the weighted loss, and all constants are for that: on a shard of twice the mean size, "
    "a 1-smooth loss needs L = 2."
)

Theorem = LinearConvergence | SublinearConvergence | LastIterateBound


class CertificateRejected(ConfigurationError):
    """A saved certificate does not prove what it claims."""


def prove_rule(
    rule: RuleFunction | str,
    L: float = 1,
    mu: float | str = DEFAULT_MU,
    lr: float | None = None,
    workers: int = 4,
    *,
    losses: str = STRONGLY_CONVEX,
    graph: str = DEFAULT_GRAPH,
    compressor: str = "topk:0.25",
    dimension: int = 32,
    eigenvalues: tuple[float, float] | None = None,
    certificate: Mapping[str, Any] | None = None,
) -> RuleProof:
    """Prove that a rule converges on all L-smooth losses of a class, without data or MPI.

    >>> proof = mpiddl.prove_rule("sgd", L=1, mu=0.1, lr=0.5)
    >>> print(f"{proof.rate:.2f}")  # close to (1 - lr mu)²
    0.90

    On strongly convex losses, the result's `bound` is a SymPy expression in t, R, sigma and zeta.
    It bounds the expected squared distance of the workers from the optimum after t rounds at
    `step_size`. `rate` is the best proved factor of that distance per round. `noise_floor` and
    `bias` are the least proved factors of sigma² and of zeta² in the floor; each of these three
    comes from a bound of its own. `worst_case` has the `rate`, `noise_floor` and `bias` that are
    attained on quadratics, those `problems`, and whether the rule `diverges` on one.

    On nonconvex losses, `bound` is for the mean over T rounds of the expected squared gradient at
    the mean model, in lr, T, Delta, sigma and zeta. On convex losses it is for f - f*, with R in
    the place of Delta. It is the printed bound plus terms of high order in lr, with which it holds
    up to `max_step_size`, and not beyond. If only single step sizes are proved, it is infinite at
    all others. `order`, `linear_speedup` and `needs_similar_data` say what follows from it. If you
    pass `lr`, `bound_at_step` is a bound for that step size alone, and can be far below `bound`.

    With `mu="any"`, `bound` is for the expected squared distance from the optimum after t rounds,
    in lr, mu, t, R, sigma and zeta. With `losses="pl"` it is for f - f*, with Delta in the place
    of R. Both measure at the virtual iterate, which for many rules is the mean model. They have an
    `order`, unless only a single step size is proved. They say nothing above `max_step_size`,
    which here is `step_size`; pass `lr` to ask for another. The printed bound needs
    mu lr <= `max_mu_lr`. For a larger mu, `bound` uses `max_mu_lr` / lr in its place.

    A bound has the symbol n only if it holds for any number of workers. `checked_workers` is then
    empty, and otherwise holds the one number. `noise_floor` and `worst_case` are for `workers`.

    A bound exists at all step sizes from `min_step_size` to `max_step_size`. These are equal if
    only single step sizes are proved. `setting` names the rule's options, graphs and compressors,
    `assumptions` is a list of sentences, `latex` the printed bound with its conditions,
    and `certificate` a dict that JSON can store.

    What is not proved is NaN or None, and `reason` says why. It never means that the rule diverges.

    Parameters
    ----------
    rule : callable or str
        A function `rule(worker, state, lr)`, or the name of one in `mpiddl.rules`.
        `functools.partial` sets its options. A recipe or a variant string, such as "recipe:fedavg"
        or "local:8 / gossip:ring", brings its own graph and compressor, and any step size in it.
    L : float
        The smoothness of each worker's loss. On unequal shards, that loss is weighted by the
        shard's size over the mean size.
    mu : float or str
        The strong convexity of each worker's loss; 0 means convex losses. "any" gives a formula in
        mu, for convex losses whose mean is mu-strongly convex.
    lr : float
        The step size of `rate` and of the printed bound; by default half of `max_step_size`.
    workers : int
        The number of workers.
    losses : str
        "strongly convex", "convex", "nonconvex", or "pl" for a mean loss that meets the
        Polyak-Lojasiewicz condition. The last three ignore `mu`.
    graph, compressor : str
        For calls of `worker.mix` and `worker.compress` that name none.
    dimension : int
        The number of parameters. It matters only to a quantizer, or if the rule reads it.
    eigenvalues : (float, float)
        Replaces `graph` by every symmetric mixing matrix whose eigenvalues, apart from one 1, lie
        in this interval. The theorem holds for any number of workers, unless the rule reads
        `worker.n`, sums or samples. `workers` is raised to at least 3.
    certificate : dict
        That of an earlier result with the same arguments. It is checked, and nothing is searched.

    Raises
    ------
    ConfigurationError
        If an argument is invalid, the rule raises, or the certificate is rejected.
    """
    options = checked_options(L, mu, workers, graph, compressor, dimension, losses, eigenvalues)
    step_size = None if lr is None else positive_number("lr", lr)

    name = rule if isinstance(rule, str) else name_of(rule)
    notes: tuple[str, ...] = ()
    if isinstance(rule, str):
        named = named_rule_for(rule, options)
        require_own_parts([named], graph, compressor)
        rule = named.function
        notes = named.notes_at(step_size)
        step_size = step_size or named.step_size

    rule = function_of(rule)
    setting = trial_setting(options, step_size)
    require_valid(make_rule(name, rule, setting, Graphs(graph), compressor), setting)
    proof = prove_or_check(name, rule, options, step_size, certificate)

    proof.notes += notes + unused_options(
        proof, mu=None if mu == DEFAULT_MU else mu, graph=None if graph == DEFAULT_GRAPH else graph
    )
    return proof


def named_rule_for(name: str, options: Mapping[str, Any]) -> NamedRule:
    """Return what a name means in a proof with these `options`."""
    shapes = ((options["dimension"],),)
    named = named_rule(name, options["workers"], shapes, options["graph"], options["compressor"])
    if named.step_size:
        positive_number("the step size", named.step_size)
    if named.graph and options["eigenvalues"]:
        raise ConfigurationError(
            f"{name} has the graph {named.graph}, so it takes no eigenvalues: save the rule that "
            f"`python -m mpiddl theory show {shlex.quote(name)}` prints, "
            "and remove the graph from worker.mix"
        )
    return named


def unused_options(proof: RuleProof, mu: float | str | None, graph: str | None) -> tuple[str, ...]:
    """Return a note for each option that the user gave, and that another one overrides."""
    notes = []
    if graph and proof.eigenvalues:
        notes.append(f"The graph {graph} is ignored: the interval of eigenvalues takes its place.")
    if mu not in (None, proof.mu) and proof.losses != STRONGLY_CONVEX:
        notes.append(f"mu = {mu} is ignored: it is an option for strongly convex losses.")
    return tuple(notes)


def positive_number(name: str, value: object) -> float:
    """Return an argument as a float; ConfigurationError unless it is positive and not extreme."""
    try:
        number = require_number(name, value, strict=True)
    except OverflowError:  # an integer that no float can hold
        number = inf
    if not 1 / MAGNITUDE <= number <= MAGNITUDE:
        raise ConfigurationError(f"{name} = {number:g}: must be from 1e-30 to 1e+30")
    return number


def checked_options(
    L: object,
    mu: object,
    workers: object,
    graph: object,
    compressor: object,
    dimension: object,
    losses: object = STRONGLY_CONVEX,
    eigenvalues: object = None,
) -> dict[str, Any]:
    """Return the OPTIONS by name, or raise ConfigurationError."""
    kind = losses.replace("-", " ").replace("_", " ").lower() if isinstance(losses, str) else None
    if kind not in LOSSES:
        raise ConfigurationError(f"losses = {losses!r}: choose from {', '.join(LOSSES)}")

    # Only strongly convex losses use the given mu, and with mu = 0 they are just convex. A PL
    # theorem is always a formula in mu; the other classes have mu = 0.
    smoothness = positive_number("L", L)
    convexity = _checked_mu(mu)
    if kind != STRONGLY_CONVEX:
        convexity = ANY_MU if kind == PL else 0.0
    elif convexity == 0:
        kind = CONVEX
    if not isinstance(convexity, str) and smoothness < convexity:
        raise ConfigurationError(f"mu = {mu} exceeds L = {L}, and no such function exists")

    if not isinstance(graph, str) or not isinstance(compressor, str):
        raise ConfigurationError(
            'graph and compressor are names, such as "ring" and "topk:0.1"; the rule can pass a '
            "matrix to worker.mix"
        )
    n = require_integer("workers", workers, 1)
    size = require_integer("dimension", dimension, 1)
    require_at_most(n, MAX_SIMULATED_RANKS, "workers")
    require_at_most(size, MAX_DIMENSION, "dimension")

    if eigenvalues is not None:
        eigenvalues = checked_interval(eigenvalues)
        n = max(n, MIN_WORKERS)
    values = kind, smoothness, convexity, n, graph, compressor, size, eigenvalues
    return dict(zip(OPTIONS, values, strict=True))


def _checked_mu(mu: object) -> float | str:
    if isinstance(mu, str):
        if mu != ANY_MU:
            raise ConfigurationError(f'mu = {mu!r}: must be a number, or "any" for a formula in mu')
        return mu
    return 0.0 if isinstance(mu, Real) and mu == 0 else positive_number("mu", mu)


def trial_setting(options: Mapping[str, Any], step_size: float | None) -> Setting:
    """Return a quadratic on which a rule runs for some rounds, so that its errors name a line."""
    size = min(options["dimension"], MAX_TRIED_DIMENSION)
    quadratic = problem("iso", options["workers"], 0, d=size, L=options["L"])
    return Setting(quadratic, step_size or RELATIVE_STEP_SIZE / options["L"])


def question_of(name: str, function: RuleFunction, options: Mapping[str, Any]) -> Question:
    """Return a rule with the graph, the compressor and the assumptions of the `options`."""
    setting = trial_setting(options, None)
    rule = make_rule(name, function, setting, Graphs(options["graph"]), options["compressor"])
    rule = replace(rule, dimension=options["dimension"])

    is_convex = options.get("losses") not in (NONCONVEX, PL)
    # A theorem for every mu is proved from inequalities without mu (`checker.last_iterate`).
    mu = 0 if options["mu"] == ANY_MU else options["mu"]
    assumptions = Assumptions(exact(options["L"]), exact(mu), is_convex=is_convex)
    if options.get("eigenvalues"):
        low, high = options["eigenvalues"]
        rule = replace(rule, graph=AnyGraph(low, high))
        assumptions = replace(assumptions, eigenvalues=(exact(low), exact(high)))
    return Question(rule, options["workers"], assumptions)


def prove_or_check(
    name: str,
    function: RuleFunction,
    options: Mapping[str, Any],
    step_size: float | None,
    given: Mapping[str, Any] | None,
) -> RuleProof:
    """Return the proof of a valid rule: the `given` certificate's, or else a new one."""
    question = question_of(name, function, options)
    empty_proof = RuleProof(
        name, options["workers"], options["L"], options["mu"], options["losses"]
    )
    if interval := options.get("eigenvalues"):
        empty_proof.eigenvalues = tuple(interval)

    # A failed search is a result, with its reason. A given certificate that fails is an error.
    try:
        if given is None:
            theorem = _search(question, options, step_size)
        else:
            theorem = _check(question, given, options, step_size)
        proof = _describe(empty_proof, question, theorem, step_size)
    except (NoProofError, RejectedError) as error:
        if given is not None:
            raise CertificateRejected(f"the certificate is rejected for {name}: {error}") from None
        proof = replace(empty_proof, reason=str(error))
        # Offer no worst case: it would be that of the trace, which is not what the rule runs.
        if isinstance(error, TraceDiffersError):
            return proof

    # Something is proved: attach the certificate, with the sentences that it supports.
    if proof.statement:
        if _is_stale_sgd(function):
            proof.notes = (DELAY_SCOPE,)
        proof.assumptions = [*proof.assumptions, SHARD_WEIGHTS]
        proof.common_assumptions += (SHARD_WEIGHTS,)
        sentences = [*proof.statement, *proof.floor_lines(), *proof.assumptions]
        written = saved.to_json(theorem.certificate, name, options, sentences)
        proof = replace(proof, certificate=written if given is None else _renewed(given, written))

    # The search for the worst quadratic is deferred. It takes the proof's step size, if any.
    tried_step = step_size if isnan(proof.step_size) else proof.step_size
    return replace(proof, _find_worst_case=partial(_worst_case, question, proof, tried_step))


def _is_stale_sgd(function: RuleFunction) -> bool:
    """Compare the code, since the command loads the survey's file anew."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__code__", None) == survey.stale_sgd.__code__


def _search(question: Question, options: Mapping[str, Any], lr: float | None) -> Theorem:
    if question.assumptions.mu:
        return LinearConvergence(question, find_certificate(question, lr))
    descent = DescentQuestion(question.rule, question.n, question.assumptions)
    if options["mu"] == ANY_MU:
        return find_last_iterate_bound(descent, lr)
    return SublinearConvergence(descent, find_descent_certificate(descent, lr))


def _check(
    question: Question, given: Mapping[str, Any], options: Mapping[str, Any], lr: float | None
) -> Theorem:
    recorded = {"losses": STRONGLY_CONVEX} | saved.options_of(given)
    for option, value in options.items():
        if recorded.get(option) != value:
            raise RejectedError(f"it is made for {option} = {recorded.get(option)}, not {value}")

    # Each theorem has the checker test its claims.
    theorem: Theorem
    descent = DescentQuestion(question.rule, question.n, question.assumptions)
    if question.assumptions.mu:
        theorem = LinearConvergence(question, saved.from_json(given))
        has_step = lr == theorem.step_size
    elif options["mu"] == ANY_MU:
        decay, claim = saved.last_iterate_from_json(given)
        theorem = LastIterateBound(LastIterateQuestion(descent, decay), claim)
        has_step = theorem.holds_at(lr or inf)
    else:
        theorem = SublinearConvergence(descent, saved.descent_from_json(given))
        has_step = bool(theorem.bounds_for(lr or inf))

    if lr is not None and not has_step:
        raise RejectedError(f"it has no bound for the step size {lr}")
    return theorem


def _describe(
    empty_proof: RuleProof,
    question: Question,
    theorem: Theorem,
    step_size: float | None,
) -> RuleProof:
    """Return a theorem in words, if the rule also runs as it was traced."""
    if theorem.step_sizes is None:
        return replace(empty_proof, reason=no_step_size_text(theorem.question))

    smallest, largest = theorem.step_sizes
    proved_steps = list(dict.fromkeys([theorem.step_size or largest, largest]))
    setting = []
    for proved in sorted(proved_steps):
        require_same_as_run(question, proved)
        setting += setting_of(question.rule, question.n, proved)

    proof = replace(
        empty_proof,
        setting=list(dict.fromkeys(setting)),
        step_size=theorem.step_size or step_size or nan,
        min_step_size=smallest,
        max_step_size=largest,
        checked_workers=() if theorem.holds_for_any_n else (question.n,),
        assumptions=own_assumptions(question, proved_steps),
        _traced=question.rule,
    )
    if isinstance(theorem, LinearConvergence):
        return describe_linear(proof, theorem)
    if isinstance(theorem, LastIterateBound):
        return describe_last_iterate(proof, theorem, step_size)
    return describe_sublinear(proof, theorem, step_size)


def _renewed(given: Mapping[str, Any], written: Mapping[str, Any]) -> dict[str, Any]:
    """Return a checked certificate as it was given, with the sentences that it really proves."""
    certificate = {key: written[key] for key in written if key in given}
    certificate["format"] = given["format"]
    certificate["options"] = dict(given["options"])

    # Sentences are still true without the one on shards, and with "rate" for "contraction factor".
    for lines in written["theorem"], [line for line in written["theorem"] if line != SHARD_WEIGHTS]:
        if given.get("theorem") in (
            lines,
            [x.replace("contraction factor", "rate") for x in lines],
        ):
            certificate["theorem"] = list(given["theorem"])
    return certificate


def _worst_case(question: Question, proof: RuleProof, step_size: float | None) -> WorstCase:
    """Without a number mu > 0, quadratics serve only as counterexamples."""
    if step_size is None:
        return WorstCase()
    if question.assumptions.mu:
        return worst_case_of(question, step_size)
    if proof.bound is not None:
        return WorstCase()
    L = question.assumptions.L
    quadratics = Question(question.rule, question.n, Assumptions(L, L * COUNTEREXAMPLE_CONVEXITY))
    found = worst_case_of(quadratics, step_size)
    return found if found.diverges else WorstCase()
