"""`--only rates --variant` measures a user's variants, and says only what its runs have shown."""

import json
from dataclasses import asdict, fields, replace
from xml.etree import ElementTree

import numpy as np
import pytest

from bench.cli import parse
from bench.harness.variants import parse_spec
from bench.output.files import write
from bench.rates.of_variants.runs import (
    ENTRYWISE,
    TURN_ROUNDS,
    UNIFORM_SUMS,
    Outcome,
    library_run,
    packs,
    run_pack,
)
from bench.rates.of_variants.section import picture, read_variant_rates
from bench.rates.of_variants.study import VariantStudy
from bench.rates.of_variants.table import (
    STALL_POWER,
    Point,
    VariantRates,
    notes,
    summary,
    table_rows,
)
from bench.run.report import read, write_report
from mpiddl.architecture import architectures
from mpiddl.errors import ConfigurationError
from tests.launcher import launch_commands
from tests.released.samples import unpack
from theory.curves.hard_function import slopes

UNCOVERED = "bsp / tracking:ring"  # it has no row in the table of rates


def study_of(variant, steps=64, seed=0, workers=None):
    return VariantStudy(parse_spec(variant), steps, seed, workers)


def run_trial(trial):
    (outcome,) = run_pack([trial])
    return outcome


def record_of(study, error, plateau_share=0.0):
    """Return the record of runs whose error is `error(trial, T)`, or None if they diverge."""
    outcomes = {}
    for trial in study.trials:
        errors = [error(trial, T) for T in trial.horizons]
        parts = None if None in errors else np.outer(errors, [1, plateau_share])
        outcomes[trial] = Outcome(parts, lead=1, warnings={})
    return study.record(outcomes)


def with_powers(a, b, c):
    """Return an error with these powers, which is least at the step size 1/8."""

    def error(trial, T):
        rate = T**-a * trial.workers**-c if trial.block.sigma else T**-b
        return rate * (8 * trial.step_size + 1 / (8 * trial.step_size)) / 10

    return error


def measured_b(variant, steps, least, largest):
    """Return the record from only those step sizes on unlike data; the best must be among them."""
    study = study_of(variant, steps, seed=3)
    study.drift = [trial for trial in study.drift if least <= trial.step_size <= largest]
    study.noise = study.drift[:1]
    study.doubled = []
    return study.record({trial: run_trial(trial) for trial in study.drift})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "steps", "step_sizes", "row", "b"),
    [
        ("local:8 / allreduce", 512, (0.02, 0.07), "Local SGD", 2 / 3),
        ("bsp / gossip:ring", 128, (0.1, 0.4), "Gossip", 2 / 3),
        ("bsp / allreduce / ef+topk:0.1", 256, (0.04, 0.13), "Error feedback", 2 / 3),
        (UNCOVERED, 128, (0.5, 2), None, 1),
    ],
)
def test_the_drift_has_its_known_power(variant, steps, step_sizes, row, b):
    record = measured_b(variant, steps, *step_sizes)
    assert record.unlike_data[-1].power == pytest.approx(b, abs=0.1)
    assert "stalls on unlike data" not in summary(record)
    if row:
        assert asdict(record.proved) == {"row": row, "a": 0.5, "b": b, "c": 0.5}
    else:
        assert record.proved is None


@pytest.mark.slow
def test_top_k_without_error_feedback_is_said_to_stall():
    assert "stalls on unlike data" in summary(measured_b("local:8 / topk:0.1", 256, 0, 2))


@pytest.mark.slow
def test_noise_shows_the_leading_term_and_its_speedup():
    study = study_of("local:2 / allreduce", 256, seed=3)
    study.drift = study.drift[:1]
    trials = [*study.noise, *study.doubled, *study.drift]
    record = study.record({trial: run_trial(trial) for trial in trials})
    assert record.noise[-1].power == pytest.approx(0.5, abs=0.1)
    assert record.doubled_workers[-1].power == pytest.approx(0.5, abs=0.1)


def bits(outcomes):
    return [(np.array(errors).tobytes(), *rest) for errors, *rest in outcomes]


def plain_variant(name):
    """Return a variant with the architecture `name`."""
    is_asynchronous = name in ("buffered", "pairwise", "staleness_aware")
    has_graph = "graph" in {field.name for field in fields(architectures[name])}
    return f"{'asp' if is_asynchronous else 'bsp'} / {name}{':ring' * has_graph}"


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        *map(plain_variant, sorted(ENTRYWISE)),
        *(f"local:2 / allreduce:{name}" for name in ["ring", *sorted(UNIFORM_SUMS)]),
        "ssp:2 / ps",
        "asp / gossip:ring",
        "asp / allreduce:quorum=solo",
        "bsp / ps:backup=1",
        "bsp / allreduce:group=3",
    ],
)
def test_a_pack_gives_the_bits_of_separate_runs(variant):
    study = study_of(variant, 32)
    runs = packs(study.trials)
    assert len(runs) == 4
    for pack in runs[0], runs[-1]:
        ends = pack[0], pack[-1]
        assert bits(run_pack(ends)) == bits(map(run_trial, ends))


@pytest.mark.parametrize(
    ("variant", "workers"),
    [
        ("bsp / allreduce / ef+topk:0.1", 4),
        ("bsp / ps:down=diff+int8", 4),
        ("asp / dc_asgd", 4),
        ("local:2 / dynamic:0.1", 4),
        ("bsp / allreduce:ring", 3),
    ],
)
def test_step_sizes_whose_entries_would_interact_get_their_own_runs(variant, workers):
    trials = study_of(variant, 32, workers=workers).trials
    assert packs(trials) == [[trial] for trial in trials]


def test_a_step_size_that_diverges_leaves_the_rest_of_its_pack():
    trial = study_of("bsp", 16).noise[0]._replace(step_size=1.0)
    kept, diverged = run_pack([trial, trial._replace(step_size=2.0**1023)])
    assert bits([kept]) == bits([run_trial(trial)])
    assert diverged.errors is None


@pytest.mark.parametrize("compressor", ["powersgd:1", "sign"])
def test_the_problem_hides_no_compressors_loss(compressor):
    def error(variant):
        return run_trial(study_of(variant, 16).drift[2]).errors[-1, 0]

    assert error(f"bsp / allreduce / {compressor}") != pytest.approx(error("bsp"), rel=0.01)


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        "asp / ps:servers=2",
        "asp / ps",
        "asp / allreduce:quorum=solo",
        "asp / gossip:ring",
        "asp / pairwise:ring",
    ],
)
def test_the_runs_limit_the_lead_and_say_so(variant):
    study = study_of(variant, 128)
    outcome = run_trial(study.drift[4])
    record = study.record(dict.fromkeys(study.trials, outcome._replace(errors=None)))
    assert record.lead_steps == TURN_ROUNDS
    assert any(f"{TURN_ROUNDS} steps ahead" in note for note in notes(record))


@pytest.mark.parametrize(
    ("powers", "said", "unsaid"),
    [
        ((0.5, 1.0, 0.5), ["T^0.50 with noise", "about linear", "T^1.00 on unlike"], ["stalls"]),
        ((0.5, 0.0, 0.2), ["below linear", "stalls on unlike data"], ["stalls with"]),
        ((0.0, 0.7, 0.0), ["stalls with noise"], ["linear", "stalls on"]),
    ],
)
def test_the_sentence_follows_the_powers(powers, said, unsaid):
    record = record_of(study_of(UNCOVERED, steps=1000), with_powers(*powers))
    assert [point.steps for point in record.noise] == [62, 125, 250, 500, 1000]
    assert [point.power for point in record.noise[1:]] == pytest.approx([powers[0]] * 4)
    assert {point.step_size for point in record.unlike_data} == {1 / 8}
    assert [text for text in said + unsaid if text in summary(record)] == said
    assert ["More --steps" in note for note in notes(record)] == [True] * (0.0 in powers)


def test_a_run_that_leaves_the_minimum_shows_no_rate():
    study = study_of(UNCOVERED, 16)
    problem = library_run(study.noise[0]).problem

    def ascent(trial, T):
        models = problem.start() * (1 + trial.step_size / 8 * np.arange(T)[:, None])
        return np.mean(slopes(models) ** 2)

    record = record_of(study, ascent)
    assert record.noise[-1].power > STALL_POWER  # the gradient is smaller on the plateau
    assert [text for text in ("1/T", "linear") if text in summary(record)] == []
    assert any("More --steps" in note for note in notes(record))


def test_the_end_of_the_grid_and_the_plateau_are_named():
    study = study_of(UNCOVERED)
    at_the_end = " ".join(notes(record_of(study, lambda trial, T: trial.step_size)))
    far_away = " ".join(notes(record_of(study, with_powers(0, 0, 0), plateau_share=0.9)))
    assert ("end of the grid" in at_the_end, "plateau" in at_the_end) == (True, False)
    assert ("end of the grid" in far_away, "plateau" in far_away) == (False, True)


def test_a_step_size_that_diverges_is_skipped():
    study = study_of(UNCOVERED)
    record = record_of(study, lambda trial, T: None if trial.step_size > 0.25 else 1 / T)
    assert record.diverged_runs == sum(trial.step_size > 0.25 for trial in study.trials)
    assert record.unlike_data[-1].power == pytest.approx(1)

    hopeless = record_of(study, lambda trial, T: None)
    assert summary(hopeless).count("diverges") == 2
    assert "diverges" in table_rows(hopeless)[-1]


@pytest.mark.slow
def test_the_library_reports_divergence_and_its_warnings():
    study = study_of("bsp / gossip:ring / ef+topk:0.01", 16)
    (warning,) = study.record({trial: run_trial(trial) for trial in study.trials}).warnings
    assert "likely to diverge" in warning
    assert run_trial(study.noise[0]._replace(step_size=1e308)).errors is None
    assert not run_trial(study_of("bsp", 16).noise[0]).warnings


def test_a_variant_gets_the_workers_that_it_needs(tmp_path):
    graph = tmp_path / "five.txt"
    graph.write_text("0 1\n1 2\n2 3\n3 4\n")
    fixed = study_of(f'bsp / gossip:"{graph}"')
    assert ({trial.workers for trial in fixed.trials}, fixed.doubled) == ({5}, [])
    assert {trial.workers for trial in study_of("bsp / allreduce:group=4").trials} == {16, 32}


@pytest.mark.parametrize(
    ("architecture", "given", "workers", "is_complete"),
    [
        ("gossip:ring", None, 4, False),
        ("gossip:complete", None, 4, False),
        ("gossip:random_regular:3", None, 6, False),
        ("gossip:random_regular:3,group=2", None, 12, False),
        ("gossip:two_level:4", None, 5, False),
        ("push_sum:one_peer_exponential", None, 4, False),
        ("gossip:ring", 7, 7, False),
        ("gossip:ring", 3, 3, True),
        ("allreduce", 2, 2, False),
    ],
)
def test_the_workers_are_given_or_enough_for_a_sparse_graph(
    architecture, given, workers, is_complete
):
    study = study_of(f"bsp / {architecture}", 16, workers=given)
    record = record_of(study, with_powers(0.5, 1, 0.5))
    assert {trial.workers for trial in study.trials} == {workers, 2 * workers}
    assert any("complete" in warning for warning in record.warnings) == is_complete


def test_workers_that_a_variant_cannot_have_are_refused():
    with pytest.raises(ConfigurationError, match="--workers 6"):
        study_of("bsp / gossip:hypercube", workers=6)


@pytest.mark.parametrize("words", ["", "--only rates", "--only curves --variant bsp", "--full"])
def test_other_runs_refuse_workers(words, capsys):
    with pytest.raises(SystemExit):
        parse([*words.split(), "--workers", "8"])
    assert "mpirun" in capsys.readouterr().err


@pytest.mark.slow
def test_entries_for_other_workers_are_kept(tmp_path):
    common = ["--only", "rates", "--steps", "16", "--variant", "bsp", "--out", str(tmp_path)]
    jobs = launch_commands(1, [[*common, "--workers", number] for number in "232"])
    assert [job.code for job in jobs] == [0, 0, 0]
    assert [record.workers for record in read_variant_rates(tmp_path)] == [2, 3]


def test_groups_on_a_ring_drift_as_workers_do():
    def error(variant):
        return run_trial(study_of(variant, 16).drift[4]).errors[-1, 0]

    assert error("bsp / gossip:ring,group=2") == pytest.approx(error("bsp / gossip:ring"))
    assert error("bsp / gossip:ring") != pytest.approx(error("bsp"), rel=0.01)


@pytest.mark.parametrize(
    ("variant", "reason"),
    [
        ("bsp / allreduce / adam:0.01", 'use --variant "bsp / allreduce"'),
        ("diloco", "no recipe that brings one"),
        ("ssp:1 / allreduce / ef+topk:free", "use a number"),
        ("local:8 / allreduce", "--steps 128"),
        ("local:1000000 / allreduce", "period of at most 62500"),
        ("bsp / allreduce:native", "only under MPI"),
        ("asp / allreduce", "quorum"),
    ],
)
def test_what_cannot_be_measured_is_refused_with_the_reason(variant, reason):
    with pytest.raises(ConfigurationError, match=reason):
        study_of(variant)


@pytest.mark.slow
def test_the_report_and_the_picture_keep_text_as_text(tmp_path):
    points = [Point(16, 0.5, 0.25), Point(32, 0.25, 0.25, power=1.0)]
    record = VariantRates("<b>$x$", 0, 4, points, points, [], warnings=["<i>"])
    diverged = replace(record, variant="other", noise=[Point(16), Point(32)])
    texts = "".join(ElementTree.fromstring(picture([record, diverged])).itertext())
    assert "<b>$x$" in texts
    assert "other" in texts
    assert "other" in picture([diverged])  # with no point to draw

    write(tmp_path / "variant_rates.json", [asdict(diverged), asdict(record)])
    for _ in range(2):
        page = write_report(tmp_path).read_text("utf-8")
    assert "&lt;b&gt;$x$" in page
    assert "warning: &lt;i&gt;" in page

    (tmp_path / "report.html").write_text("of a sweep")
    with pytest.raises(ConfigurationError, match="report.html"):
        write_report(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "shown"),
    [("r\udce9seau", r"r\udce9seau"), ("a\x01", r"a\x01"), ("var(--blue)", "var(--blue)")],
)
def test_an_odd_file_name_reaches_the_picture_and_the_report(tmp_path, name, shown):
    points = [Point(16, 0.5, 0.25), Point(32, 0.25, 0.25, power=1.0)]
    record = VariantRates(name, 0, 4, points, points, [])
    document = picture([record])
    assert shown in "".join(ElementTree.fromstring(document.encode()).itertext())
    assert "var(--ink)" not in document

    write(tmp_path / "variant_rates.json", [asdict(record)])
    page = write_report(tmp_path).read_text("utf-8")
    assert shown in page or name in page


@pytest.mark.slow
def test_the_command_takes_a_plugin_and_erases_no_other_result(tmp_path):
    folder = unpack("0.18.0/results", tmp_path)
    before = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    common = ["--only", "rates", "--steps", "16", "--out", str(folder)]
    own = ["--plugin", "mpiddl/examples/my_compressor.py", "--variant", "bsp / ps / my_random_k:64"]
    plain = ["--variant", UNCOVERED]
    commands = [*common, *plain], [*common, *own, *plain], [*common, "--variant", "diloco"]

    first, second, refused = launch_commands(3, commands)
    assert (first.code, second.code, refused.code) == (0, 0, 2), first.all + second.all
    assert refused.err.count("no optimizer") == 1
    assert {path: path.read_bytes() for path in before} == before

    records = read(folder).records["variant_rates"]
    assert [record.variant for record in records] == [UNCOVERED, "bsp / ps / my_random_k:64"]
    assert all(summary(record) in second.out for record in records)
    assert json.loads((folder / "variant_rates.json").read_text("utf-8")) == [*map(asdict, records)]
    assert "my_random_k" in (folder / "variant_rates.svg").read_text("utf-8")

    page = write_report(folder).read_text("utf-8")
    assert "my_random_k" in page
    assert "breast_cancer" in page
