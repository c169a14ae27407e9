"""The survey's rules are the library's variants, and any rule runs directly or is refused."""

import json
import re
from functools import cache
from inspect import getsource
from itertools import islice
from pathlib import Path

import numpy as np
import pytest

import mpiddl
from bench.inputs import plugins
from bench.predictions.adapters import RunDraws
from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError
from mpiddl.rules import survey
from mpiddl_extras.rules.analysis.task import simulate
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.training import train
from mpiddl_extras.rules.runtime.execution import run_directly
from tests.launcher import launch, mpirun
from tests.mpiddl_extras.rules.runs.survey_variants import VARIANTS
from tests.mpiddl_extras.rules.runs.written_rules import (
    PROBLEM,
    ROUNDS,
    SETTING,
    rules_in,
    source_of,
    trained,
)

COURSE = Path(__file__).parents[4] / "docs/course"


@cache
def survey_rules():
    return rules_in(survey)


@cache
def library_gaps(name):
    task = SETTING.task
    run = mpiddl.Run(VARIANTS[name], PROBLEM, ROUNDS + 1, 1)
    return mpiddl.simulate(run)[0].curve["loss"][1:-1] - task.f_star  # the end drains a pipeline


@pytest.mark.slow
@pytest.mark.parametrize("name", VARIANTS)
def test_a_rule_of_the_survey_is_the_librarys_variant_and_no_other(name):
    rule = survey_rules()[name]
    traced = simulate(rule.rounds(5, 0.1), SETTING.task, RunDraws(0))
    direct = (result.models[:, None] for result in run_directly(rule, SETTING.workload, 0.1))
    for run in traced, direct:
        gaps = np.concatenate([*map(SETTING.task.gaps, islice(run, ROUNDS))])
        equal = [other for other in VARIANTS if np.allclose(gaps, library_gaps(other), 1e-10, 0)]
        assert equal == [name]


def test_the_survey_is_short_and_all_but_scaffold_is_compared():
    # tests/mpiddl_extras/rules/runs/test_stale_replay_mpirun.py compares stale_sgd.
    assert {*survey_rules()} == {*VARIANTS, "stale_sgd", "scaffold"}
    for rule in survey_rules():
        assert len(getsource(getattr(survey, rule)).splitlines()) <= 10


@pytest.mark.parametrize("lesson", sorted(COURSE.glob("[1-6]-*.md")), ids=lambda path: path.stem)
def test_a_lesson_opens_with_its_rule_from_the_survey(lesson):
    language, code = re.search(r"```(\w+)\n(.*?)```", lesson.read_text("utf-8"), re.S).groups()
    source = getsource(getattr(survey, re.match(r"def (\w+)", code)[1]))
    assert (language, code) == ("python", re.sub(r'    """.*\n', "", source))


FIRST = "state.first = g\ng = g + state.first"
SPELLINGS = {
    "pass": [
        "y = state.x; y = y - g; y *= 2",
        "g = copy.deepcopy(g).copy() + np.zeros_like(g) + np.zeros(len(g))",
        "g = worker.sum(g) / worker.sum(1)",
        "g = worker.mix(g, np.full((5, 5), 0.2))",
        "g = worker.mean(g.reshape(31, 1)).ravel()",
        "(g,) = worker.sample(worker.n, g)",
        "g = 2 * g; head = g[:9]; head /= 2; g[9:] /= 2",
        "state.h[:] = g; g = state.h",
        "g = g + np.sqrt(state.v) + state.v @ g + math.sqrt(state.norm); state.v = state.v",
        "g = g + 0.5 * getattr(state, 'm', None)",
        "try: g = g + state.m + state.v\nexcept Exception: raise RuntimeError",
        "m = None\nif m is None: m = state.m\ng = g + m",
        "g = g if worker.rank else worker.compress(g, 'identity')",
    ],
    "g /= 1 + worker.round": [
        "t += 1; g /= t",
        "state.t += 1; g /= len(range(state.t))",
        "g /= 1 + int(state.t) if state.t % 99 != 0 else 1; state.t += 1",
        "worker.t = getattr(worker, 't', 0) + 1; g /= worker.t",
    ],
    f"if worker.round == 0: {FIRST}": [
        f"if not hasattr(state, 'first'): {FIRST}",
        f"if getattr(state, 'first', None) is None: {FIRST}",
        f"if state.first is None: {FIRST}",
        f"first = state.first\nif first is None: {FIRST}",
        f"if (first := state.first) is None: {FIRST}",
        f"if getattr(state, 'first') is None: {FIRST}",
        f"if (lambda old, _: old is None)(state.first, g + state.m): {FIRST}",
        f"if any(v is None for v in (state.first, state.m)): state.m = 1; {FIRST}",
        f"if 'first' not in vars(state): {FIRST}",
        f"if 'first' not in state: {FIRST}",
        f"if not state.began: state.began = True; {FIRST}",
        f"try: state.first\nexcept AttributeError: {FIRST}",
    ],
}


@pytest.mark.slow
@pytest.mark.parametrize("plain", SPELLINGS)
def test_other_spellings_of_a_rule_give_its_run_and_no_other(plain):
    expected = {body: trained(body).models for body in SPELLINGS}
    for spelling in SPELLINGS[plain]:
        models = trained(spelling).models
        equal = [body for body in expected if np.allclose(models, expected[body], 0, 1e-12)]
        assert equal == [plain], spelling


DENSE = 31 * 8
RING_SUM = 2 * 4 * DENSE
TO_ALL = 5 * 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("pass", RING_SUM),
        ("g = worker.mix(worker.mean(g))", RING_SUM),
        ("g = worker.mix(g, 'one_peer_exponential')", 5 * DENSE + RING_SUM),
        ("g = g / worker.mean(np.linalg.norm(g))", 2 * 4 * 8 + RING_SUM),
        ("(g,) = worker.sample(2, g)", (1 + 4) * DENSE),
        ("g = 0 if worker.rank else g", 4 * DENSE),
        ("g = np.sign(g)", TO_ALL * 4),
        ("g = np.where(g > 0, 0.1, 0)", TO_ALL * (8 + 7)),
        ("g = np.sign(g) * abs(g).mean()", TO_ALL * (4 + 8)),
        ("g = np.array(0.3 * worker.compress(g, 'randk:0.25')) / 7", TO_ALL * 8 * 8),
        ("(g,) = worker.sample(2, worker.compress(g, 'randk:0.25'))", 2 * 4 * 8 * 8),
        ("g = worker.compress(g, 'randk:0.25') + 1e-9 * g", RING_SUM),
        (  # no longer that payload, but 8 or 9 values, a bitmap and their count
            "g = worker.compress(g, 'randk:0.25'); g[0] += 1",
            pytest.approx(TO_ALL * (8.5 * 8 + 4 + 4), abs=TO_ALL * 4),
        ),
    ],
)
def test_bytes_count_what_is_sent_and_that_is_the_whole_vector(body, expected):
    assert sent_and_checked(body, SETTING) == expected


def sent_and_checked(body, setting):
    """Return a round's bytes, after comparing the run with one that sends no messages."""
    rule = rules_in(source_of(body), setting)["mine"]
    training = train(rule, setting)
    *_, last = islice(run_directly(rule, setting.workload, setting.step_size), setting.steps)
    assert np.allclose(last.models, training.x, rtol=0, atol=1e-12)
    return training.bytes_per_round


OPTIONS = {"after": ":2*powersgd:1", "warmup": ":1*randk:0.01", "threshold": ":0.01"}


@pytest.mark.slow
@pytest.mark.parametrize("name", list(compressors))
def test_every_compressor_of_the_library_gives_the_librarys_run(name):
    text = name + OPTIONS.get(name, "")
    problem = mpiddl.problem("digits_mlp", 3, dtype=float)
    setting = Setting(problem, 0.1, 4)
    body = f"g = worker.compress(lr * g, {text!r}) / lr"
    optimizer = "sgd:0.1>sgd:1"
    if name == "signs":  # the library takes it only with a vote
        body += "; g = np.sign(worker.mean(g))"
        optimizer = "signs:0.1"
    run = mpiddl.Run(f"bsp / allreduce / {text} / whole / {optimizer}", problem, 4, curve=False)
    assert np.allclose(trained(body, setting).x, mpiddl.simulate(run)[0].x, rtol=0, atol=1e-7)
    assert sent_and_checked(body, setting) > 0
    assert sent_and_checked(f"g = worker.compress(worker.mean(g), {text!r})", SETTING) == RING_SUM


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("g = worker.gradient(g)", "no attribute 'gradient'"),
        ("g = worker.compress(g, 'topq')", "unknown compressor"),
        ("g = worker.compress(g, 'ef+topk:0.1')", "without memory"),
        ("g = worker.mix(g, 'rign')", "unknown topology"),
        ("g = worker.mix(g, np.eye(4))", "5 x 5"),
        ("g = g * (1 / (worker.round - 3 + 4 * worker.rank))", "ZeroDivisionError"),
        ("worker.mean(worker.sample(2, g))", "return tuples"),
        ("worker.sample(6, g)", "m from 1 to n = 5"),
        ("worker.coin(20)", "probability from 0 to 1"),
        ("worker.grad(g[:3])", "model's shape"),
        ("state.x = None", "must be an array"),
        ("raise SystemExit", "SystemExit"),
        ("if not hasattr(state, 'm'): state.m = typo", "NameError"),
        ("m = getattr(state, 'm', None); state.m = typo if m is None else m", "NameError"),
        ("while True: worker.coin(0.5)", "at most 20,000 times"),
    ],
)
def test_an_error_names_its_line(statement, message):
    with pytest.raises(ConfigurationError, match=f"mine.py, line 4: .*{message}"):
        trained(statement)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("if worker.rank == worker.round - 2: return", "round 2, rank 0 reached the end.* line 5"),
        ("if worker.rank: worker.mix(g)", "line 5, but ranks 1, 2, 3, 4 reached worker.mix"),
        ("worker.mean(g[worker.rank :])", r"shape \(31,\).*shape \(27,\)"),
        ("worker.mix(g, 'ring' if worker.rank else 'complete')", "with the matrix"),
        ("worker.rank and worker.coin(0.5)", r"after coin\(0.5\)"),
        ("worker.rank and worker.compress(g, 'gtopk')", "reached worker.compress"),
        ("return state.x - lr * g", "does not assign state.x"),
    ],
)
def test_a_fault_of_the_whole_rule_names_its_first_line(statement, message):
    with pytest.raises(ConfigurationError, match=f"mine.py, line 2: .*{message}"):
        trained(statement)


HELPERS = """\
from mpiddl.rules.survey import sgd
def local_steps(worker, y, lr, period=2):
    for _ in range(period):
        y = y - lr * worker.grad(y)
    return y
def blend(u, v): return (u + v) / 2
def _private(worker, state, lr): raise ValueError
def first(worker, state, lr, *, period=3):
    state.x = blend(state.x, worker.mean(local_steps(worker, state.x, lr, period)))
def second(worker, state, lr): first(worker, state, lr, period=5)
import functools
third = functools.partial(first, period=7)
"""


def test_helpers_and_imported_functions_are_no_rules():
    gradients = {name: rule.trace(4, 0.1).gradients for name, rule in rules_in(HELPERS).items()}
    assert gradients == {"first": 3, "second": 5, "third": 7}
    with pytest.raises(ConfigurationError, match="line 4: NameError"):
        rules_in(HELPERS.replace("lr * worker.grad(y)", "z"))
    with pytest.raises(ConfigurationError, match="line 13: .*no gradient"):  # `.grad` is no call
        rules_in(f"{HELPERS}def grad(worker, state, lr): state.x *= state.x")
    with pytest.raises(ConfigurationError, match="no rule was found"):
        rules_in("def rule(worker, state): ...")


@pytest.mark.parametrize(
    "helper",
    [
        "@functools.lru_cache\ndef weight(k, period, power): return k / period",
        "clip = functools.partial(np.clip)",
        "class Blend:\n    def __call__(self, u, v, share): return u + share * v\nblend = Blend()",
        "def total(first, second, *terms): return first + second + sum(terms)",
    ],
)
def test_a_callable_that_is_no_rule_is_left_out_with_a_notice(helper, capsys):
    assert [*rules_in(f"{source_of('pass')}import functools\n{helper}\n")] == ["mine"]
    assert "is taken for a helper" in capsys.readouterr().err


def test_a_function_without_named_parameters_is_not_tried_as_a_rule(capsys):
    assert [*rules_in(f"{source_of('pass')}def total(*terms): return sum(terms)\n")] == ["mine"]
    assert not capsys.readouterr().err


def test_a_faulty_partial_rule_is_no_helper():
    with pytest.raises(ConfigurationError, match="TypeError"):
        rules_in(f"{HELPERS}fourth = functools.partial(first, period='7')")


MARKERS = """\
class Mode:
    pass
MEAN = {}
class Settings:
    mode = MEAN
def _by_table(mode): return mode is MEAN
TESTS = [_by_table]
class _Rule:
    def __call__(self, worker, state, lr):
        state.x -= lr * (self.mode is MEAN) * worker.mean(worker.grad(state.x))
by_method = _Rule()
by_method.mode = MEAN
def by_class(worker, state, lr):
    state.x -= lr * (Settings.mode == MEAN) * worker.mean(worker.grad(state.x))
def by_table(worker, state, lr, mode=MEAN):
    state.x -= lr * TESTS[0](mode) * worker.mean(worker.grad(state.x))
"""


@pytest.mark.slow
@pytest.mark.parametrize("marker", ["object()", "Mode()"])
def test_a_marker_equals_itself(marker):
    rules = rules_in(MARKERS.format(marker))
    assert len(rules) == 3
    for rule in rules.values():
        assert np.allclose(train(rule, SETTING).models, trained("pass").models), rule.name


LARGE_GLOBALS = """\
import numpy as np
DATA = {"rows": np.ones(100_000)}
COUNTS = np.zeros(20_000)
def mine(worker, state, lr):
    assert DATA["rows"].all() and not DATA["rows"].flags.owndata
    if worker.round > 2:
        COUNTS[0] += 1
    assert COUNTS[0] == max(0, worker.round - 2)
    state.x -= lr * worker.mean(worker.grad(state.x))
"""


def test_a_large_global_is_mapped_and_each_worker_writes_to_its_own():
    module = plugins.execute("mine.py", LARGE_GLOBALS)
    train(rules_in(module)["mine"], SETTING)
    assert not module.COUNTS.any()
    by_ufunc = LARGE_GLOBALS.replace("COUNTS[0] += 1", "np.add.at(COUNTS, 0, 1)")
    train(rules_in(by_ufunc)["mine"], SETTING)


def test_options_choose_the_default_graph_and_compressor():
    source = source_of("", last="state.x = worker.mix(state.x - lr * worker.compress(g))")
    for options, weight, name in [
        ({}, 2 / 3, "topk"),
        ({"graph": "complete", "compressor": "sign"}, 1 / 5, "sign"),
    ]:
        program = rules_in(source, **options)["mine"].trace(5, 0.1)
        channel, weights = (step.option for step in program.operations if step.option is not None)
        assert (channel.compressor, weights[0, 0]) == (name, pytest.approx(weight))


def command(tmp_path, ranks, source, *options):
    (tmp_path / "mine.py").write_text(source)
    arguments = "-m", "mpiddl", "bench", "rule", str(tmp_path / "mine.py"), "--out", str(tmp_path)
    return launch(ranks, (*arguments, *options), limit=300)


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
@pytest.mark.parametrize(
    ("statement", "message"), [("return", "rank 1 reached the end"), ("1 / 0", "line 4: ZeroDiv")]
)
def test_a_late_fault_on_one_rank_is_one_error_and_no_hang(tmp_path, statement, message):
    job = command(tmp_path, 3, source_of(f"if (worker.round, worker.rank) == (9, 1): {statement}"))
    assert (job.code, job.all.count(message)) == (2, 1), job.all


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
def test_a_network_trains_under_mpi_as_on_simulated_workers(tmp_path):
    late_state = "if worker.round > 3 * worker.rank + 1: state.m = g = 0.5 * state.m + g"
    source = source_of(f"{late_state}\ng = worker.compress(g, 'powersgd:2')")
    entries = []
    for ranks, options in (3, ()), (2, ("--workers", "3")):
        job = command(tmp_path, ranks, source, "--problem", "digits_mlp", "--steps", "16", *options)
        assert job.code == 0, job.all
        entries += json.loads((tmp_path / "rules.json").read_text())
    assert entries[0] == entries[1]
    assert entries[0]["curve"]["bytes"][-1] < entries[0]["baseline"]["bytes"][-1] / 4


UNDER_MPI = """\
from mpiddl.rules import survey
def exchange(worker, state, lr):
    up = worker.compress(worker.grad(state.x), "randk:0.5")
    down = worker.compress(worker.mean(lr * up), "qsgd:8")
    near = worker.mix(worker.compress(state.x, "fp16"), "exponential")
    state.x = (worker.mix(state.x) + near) / 2 - worker.mix(down) - lr * up + 0 * worker.mean(up)
def unstable(worker, state, lr):
    state.x += lr * worker.mean(worker.grad(state.x))
"""


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
def test_the_command_runs_under_mpi_counts_bytes_and_fails_for_an_unstable_rule(tmp_path):
    random = np.random.default_rng(0)
    features = random.normal(size=(90, 4))
    np.savez(
        tmp_path / "data.npz", features=features, labels=features.sum(1) + random.normal(size=90)
    )
    (tmp_path / "mine.py").write_text(UNDER_MPI)
    data = "--problem", str(tmp_path / "data.npz"), "--loss", "least_squares"
    command = (
        "-m",
        "mpiddl",
        "bench",
        "rule",
        str(tmp_path / "mine.py"),
        *data,
        "--out",
        str(tmp_path),
    )
    job = launch(3, command, limit=300)
    assert job.code == 1, job.all
    assert "[MPI runs: 1/2" in job.out
    assert "[rules: 1/2" in job.out
    exchange, unstable = json.loads((tmp_path / "rules.json").read_text())
    assert (exchange["failed"], unstable["failed"], unstable["max_step_size"]) == (False, True, 0)
    assert exchange["mpi_error"] < 1e-12
    assert min(exchange[key] for key in ("curve_error", "max_step_size", "noise_floor")) > 0
    all_reduce, to_both_peers = 2 * 2 * 32, 3 * 2
    assert unstable["bytes_per_round"] == all_reduce
    fp16 = mpiddl.compression.compressors.parse("fp16").wire_format(4, np.dtype(float)).nbytes
    assert exchange["bytes_per_round"] == to_both_peers * (16 + fp16 + 32) + all_reduce
    assert "UNSTABLE" in (tmp_path / "report.html").read_text("utf-8")


@pytest.mark.slow
def test_a_rule_that_never_moves_fails_and_gets_its_report(tmp_path):
    (tmp_path / "mine.py").write_text(
        "def still(worker, state, lr):\n"
        "    gradient = worker.grad(state.x)\n"
        "    state.x -= lr * (gradient - gradient)\n"
    )
    command = "-m", "mpiddl", "bench", "rule", str(tmp_path / "mine.py"), "--out", str(tmp_path)
    job = launch(1, command, limit=300)
    assert job.code == 1, job.all
    assert "NEVER MOVES" in (tmp_path / "report.html").read_text("utf-8")
