"""Servers and gossip in groups: n ranks compute what n / G workers compute on the groups' means."""

import re
import warnings
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture import grouped_exchange
from mpiddl.architecture.gossip import Gossip
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged
from mpiddl.problems import problem
from mpiddl.recipes import recipes
from mpiddl.train import rank_program
from mpiddl.variant import Variant
from mpiddl_extras.rules.runtime.names import Graphs
from tests.channel_specs import every_compressor, texts
from tests.mpiddl.architecture.test_groups import ROUNDING, TARGETS, gradient
from tests.mpiddl.bare_core import LAYOUT, START, train
from tests.mpiddl.checkpoint.interrupted_runs import Killed, checkpointed, job_of
from tests.sampling import FULL

FORMS = (
    "bsp / ps:group={}",
    "local:2 / ps:servers=2,group={}",
    "bsp / gossip:path,gamma=0.3,group={}",
)
CREDIT = "partitioned:64B,credit=128B"


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks leave receives posted that MPI would cancel."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def is_supported(text, workers=3):
    try:
        variant = Variant.parse(text)
        variant.check(problem("nc", workers), workers + variant.architecture.servers)
    except ConfigurationError:
        return False
    return True


def distance_to_fewer_workers(template, group=2, groups=3, steps=5):
    """The gradient is linear, so a group's local steps are those on its mean gradient too."""

    def mean_gradient(x, rank, workers, step):
        return x - TARGETS[step, rank * group : (rank + 1) * group].mean(axis=0)

    models = train(template.format(group), group * groups, [steps], "", gradient, shuffle=1)
    ungrouped = template.format(1).replace(CREDIT, "fused:64B,split=yes")  # the same buckets
    expected = train(ungrouped, groups, [steps], "", mean_gradient)
    assert np.array_equal(models, models[::group].repeat(group, axis=0))
    assert not np.array_equal(models[0], START)
    return np.abs(models[::group] - expected).max()


@pytest.mark.slow
@every_compressor
def test_every_compressor_and_channel_equals_fewer_workers(compressor):
    cases = [f"{form} / {channel}" for channel in texts(compressor) for form in FORMS]
    supported = [case for case in cases if is_supported(case.format(1))]
    for template in supported if FULL else supported[len(compressor) % 4 :: 4]:
        assert is_supported(template.format(2), workers=6), template
        assert distance_to_fewer_workers(template) < ROUNDING, template


@pytest.mark.parametrize(
    ("template", "group", "groups"),
    [
        ("bsp / ps:group={} / identity / layerwise / adam:0.1", 3, 2),
        ("local:3 / ps:down=diff+qsgd:4,group={} / ef+sign / fused:100B", 2, 3),
        (f"bsp / ps:servers=3,group={{}} / ef+topk:0.3 / {CREDIT}", 4, 1),
        ("bsp / ps:group={} / identity / whole / lamb:0.1", 3, 1),  # one server has whole layers
        ("local:2 / gossip:ring,order=cta,group={} / identity / layerwise", 2, 4),
        ("bsp / gossip:one_peer_exponential,group={} / identity / whole", 2, 4),
        (f"bsp / gossip:path,gamma=0.3,group={{}} / diff+topk:0.3 / {CREDIT}", 2, 3),
        ("local:2 / gossip:path,group={} / identity / whole / sgd:0.1>momentum:0.5", 3, 3),
        ("bsp / gossip:path,group={} / identity / whole / quasi_global:0.1", 2, 3),
    ],
)
def test_other_parts_and_sizes_equal_fewer_workers(template, group, groups):
    assert distance_to_fewer_workers(template, group, groups) < ROUNDING


def test_other_random_streams_are_noticed(monkeypatch):
    def with_other_seed(context, group, correct=grouped_exchange.between_groups):
        context = correct(context, group)
        return replace(context, key=context.key._replace(seed=1))

    monkeypatch.setattr(grouped_exchange, "between_groups", with_other_seed)
    assert distance_to_fewer_workers("bsp / gossip:path,gamma=0.3,group={} / qsgd:4") > 1e-3


@pytest.mark.parametrize("servers", ["ps:group=2", "ps:servers=2,group=4"])
def test_dense_servers_have_the_curve_of_all_reduce(servers):
    def loss_curve(architecture):
        job = job_of(f"local:2 / {architecture} / identity / layerwise", 4, eval_every=1)
        return mpiddl.simulate(job)[0].curve["loss"]

    assert loss_curve(servers) == pytest.approx(loss_curve("allreduce"), rel=ROUNDING)


@pytest.mark.parametrize("architecture", ["ps:group=2", "gossip:ring,group=2"])
def test_the_divergence_of_a_member_reaches_all_ranks(architecture):
    def poisoned(x, rank, workers, step):
        return np.where((np.arange(x.size) == 7) & (rank == 3), np.inf, x)

    models = train(f"bsp / {architecture} / diff+topk:0.1", 4, [1], "", poisoned)
    assert np.isnan(models).any(axis=1).all()

    too_fast = f"bsp / {architecture} / identity / layerwise / sgd:1e60"
    with pytest.raises(Diverged):
        mpiddl.simulate(mpiddl.Run(too_fast, problem("breast_cancer", 4), 30))


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        "local:3 / ps:down=diff+qsgd:4,group=2 / ef+qsgd:4 / layerwise / sgd:0.1>momentum:0.5",
        f"bsp / ps:servers=2,group=2 / diff+int8 / {CREDIT} / adam:0.1",
        "local:2 / gossip:ring,gamma=0.3,group=2 / diff+qsgd:4 / whole / sgd:0.1>momentum:0.5",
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
    uninterrupted = mpiddl.simulate(job)[0]
    assert min(rounds) > 1
    assert np.array_equal(results[0].x, uninterrupted.x)
    assert np.array_equal(results[0].curve["loss"], uninterrupted.curve["loss"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "template",
    [
        "local:2 / ps:group={} / ef+topk:0.4",
        "bsp / ps:servers=2,down=diff+topk:0.5,group={} / ef+topk:0.4",
        "local:2 / gossip:complete,gamma=0.5,group={} / diff+topk:0.5",
    ],
)
def test_resizing_delivers_every_gradient_once(template, tmp_path):
    variant = f"{template} / layerwise / sgd:1".format
    total = np.zeros(LAYOUT.size)

    def counted(x, rank, workers, step):
        total[...] += TARGETS[step, rank] / workers
        return TARGETS[step, rank]

    train(variant(2), 4, [3, "save"], tmp_path, counted)
    for ranks, group in (6, 2), (3, 1), (6, 3):
        train(variant(group), ranks, ["load", 3, "save"], tmp_path, counted)
    models = train(variant(2), 4, ["load", 30], tmp_path, lambda *_: 0)
    assert np.abs(models.mean(axis=0) - (START - total)).max() < ROUNDING

    with pytest.raises(CheckpointError, match=r"group=3.* there, .*group=2.* here"):
        train(variant(2), 6, ["load"], tmp_path, counted)


@pytest.mark.slow
@pytest.mark.parametrize(
    "template",
    [
        "bsp / ps:down=diff+topk:0.5,group={} / diff+topk:0.5 / layerwise / momentum:0.1",
        "bsp / gossip:ring,gamma=0.3,group={} / diff+topk:0.5 / whole / sgd:0.1>momentum:0.5",
    ],
)
def test_groups_are_resized_like_as_many_workers(template, tmp_path):
    def resized(group):
        def shared(x, rank, workers, step):
            return x - TARGETS[step, rank // group]

        folder = tmp_path / str(group)
        train(template.format(group), 2 * group, [3, "save"], folder, shared)
        return train(template.format(group), 3 * group, ["load", 3], folder, shared)[::group]

    assert np.abs(resized(2) - resized(1)).max() < ROUNDING


@pytest.mark.parametrize("leaver", [0, 3])
@pytest.mark.parametrize("architecture", ["ps:", "ps:servers=1,", "gossip:ring,"])
def test_a_worker_that_closes_early_is_an_error(architecture, leaver):
    variant = f"bsp / {architecture}group=2"
    with pytest.raises(ConfigurationError, match=rf"rank {leaver} called close\(\) after 2 rounds"):
        train(variant, 4, lambda rank: [2 if rank == leaver else 4], "", gradient)
    with pytest.raises(ConfigurationError, match="finish early"):
        mpiddl.simulate(job_of(variant, 4, rounds_per_worker=(4, 4, 2, 2)))


@pytest.mark.parametrize(
    ("variant", "message"),
    [
        ("bsp / ps:group=3", "4 ranks do not divide into groups of 3: run on 3 or 6"),
        ("bsp / ps:servers=1,group=3", "4 workers .* run on 7 ranks"),
        ("bsp / gossip:ring,group=8", "run on 8 ranks"),
        ("bsp / ps:group=0", "a group size of at least 1"),
        ("bsp / gossip:ring,group=1.5", "a group size"),
        ("asp / ps:group=2", "waits for all of its ranks.*omit group=2"),
        ("ssp:1 / gossip:ring,group=2", "waits for all of its ranks.*omit group=2"),
        ("bsp / ps:backup=1,group=2", "without backup workers"),
    ],
)
def test_refusals(variant, message):
    with pytest.raises(ConfigurationError, match=message):
        mpiddl.simulate(job_of(variant))


def test_a_rule_cannot_mix_in_groups():
    with pytest.raises(ValueError, match="omit the group"):
        Graphs("ring")("ring,group=2", 4)


def test_a_graph_from_a_file_has_a_node_for_each_group(tmp_path):
    def fingerprint(edges):
        path = tmp_path / f"{len(edges)}.txt"
        path.write_text(edges)
        architecture = Gossip(str(path), group=2)
        mpiddl.simulate(mpiddl.Run(f"bsp / {architecture}", problem("het", 6), 1))
        return architecture.fingerprint(6), Gossip(str(path)).fingerprint(3)

    path, triangle = fingerprint("0 1\n1 2\n"), fingerprint("0 1\n1 2\n2 0\n")
    assert path[0] == path[1] != triangle[0] == triangle[1]


@pytest.mark.parametrize(
    ("graph", "ranks", "advised"),
    [
        ("hypercube", 12, [8, 16]),
        ("hypercube", 400, [256, 512]),
        ("random_regular:3", 8, [16]),
        ("{folder}/path.txt", 8, [20]),
        ("{folder}/path.txt", 28, [20]),
    ],
)
def test_an_error_about_the_graph_advises_numbers_of_ranks_that_work(
    graph, ranks, advised, tmp_path
):
    (tmp_path / "path.txt").write_text("0 1\n1 2\n2 3\n3 4\n")
    architecture = Gossip(graph.format(folder=tmp_path), group=4)
    variant = replace(Variant.parse("bsp / gossip:ring"), architecture=architecture)
    with pytest.raises(ConfigurationError) as caught:
        variant.check(problem("iso", ranks), ranks)

    (advice,) = re.findall(r"use ([\d or]+) ranks", str(caught.value))
    assert [int(size) for size in advice.split(" or ")] == advised
    for size in advised:
        variant.check(problem("iso", size), size)


def test_an_error_that_no_number_of_ranks_ends_keeps_its_cause():
    variant = Variant.parse("bsp / gossip:torus,weights=fastest,group=2")
    with pytest.raises(ConfigurationError, match="3 nodes.*weights=metropolis"):
        variant.check(problem("iso", 6), 6)


def test_recipes_take_the_option():
    assert str(recipes.parse("wfbp_ps:group=4").architecture) == "ps:group=4"
    assert recipes.parse("choco_sgd:group=4").architecture.group == 4


def traffic_warnings(text, hosts):
    """Return the warnings of a run on `hosts`, and its bytes between them over dense means'."""
    variant = Variant.parse(text)
    workers = len(hosts) - variant.architecture.servers
    job = mpiddl.Run(variant, problem("digits", workers), rounds=1, curve=False)

    def program(comm, engine):
        yield from rank_program(job, comm, engine)
        sent = comm.traffic.sent_to
        return sum(sent[peer].bytes for peer in sent if hosts[peer] != hosts[comm.rank])

    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", mpiddl.TrafficWarning)
        patch.setattr(SimulatedCommunicator, "hosts", hosts, raising=False)
        crossing = sum(Simulator(len(hosts), batched=False).run(program))
    dense = 2 * max(len(set(hosts[:workers])) - 1, 1) * job.problem.start().nbytes
    return [str(one.message) for one in caught], crossing / (variant.sync.period * dense)


@pytest.mark.parametrize(
    ("variant", "hosts", "advice"),
    [
        ("bsp / ps", "000111", "ps:group=3"),
        ("bsp / ps:group=2", "00001111", "ps:group=4"),
        ("local:2 / ps:servers=2", "001123", "ps:servers=2,group=2"),
        ("bsp / ps:servers=2,group=2", "0000111123", "ps:servers=2,group=4"),
    ],
)
def test_the_warning_has_the_excess_and_names_a_group_that_ends_it(variant, hosts, advice):
    (message,), ratio = traffic_warnings(variant, hosts)
    assert f"{ratio:.1f} times" in message
    assert f" {advice} " in message

    messages, grouped_ratio = traffic_warnings(f"{variant.split('/')[0]}/ {advice}", hosts)
    assert not messages
    assert grouped_ratio < ratio


@pytest.mark.parametrize(
    ("variant", "hosts", "expected"),
    [
        ("bsp / ps", "0000", ""),
        ("bsp / ps", "0123", ""),
        ("asp / ps", "0011", ""),  # it cannot have groups
        ("bsp / ps:down=diff+int8 / int8", "0011", ""),
        ("local:8 / ps", "000111", ""),  # less than a dense all-reduce in every step
        ("bsp / ps:servers=1", "00001", ""),
        ("bsp / gossip:ring", "000111", ""),  # groups would change the algorithm
        ("bsp / gossip:complete", "001122", ""),
        ("bsp / gossip:ring,order=cta,group=4", "0011", "spans hosts.*ring,order=cta,group=2"),
        ("bsp / ps:group=4", "0011", "spans hosts.*ps:group=2"),
        ("bsp / gossip:ring,group=2", "0123", "spans hosts.*omit"),
    ],
)
def test_other_placements(variant, hosts, expected):
    messages, _ = traffic_warnings(variant, hosts)
    assert len(messages) == bool(expected)
    assert re.search(expected, "".join(messages))
