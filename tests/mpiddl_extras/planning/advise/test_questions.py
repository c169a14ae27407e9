"""Questions as people type them, and the short answer."""

import json
import random
import shlex
from dataclasses import replace

import pytest

from bench.cli import parse
from bench.perfmodel.cluster import NETWORKS, bundled_clusters, is_file, named_network, read
from bench.perfmodel.models import MODELS, workload
from bench.perfmodel.workload import Workload
from mpiddl.errors import ConfigurationError
from mpiddl_extras.planning.advise.accuracy import describe
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.advise.caveats import PCIE_BANDWIDTH, caveats
from mpiddl_extras.planning.advise.command import advise, scenario_of
from mpiddl_extras.planning.advise.model_sizes import parameter_count, square_layers
from mpiddl_extras.planning.model.methods import IDENTITY, SCATTER
from mpiddl_extras.planning.model.ranking import Goal
from tests.sampling import sweep


@pytest.fixture
def ask(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def answer(question):
        advise(parse(["advise", *shlex.split(question)]))
        captured = capsys.readouterr()
        return captured.err + captured.out

    return answer


def setting_of(question, cluster):
    return scenario_of(parse(["advise", *question.split()]), read(bundled_clusters()[cluster]))


def step_times(setting):
    advice = Advice(setting)
    return {row.method.text: row.seconds for row in advice.rows + advice.rungs}


@pytest.mark.parametrize(
    "text", ["10gbit", "10Gb/s", "10 Gbit/s", "10gbps", "10GigE", "10000mbit", "1.25GB/s", "10Gb"]
)
def test_a_speed_is_the_same_network_in_any_spelling(text):
    for command in "advise", "run", "cells":
        assert not is_file(parse([command, "--network", text]).network)
    assert named_network(text).network == NETWORKS["10gbe"].network


def test_a_path_that_looks_like_a_speed_is_read_as_a_file(ask, tmp_path):
    (tmp_path / "10Gb").mkdir()
    (tmp_path / "10Gb/s").write_text('name = "ours"\nalpha = 1e-5\nbeta = 1e-9\nnodes = 1')
    assert "on ours" in ask("--network 10Gb/s")


def test_the_stored_model_error_stays_that_of_the_surveys_model(ask, tmp_path):
    printed = ask("--nodes 1 --out .")
    stored = json.loads((tmp_path / "advice.json").read_text())
    assert stored["model_error"].keys() == {"Horovod", "BytePS"}
    assert stored["model_error"]["Horovod"] == pytest.approx([-0.138, 0.067], abs=1e-3)
    assert describe(stored["prediction_error"]) in printed


@pytest.mark.parametrize("text", ["10G", "10gb", "10GB", "10gb/s", "10GBPS"])
def test_an_ambiguous_speed_gets_both_readings(text):
    with pytest.raises(ConfigurationError, match=r"10Gbit/s for bits.*10GB/s for bytes"):
        named_network(text)


@pytest.mark.parametrize(
    ("text", "count"), [("350M", 350e6), ("1.5b", 1.5e9), ("7e9", 7e9), ("1,234,567", 1234567)]
)
def test_a_model_has_the_parameters_that_were_asked_for(text, count):
    assert Workload("", 1, 1.0, square_layers(parameter_count(text))).bytes == 4 * count


@pytest.mark.parametrize(
    ("question", "message"),
    [
        ("--model 7B", "--compute 250ms"),
        ("--model 400MB --compute 1", "400M for parameters, or 100M for that many bytes"),
        ("--model 7 --compute 1", "such as 350M"),
        ("--model 1,5B --compute 1", "unknown model"),
        ("--model 1e999 --compute 1", "such as 350M"),
        ("--compute 1 --stragglers slow:2", "make them equal"),
        ("--stragglers slow:factor=0", "for example slow:worker=0,factor=4"),
        ("--network nvlink --nodes 4", "link between nodes"),
        ("--nodes 100000 --gpus 100000", "workers"),
        ("--model missing.csv", "--model 350M"),
    ],
)
def test_an_unclear_question_gets_a_remedy(ask, question, message):
    with pytest.raises(ConfigurationError, match=message):
        ask(question)


def test_a_time_may_have_a_unit():
    for text in "0.25", "250ms", "250 ms", "2.5e-1s", "250000\u00b5s":
        assert parse(["advise", "--compute", text]).compute == pytest.approx(0.25)
    for text in "0", "nan", "3m", "":
        with pytest.raises(SystemExit):
            parse(["advise", "--compute", text])


@pytest.mark.slow
def test_shapes_alone_draw_a_warning_until_the_time_is_given(ask, tmp_path):
    (tmp_path / "net.csv").write_text("name,shape\na,256x256x3x3\nb,256x256x3x3\n")
    first, *_ = ask("--model net.csv").splitlines()
    assert first.startswith("warning")
    assert "--compute" in first
    assert "guess" not in ask("--model net.csv --compute 80ms")


@pytest.mark.slow
def test_a_file_gets_the_times_of_the_same_model_by_name(tmp_path):
    model = workload("vgg16")
    layers = [{"name": one.name, "shape": one.shape, "flop": one.work} for one in model.layers]
    path = tmp_path / "mine.json"
    path.write_text(json.dumps({"seconds": model.seconds, "layers": layers}))
    named = step_times(setting_of("--model vgg16", "bcube"))
    assert step_times(setting_of(f"--model {path}", "bcube")) == named
    assert step_times(setting_of(f"--model {path} --device cpu", "bcube")) != named


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "group"), [("bcube", ""), ("cloud-25gbe", ",group=8")])
def test_a_method_has_one_time_in_any_spelling(cluster, group):
    times = step_times(setting_of("--model resnet50", cluster))
    for rung, other in (
        (f"auto{group} / int8 / fused:25MB", f"{SCATTER}{group} / ef+int8 / fused:25MB"),
        ("auto / ef+after:2*powersgd:4 / fused:2MB", "allreduce:auto / ef+powersgd:4 / fused:2MB"),
    ):
        assert times[f"bsp / allreduce:{rung}"] == times[f"bsp / {other}"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sweep(quick=1, full=20)))
def test_a_faster_link_never_gives_a_longer_step(seed):
    rng = random.Random(seed)
    question = f"--model {rng.choice(list(MODELS))} --nodes {rng.randint(2, 20)}"
    setting = setting_of(question, rng.choice(list(bundled_clusters())))
    gbit = rng.uniform(1, 10)
    before = {}
    for factor in 1, 1.01, 4, 4.04, 40:
        link = replace(setting.cluster.link, beta=8e-9 / (factor * gbit))
        after = step_times(replace(setting, cluster=replace(setting.cluster, link=link)))
        assert not [text for text in before if after[text] > before[text] * (1 + 1e-9)]
        before = after


@pytest.mark.slow
def test_a_rough_method_is_not_recommended_even_if_it_is_the_fastest():
    setting = setting_of("--model vgg16 --stragglers slow:0.3,factor=1000", "bcube")
    advice = Advice(setting, Goal(1e-3))
    assert advice.rows[0].method.rough
    assert advice.best.method.sync.startswith(("bsp", "local"))
    assert not advice.best.method.rough


@pytest.mark.slow
@pytest.mark.parametrize(
    ("question", "expected"),
    [
        ("--model 70B --compute 2s --network 25gbe --gpus 8", "needs 1,120.0 GB"),
        ("--model 7B --compute 2s --network 100mbit --nodes 100", "unknown error"),
        ("--model vgg16 --network cloud-25gbe", "TCP is capped at 18 Gbit/s"),
        ("--model vgg16 --network 1e-5,1e-9,1e-10 --nodes 1", "on a CPU"),
    ],
)
def test_the_answer_is_short_and_starts_with_a_command(ask, question, expected):
    text = ask(question)
    lines = text.splitlines()
    assert len(lines) <= 28  # a warning and --out add one each
    assert lines[1].startswith("  mpirun -np ")
    assert expected in " ".join(lines)


@pytest.mark.slow
def test_priority_and_servers_are_details(ask):
    short = ask("--model vgg16 --network 25gbe")
    verbose = ask("--model vgg16 --network 25gbe --verbose")
    for text in "partitioned", "Only run and simulate gain from priority", "8 more hosts":
        assert text in verbose
        assert text not in short


@pytest.mark.parametrize("text", ["slow", "Slow:factor=2", "lognormal:sigma=1", "intermittent"])
def test_stragglers_without_a_time_keep_the_models(text):
    for option, seconds in ("", workload("vgg16").seconds), ("--compute 2", 2):
        setting = setting_of(f"--model vgg16 --stragglers {text} {option}", "bcube")
        assert setting.stragglers.mean == setting.workload.seconds == seconds


@pytest.mark.slow
def test_interconnects_stand_for_presets(ask):
    assert ask("--network NVLink --gpus 4") == ask("--network a100-roce --nodes 1 --gpus 4")
    infiniband = ask("--model vgg16 --network infiniband")
    assert "on ib100" in infiniband
    assert "TCP may stop" not in infiniband
    assert "TCP may stop" in ask("--model vgg16 --network 100Gb/s")


@pytest.mark.slow
def test_gpus_give_the_answer_of_a_cluster_file(ask, tmp_path):
    settings = 'name = "10gbe"\nprotocol = "tcp"\ngbit = 10\ngpus = 6\nbus = "pcie4"'
    (tmp_path / "ours.toml").write_text(settings)
    typed = ask("--model vgg16 --nodes 3 --network 10gbe --gpus 6")
    assert "mpirun -np 18 " in typed
    assert typed == ask("--model vgg16 --nodes 3 --network ours.toml")


def caveats_of(question, cluster):
    setting = replace(setting_of(question, cluster), compressors=(IDENTITY,), advisable_only=True)
    return "\n".join(caveats(Advice(setting)))


def test_a_model_must_fit_with_the_buffers_of_its_method():
    assert "48.0 GB, which does not fit" in caveats_of("--model 3B --compute 2", "cloud-25gbe")
    assert "fit" not in caveats_of("--model 3B --compute 2", "a100-roce")
    assert "with Adam and int8" in caveats_of("--model 3B --compute 3", "bcube")


def test_the_cost_of_staging_is_the_estimate_of_launch():
    from mpiddl_extras.launch import staging

    assert staging.PCIE_BANDWIDTH == PCIE_BANDWIDTH
    question = "--model 1.3B --compute 0.35 --nodes 1"
    assert "416 ms: at most 46%" in caveats_of(question, "a100-roce")
    assert not caveats_of(f"{question} --gpus 1", "a100-roce")
    assert "CUDA" not in caveats_of(f"{question} --device cpu", "a100-roce")


def test_16_bit_gradients_are_named_where_they_gain():
    waiting = "--model 1B --compute 1ms"  # all but the latency is halved
    assert "gains 1.99x if it needs no more steps" in caveats_of(waiting, "bcube")
    assert "try that first" in caveats_of(f"{waiting} --nodes 1", "v100-10gbe")
    assert "16-bit" not in caveats_of("--model 1B --compute 100", "bcube")


def test_fp16_is_named_only_where_it_outweighs_its_conversions():
    waiting = "--model 1B --compute 1ms --gpus 1 --device"
    assert "--variant fp16" in caveats_of(f"{waiting} gpu", "a100-roce")
    on_a_cpu = caveats_of(f"{waiting} cpu", "a100-roce")
    assert "hook first" in on_a_cpu
    assert "--variant fp16" not in on_a_cpu
