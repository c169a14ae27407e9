"""All-reduce in groups: n ranks compute what n / G workers compute on the groups' means."""

from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture import grouped
from mpiddl.comm import placement
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.simulated import Simulator
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged
from mpiddl.problems import problem
from mpiddl.recipes import recipes
from mpiddl.variant import Variant
from tests.channel_specs import every_compressor, texts
from tests.mpiddl.bare_core import LAYOUT, START, open_core, train
from tests.mpiddl.checkpoint.interrupted_runs import Killed, checkpointed, job_of
from tests.sampling import FULL, sweep

pytestmark = pytest.mark.filterwarnings(
    "ignore::mpiddl.TrafficWarning", "ignore::mpiddl.system.validation.ConvergenceWarning"
)
TARGETS = np.random.default_rng(0).normal(size=(24, 12, LAYOUT.size))  # by step and rank
ROUNDING = 1e-10
FORMS = [(sync, reduce) for sync in ("bsp", "ssp:2") for reduce in ("gather", "scatter")]


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks leave receives posted that MPI would cancel."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def gradient(x, rank, workers, step):
    return x - TARGETS[step, rank]


def distance_to_fewer_workers(template, group=2, groups=3, steps=5, shuffle=1):
    """The gradient is linear, so a group's local steps are those on its mean gradient too."""

    def mean_gradient(x, rank, workers, step):
        return x - TARGETS[step, rank * group : (rank + 1) * group].mean(axis=0)

    models = train(template.format(group), group * groups, [steps], "", gradient, shuffle)
    expected = train(template.format(1), groups, [steps], "", mean_gradient)
    assert (models == models[0]).all()
    assert not np.array_equal(models[0], START)
    return np.abs(models[0] - expected[0]).max()


def is_supported(text, ranks):
    try:
        Variant.parse(text).check(problem("nc", ranks), ranks)
    except ConfigurationError:
        return False
    return True


@pytest.mark.slow
@every_compressor
def test_every_compressor_and_channel_equals_fewer_workers(compressor):
    compared = 0
    for index, channel in enumerate(texts(compressor), start=len(compressor)):
        for sync, reduce in sweep(quick=[FORMS[index % len(FORMS)], FORMS[0]], full=FORMS):
            template = f"{sync} / allreduce:reduce={reduce},group={{}} / {channel}"
            if is_supported(template.format(1), ranks=3):
                assert is_supported(template.format(2), ranks=6), template
                assert distance_to_fewer_workers(template) < ROUNDING, template
                compared += 1
                if not FULL:  # the forms take turns
                    break
    assert compared


@pytest.mark.parametrize(
    ("template", "group", "groups"),
    [
        ("local:3 / allreduce:auto,group={} / ef+sign / layerwise", 3, 4),
        ("ssp:3 / allreduce:reduce=scatter,group={} / ef+qsgd:4 / layerwise", 2, 3),
        ("ssp:1,period=2 / allreduce:ring,group={} / identity / fused:100B", 5, 2),
        ("bsp / allreduce:group={} / ef+topk:0.3 / partitioned:64B,credit=128B", 2, 2),
        ("bsp / allreduce:hierarchical:2,group={} / ef+powersgd:2 / layerwise", 2, 4),
        (
            "bsp / allreduce:gather=ring,group={} / int8 / merged:0.1,alpha=1,beta=0 / adam:0.1",
            4,
            2,
        ),
        ("local:2 / allreduce:group={} / ef:0.9+topk:0.3 / whole / sgd:0.1>adaptive:1", 2, 3),
        ("bsp / allreduce:group={} / ef+sign", 4, 1),
    ],
)
def test_other_parts_and_sizes_equal_fewer_workers(template, group, groups):
    assert distance_to_fewer_workers(template, group, groups, steps=7) < ROUNDING


def test_other_random_streams_are_noticed(monkeypatch):
    def with_other_seed(context, group, correct=grouped.leader_context):
        context = correct(context, group)
        return replace(context, key=context.key._replace(seed=1))

    monkeypatch.setattr(grouped, "leader_context", with_other_seed)
    assert distance_to_fewer_workers("bsp / allreduce:group={} / qsgd:4") > 1e-3


@pytest.mark.parametrize("channel", ["diff+after:5*topk:0.3", "diana+after:2*qsgd:4"])
def test_a_pipeline_ends_its_warm_up_alike_in_any_delivery_order(channel, monkeypatch):
    template = f"ssp:2 / allreduce:group={{}} / {channel}"
    for shuffle in None, 0, 1:
        assert distance_to_fewer_workers(template, steps=8, shuffle=shuffle) < ROUNDING

    monkeypatch.setattr(grouped.GroupedAverager, "_summed_differences", lambda self: None)
    assert distance_to_fewer_workers(template, steps=8, shuffle=None) > 1e-3


def test_a_group_holds_one_residual():
    def residual_entries(comm, engine):
        yield from ()
        core = open_core("bsp / allreduce:group=3 / ef+sign", 10, comm, engine)
        return sum(part.size for _, part in core.buckets.all[0].exchange.residuals(slice(0, 10)))

    assert Simulator(6).run(residual_entries) == [10, 0, 0, 10, 0, 0]


@pytest.mark.parametrize("channel", ["ef+topk:0.1", "signs", "ef+powersgd:2"])
def test_the_divergence_of_a_member_reaches_all_ranks(channel):
    def poisoned(x, rank, workers, step):
        return np.where((np.arange(x.size) == 7) & (rank == 3), np.inf, x)

    models = train(f"bsp / allreduce:group=2 / {channel}", 4, [1], "", poisoned)
    assert np.isnan(models).any(axis=1).all()


def test_a_run_reports_its_divergence():
    variant = "ssp:1 / allreduce:group=2 / ef+topk:0.5 / layerwise / sgd:1e60"
    with pytest.raises(Diverged):
        mpiddl.simulate(mpiddl.Run(variant, problem("breast_cancer", 4), 30))


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        "local:3 / allreduce:reduce=scatter,group=2 / ef+qsgd:4 / layerwise",
        "ssp:2 / allreduce:group=2 / diff+after:5*topk:0.3",
        "bsp / allreduce:auto,group=2 / ef+powersgd:2",
        "bsp / allreduce:group=2 / mc:0.5+topk:0.3 / partitioned:64B,credit=128B",
    ],
)
def test_checkpoints_resume_exactly(variant, tmp_path):
    whole = train(variant, 4, [10], "", gradient)
    saving = train(variant, 4, [5, "save", 5], tmp_path / "loop", gradient, shuffle=1)
    resumed = train(variant, 4, [2, "load", 5], tmp_path / "loop", gradient, shuffle=2)
    assert np.array_equal(saving, whole)
    assert np.array_equal(resumed, whole)

    job = job_of(variant)
    with pytest.raises(Killed):
        checkpointed(job, tmp_path / "run", kill_at=7)
    results, rounds = checkpointed(job, tmp_path / "run")
    assert min(rounds) > 1
    assert np.array_equal(results[0].x, mpiddl.simulate(job)[0].x)


@pytest.mark.slow
@pytest.mark.parametrize("sync", ["local:2", "ssp:2"])
@pytest.mark.parametrize("reduce", ["gather", "scatter"])
def test_resizing_delivers_every_gradient_once(sync, reduce, tmp_path):
    variant = f"{sync} / allreduce:reduce={reduce},group={{}} / ef+topk:0.4 / whole / sgd:1".format
    total = np.zeros(LAYOUT.size)

    def counted(x, rank, workers, step):
        total[...] += TARGETS[step, rank] / workers
        return TARGETS[step, rank]

    train(variant(2), 4, [3, "save"], tmp_path, counted)
    for ranks, group in (6, 2), (3, 1), (6, 3):
        train(variant(group), ranks, ["load", 3, "save"], tmp_path, counted)
    models = train(variant(2), 4, ["load", 30], tmp_path, lambda *_: 0)
    assert np.abs(models - (START - total)).max() < ROUNDING

    with pytest.raises(CheckpointError, match=r"group=3.* there, .*group=2.* here"):
        train(variant(2), 6, ["load"], tmp_path, counted)


@pytest.mark.parametrize(
    ("variant", "message"),
    [
        ("bsp / allreduce:group=3", "4 ranks do not divide into groups of 3: run on 3 or 6"),
        ("bsp / allreduce:group=8", "run on 8 ranks"),
        ("bsp / allreduce:group=0", "a group size of at least 1"),
        ("bsp / allreduce:group=1.5", "group"),
        ("asp / allreduce:group=2", "omit group=2"),
        ("ssp:2 / allreduce:quorum=solo,group=2", "omit group=2"),
        ("bsp / allreduce:native,group=2", "use allreduce:auto,group=2"),
        ("bsp / allreduce:torus:4,group=2", "does not divide those 2"),
        ("local:2 / dynamic:0.1,group=2", "group"),
        ("bsp / easgd:group=2", "group"),
    ],
)
def test_refusals(variant, message):
    with pytest.raises(ConfigurationError, match=message):
        mpiddl.simulate(job_of(variant))


def test_a_collective_of_the_user_has_a_clock_and_uncounted_messages(monkeypatch):
    def timed(comm, x, tag=0, ring=allreduces["ring"]):
        began = comm.now()
        yield comm.emulate_compute(1.0)
        assert comm.now() > began
        yield from ring(comm.uncounted(), x, tag)

    monkeypatch.setitem(allreduces._components, "timed", timed)
    assert distance_to_fewer_workers("bsp / allreduce:timed,group={}", shuffle=None) < ROUNDING


def test_a_recipe_takes_the_option():
    assert recipes.parse("mem_sgd:group=4").architecture.group == 4


@pytest.mark.parametrize(
    ("hosts", "group"),
    [
        ("000333", 3),
        ("002244", 2),
        ("0000", 1),
        ("0123", 1),
        ("0101", 1),
        ("000044", 2),
        ("000000008888", 4),
        ("0000006666", 2),
        ("0003336", 1),
        ("00220022", 1),
    ],
)
def test_placements(hosts, group):
    assert placement.group_by_host(hosts) == group

    size = 100_000  # beside which Bruck's headers vanish
    for algorithm in "bruck", "ring":

        def bytes_to_other_hosts(comm, engine, algorithm=algorithm):
            rows = np.zeros((comm.size, size), np.uint8)
            yield from allgathers[algorithm](comm, rows[comm.rank], rows)
            sent = comm.traffic.sent_to
            return sum(sent[peer].bytes for peer in sent if hosts[peer] != hosts[comm.rank])

        crossings = sum(Simulator(len(hosts)).run(bytes_to_other_hosts)) / (len(hosts) * size)
        assert placement.allgather_crossings(hosts, algorithm) == pytest.approx(crossings, rel=1e-4)
