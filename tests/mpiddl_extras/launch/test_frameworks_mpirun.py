"""Unchanged scripts for Hugging Face's Trainer, Accelerate and Lightning under `mpiddl launch`."""

import json
import socket
import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.launcher import HANG, ROOT, environment, launch, mpirun

torch = pytest.importorskip("torch")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]

SCRIPTS = ROOT / "tests/mpiddl_extras/launch/scripts"
NEEDS = {
    "trainer": ("transformers", "accelerate"),
    "accelerate": ("accelerate",),
    "lightning": ("lightning",),
}
INSTALLED = [name for name, packages in NEEDS.items() if all(map(find_spec, packages))]
VARIANTS = {
    "bsp": ("bsp / allreduce:auto", None),
    "powersgd": ("bsp / allreduce:auto / ef+powersgd:2", None),
    "diloco": ("local:4", "momentum:0.7,nesterov=yes"),
    "gossip": ("local:3 / gossip:path", None),
    "server": ("ssp:2 / ps:servers=1", None),  # deterministic, with its one worker
    "shards": ("ssp:0 / ps", None),
}
AUTO = {"auto": ("auto", None), "plan": ("auto:sparse_loco_4", None)}
NAMES = [f"network.{layer}.{name}" for layer in (0, 2) for name in ("weight", "bias")]
each_framework = pytest.mark.parametrize(
    "framework",
    [
        pytest.param(name, marks=pytest.mark.skipif(name not in INSTALLED, reason=f"no {name}"))
        for name in NEEDS
    ],
)
# With one worker, only Lightning builds a DistributedDataParallel.
RUNS = {name: [one for one in VARIANTS if one != "server" or name == "lightning"] for name in NEEDS}


def run(folder, framework, variant, name, *arguments):
    script = SCRIPTS / f"with_{framework}.py"
    return (VARIANTS | AUTO)[variant], [
        str(script),
        str(folder / f"{framework}-{name}"),
        *arguments,
    ]


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """Return a function that loads a file of each worker from a run's folder."""
    folder, runs = tmp_path_factory.mktemp("frameworks"), []
    for framework in INSTALLED:
        runs += [run(folder, framework, variant, variant) for variant in RUNS[framework]]
        runs += [run(folder, framework, "diloco", "sgd", "--inner=SGD")]
        for variant, inner in (("bsp", "Adam"), ("diloco", "SGD")):
            again = folder, framework, variant, f"resumed-{variant}", f"--inner={inner}"
            runs += [run(*again, "--steps=4"), run(*again, "--resume")]
        runs += [run(folder, framework, "plan", "auto", "--steps=4")]
        runs += [run(folder, framework, "auto", "auto", "--resume")]
        if framework != "accelerate":
            best = folder, framework, "gossip", "best"
            runs += [run(*best, "--steps=4")] * (framework == "lightning") + [run(*best, "--best")]
        if framework == "lightning":
            runs += [run(*best, "--resume", "--steps=12")]
    job = launch(2, [str(SCRIPTS / "frameworks.py"), json.dumps(runs)])
    assert job.code == 0, job.all
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    torchrun += ["--master-addr=127.0.0.1", "--local-addr=127.0.0.1", f"--master-port={port}"]
    runs = [run(folder, framework, "bsp", "gloo") for framework in INSTALLED]
    done = subprocess.run(
        [*torchrun, str(SCRIPTS / "frameworks.py"), json.dumps(runs)],
        env=environment() | {"GLOO_SOCKET_IFNAME": "lo"},
        capture_output=True,
        text=True,
        timeout=HANG,
    )
    assert done.returncode == 0, done.stderr

    def load(framework, name, file="rank?.pt"):
        found = [torch.load(path) for path in sorted(folder.glob(f"{framework}-{name}/{file}"))]
        assert found
        return found

    load.folder, load.output = folder, job.err
    return load


def weights(results, framework, name):
    return [one["weights"] for one in results(framework, name)]


def assert_equal(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@each_framework
def test_the_default_variant_equals_torchrun_with_gloo(results, framework):
    first, second = ours = results(framework, "bsp")
    assert_equal(ours, results(framework, "gloo"))
    assert len(first["seen"]) == 8
    assert not torch.equal(first["seen"][0], second["seen"][0])


@each_framework
def test_other_variants_equal_distributed_optimizer(results, framework):
    for variant in RUNS[framework][1:]:
        found = weights(results, framework, variant)
        assert_equal(found, results(framework, variant, "replay?.pt"))
        assert not torch.equal(found[0][0], weights(results, framework, "bsp")[0][0])


@each_framework
def test_the_frameworks_own_checkpoint_resumes(results, framework):
    assert len(results(framework, "resumed-bsp")[0]["seen"]) == 4
    assert_equal(weights(results, framework, "resumed-bsp"), weights(results, framework, "bsp"))


@each_framework
def test_diloco_resumes_its_outer_momentum_from_rank_0s_checkpoint(results, framework):
    # Plain SGD has no state of which the other worker's would be lost.
    assert_equal(weights(results, framework, "resumed-diloco"), weights(results, framework, "sgd"))


def test_the_choice_of_auto_survives_each_frameworks_checkpoint(results):
    assert results.output.count("auto continues with") == len(INSTALLED)
    assert results.output.count("topk:0.1*sign") >= 2 * len(INSTALLED)
    assert "auto chose" not in results.output  # on one machine, that would be dense
    for framework in INSTALLED:
        assert_equal(*weights(results, framework, "auto"))


@pytest.mark.skipif("trainer" not in INSTALLED, reason="no trainer")
@pytest.mark.parametrize("folder", ["", "checkpoint-8"])
def test_trainer_saves_the_final_model_in_the_middle_of_a_round(results, folder):
    from safetensors.torch import load_file

    saved = load_file(results.folder / "trainer-gossip" / folder / "model.safetensors")
    assert_equal(weights(results, "trainer", "gossip"), [[saved[name] for name in NAMES]] * 2)


@pytest.mark.skipif("lightning" not in INSTALLED, reason="no lightning")
def test_lightning_saves_the_final_model_in_the_middle_of_a_round(results):
    saved = results("lightning", "gossip", "last.ckpt")[0]["state_dict"]
    assert_equal(weights(results, "lightning", "gossip"), [[saved[name] for name in NAMES]] * 2)


@pytest.mark.skipif("lightning" not in INSTALLED, reason="no lightning")
def test_a_resumed_run_says_what_rank_0_could_not_save(results):
    assert "does not restore the other workers' own models and optimizer state" in results.output
    assert "To continue exactly, use --variant dense" in results.output


@pytest.mark.skipif("trainer" not in INSTALLED, reason="no trainer")
def test_the_best_model_is_loaded_at_the_end_in_the_middle_of_a_round(results):
    from safetensors.torch import load_file

    best = load_file(results.folder / "trainer-best" / "checkpoint-4" / "model.safetensors")
    assert_equal(weights(results, "trainer", "best"), [[best[name] for name in NAMES]] * 2)
