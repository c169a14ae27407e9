"""`--variant auto` with given measurements, in a job of two ranks; test_launch.py starts it."""

import csv
import re
from copy import deepcopy
from types import SimpleNamespace

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel as DDP

import mpiddl
from mpiddl.pytorch import DistributedOptimizer
from mpiddl.system import host_memory
from mpiddl_extras.ladder import RUNGS, SPARSE, Conditions, choose
from mpiddl_extras.launch import auto, report, session, spare_memory
from mpiddl_extras.measuring.peers import step_costs
from mpiddl_extras.measuring.peers.batched import batched_loss
from mpiddl_extras.measuring.peers.tasks import TASKS
from mpiddl_extras.measuring.peers.tiny_tasks import TINY_TASKS
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD, seeded, values
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network
from tests.mpiddl_extras.launch.scripts.in_process import call

pytestmark = pytest.mark.filterwarnings("error:the replicas", "error:load_state_dict does not")
PLAN = "auto:int8,adaptive_loco_4"
LOCAL = "auto", "--local-steps"
WIDE = nn.Linear(12, 256), nn.Linear(256, 256), nn.Linear(256, 12)  # which low rank shrinks most
for layer in WIDE:
    nn.init.orthogonal_(layer.weight, generator=torch.Generator().manual_seed(0))
    nn.init.zeros_(layer.bias)


def same(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def adamw(model):
    return torch.optim.AdamW(model.parameters(), 0.01)


def train(model, optimizer, inputs):
    for x in inputs:
        model.zero_grad()
        loss(model, x).backward()
        optimizer.step()


def run(variant, *options, optimizer=adamw, count=18, middle=()):
    def script():
        model = DDP(network(*deepcopy(middle)))
        train(model, optimizer(model), batches(count))
        return model

    return values([call(seeded(script), "--variant", variant, *options)])


def printed(capsys):
    return WORLD.bcast(capsys.readouterr().err)


@pytest.fixture
def hosts(monkeypatch):
    """Put each rank on a host of its own, and return a function that sets the measurements."""
    monkeypatch.setattr(auto, "MPI", SimpleNamespace(Get_processor_name=lambda: f"host{RANK}"))
    measured = session.DDPSession.workload

    def given(bandwidth, first=0.01, later=0.01):
        def workload(own):
            seconds = (first if own.new_steps == 1 else later) / (1 + RANK)
            return measured(own)._replace(compute=seconds)

        monkeypatch.setattr(auto, "probe", lambda *_: (1e-5, bandwidth, 1e-10))
        monkeypatch.setattr(session.DDPSession, "workload", workload)

    return given


FAST, SLOW = 1e9, 1e4  # bytes per second; the gradient has 1,696


def test_on_one_machine_it_equals_the_default_without_a_probe(capsys, monkeypatch):
    monkeypatch.setattr(auto, "probe", None)
    same(run("auto"), run("bsp / allreduce:auto"))
    assert "auto chose dense, since all workers share one machine" in printed(capsys)


def test_on_a_fast_link_it_equals_the_default(hosts, capsys):
    hosts(FAST)
    same(run("auto"), run("bsp / allreduce:auto"))
    text = printed(capsys)
    assert "auto chose dense for 10 ms of computation" in text
    assert "--local-steps" not in text


@pytest.mark.parametrize(("middle", "name"), [((), "int8"), (WIDE, "powersgd")])
def test_on_a_slow_link_all_workers_hold_one_model_in_every_step(hosts, capsys, middle, name):
    def checked_adamw(model):
        def compare(*_):
            weights = values([model])
            same(WORLD.bcast(weights), weights)

        optimizer = adamw(model)
        optimizer.register_step_post_hook(compare)
        return optimizer

    hosts(SLOW)
    found = run("auto", optimizer=checked_adamw, middle=middle)
    text = printed(capsys)
    assert re.search(f"chose {name} .* times as fast .* times the steps", text)
    assert text.count("--local-steps") == 1
    assert re.search(r"mpiddl: --local-steps would take adaptive_loco.* times as fast", text)
    (repeat,) = re.findall(r"--variant (auto:\S+)", text)
    same(run(repeat, middle=middle), found)


def test_local_steps_are_not_suggested_for_a_small_gain():
    def suggestion(bandwidth):
        conditions = Conditions(2, 10**7, "adam", 0.1, 0, bandwidth, 0)
        assert choose(conditions, local_steps=True) in SPARSE
        return auto.suggest_local_steps(conditions, choose(conditions))

    assert not suggestion(5.3e7)
    assert suggestion(2e5)


def test_an_optimizer_that_was_not_measured_gets_no_powersgd(hosts, capsys):
    hosts(SLOW)
    run("auto", optimizer=lambda model: torch.optim.RMSprop(model.parameters()), middle=WIDE)
    text = printed(capsys)
    assert re.search("auto chose int8 .* It takes no powersgd", text)
    assert "--local-steps" not in text


@pytest.mark.parametrize(
    ("variant", "notices"),
    [
        ("powersgd", 1),
        ("auto:int8,powersgd", 1),
        ("auto", 0),
        ("bsp / allreduce / ef+topk:0.5", 0),
        ("adaptive_loco_4", 0),
    ],
)
def test_a_job_says_once_that_a_weight_without_a_gradient_may_move(capsys, variant, notices):
    def script():
        model = DDP(network())
        weight = model.module[0].weight
        weight.register_hook(lambda gradient: gradient.triu())
        before = weight.detach().clone()
        train(model, torch.optim.Adam(model.parameters(), 0.01), batches(8))
        return bool((weight - before).tril(-1).any())

    assert call(seeded(script), "--variant", variant) == bool(notices)
    assert printed(capsys).count("zero on every worker may still move") == notices


@pytest.mark.parametrize(("variant", "moves"), [("int8", False), ("ef+sign", True)])
def test_the_notice_does_not_promise_that_unused_rows_stay(capsys, variant, moves):
    def script():
        model = DDP(torch.nn.Embedding(8, 4))
        optimizer = torch.optim.Adam(model.parameters(), 0.01)
        before = model.module.weight.detach().clone()
        for _ in range(5):
            optimizer.zero_grad()
            model(torch.tensor([RANK])).square().sum().backward()
            optimizer.step()
        return not torch.equal(model.module.weight[-1], before[-1])

    assert call(seeded(script), "--variant", variant) == moves
    notice = printed(capsys)
    assert "may still move" in notice
    assert "stay" not in notice


def test_powersgd_overlaps_both_all_reduces_with_backward_and_keeps_its_result():
    def train_with(collective):
        torch.manual_seed(RANK)
        model = network(*deepcopy(WIDE))
        variant = f"bsp / allreduce:{collective} / ef+after:2*powersgd:4 / fused:64KB"
        early = []

        def finish_sent_buckets(_):
            reducer = optimizer._exchange.reducer
            while not all(decoding.done for decoding in reducer.decodings):
                reducer.core.engine.poll()
            early.append(len(reducer.decodings))

        with DistributedOptimizer(model, adamw(model), variant) as optimizer:
            model[0].weight.register_hook(finish_sent_buckets)
            train(model, optimizer, batches(5))
        return values([model]), early

    overlapped, early = train_with("auto")
    expected, late = train_with("halving_doubling")
    assert min(early) > max(late) == 0
    same(overlapped, expected)


def test_rows_that_are_never_used_stay_under_powersgd():
    def script():
        model = DDP(nn.Embedding(40, 30, padding_idx=0))
        before = model.module.weight.detach().clone()
        optimizer = torch.optim.Adam(model.parameters(), 0.01)
        for _ in range(12):
            model.zero_grad()
            (model(torch.randint(30, (64,))) * torch.randn(64, 30)).sum().backward()
            optimizer.step()
        return (model.module.weight != before).any(1).tolist()

    assert call(seeded(script), "--variant", "powersgd") == [False] + [True] * 29 + [False] * 10


@pytest.mark.parametrize(("first", "start"), [(0.01, "adaptive_loco"), (100, "dense")])
def test_on_request_it_goes_sparse_and_says_how_to_repeat_that(hosts, capsys, first, start):
    hosts(SLOW, first)
    found, text = run(*LOCAL), printed(capsys)
    assert "--local-steps" not in text
    assert re.search(r"chose adaptive_loco.* times as fast .* times the steps.* higher loss", text)
    assert text.count("auto chose") == text.count("per worker 18 steps") == 1
    assert re.search(r"chose (adaptive_loco_\d+) .* pass --variant \1 --outer sgd:1\.", text)
    (repeat,) = re.findall(rf"--variant (auto:{start}\S+)", text)
    same(WORLD.bcast(found), found)
    same(run(repeat), found)
    assert not torch.equal(found[0], run("auto:dense")[0])


def test_the_probe_measures_and_all_ranks_agree():
    link = auto.probe(WORLD, torch.device("cpu"))
    assert WORLD.allgather(link) == [link] * 2
    assert all(0 < value < float("inf") for value in link)


class OwnAdam(torch.optim.Adam):
    pass


def with_own_iterate(model):
    optimizer = adamw(model)

    def add_iterate(*_):
        for parameter in model.parameters():
            optimizer.state[parameter]["z"] = parameter.detach().clone()

    optimizer.register_step_post_hook(add_iterate)
    return optimizer


def without_a_gradient(model):
    optimizer = torch.optim.AdamW(model.parameters())
    optimizer.register_step_pre_hook(lambda *_: setattr(model.module[0].weight, "grad", None))
    return optimizer


@pytest.mark.parametrize(
    ("optimizer", "is_covered"),
    [
        (without_a_gradient, True),
        (lambda model: torch.optim.SGD(model.parameters(), 0.1, 0.9), True),
        (lambda model: torch.optim.Adam(model.parameters()), True),
        (lambda model: torch.optim.SGD(model.parameters(), 0.1), False),
        (lambda model: torch.optim.RMSprop(model.parameters()), False),
        (lambda model: OwnAdam(model.parameters()), False),
        (lambda model: torch.optim.AdamW(model.module[0].parameters()), False),
        (lambda model: ZeroRedundancyOptimizer(model.parameters(), torch.optim.AdamW), False),
        (with_own_iterate, False),
    ],
)
def test_only_measured_optimizers_take_local_steps(hosts, capsys, optimizer, is_covered):
    hosts(SLOW)
    found, text = run(*LOCAL, optimizer=optimizer), printed(capsys)
    same(WORLD.bcast(found), found)
    assert ("auto chose adaptive_loco" if is_covered else "auto chose int8") in text
    assert ("It takes no local steps" in text) != is_covered


def test_two_models_at_once_take_no_local_steps(hosts, capsys):
    def script():
        models = DDP(network()), DDP(network())
        optimizers = [adamw(model) for model in models]
        for inputs in batches(6).split(1):
            for model, optimizer in zip(models, optimizers, strict=True):
                train(model, optimizer, inputs)

    hosts(SLOW)
    call(script, "--variant", *LOCAL)
    assert printed(capsys).count("auto chose int8") == 2


@pytest.mark.parametrize("name", ["adaptive_loco_4", "adaptive_loco_16"])
def test_a_move_equals_a_dense_step_and_then_the_rung(name):
    torch.manual_seed(RANK)
    model = network()
    inner, inputs = adamw(model), batches(18)
    with DistributedOptimizer(model, inner) as optimizer:
        train(model, optimizer, inputs[:1])
    with DistributedOptimizer(model, inner, RUNGS[name].variant, outer=RUNGS[name].outer) as second:
        with pytest.warns(UserWarning, match="does not restore the residuals"):
            second.load_state_dict(inner.state_dict() | {"mpiddl": {"steps": 1}})
        train(model, second, inputs[1:])
    same(run(f"auto:{name}"), values([model]))


def test_buffers_are_common_after_a_move():
    found = run(PLAN, middle=[nn.BatchNorm1d(12)])
    same(WORLD.bcast(found), found)


def test_a_rung_is_taken_by_name_with_its_outer_optimizer():
    rung = RUNGS["adaptive_loco_4"]
    found = run("adaptive_loco_4")
    same(found, run(rung.variant, "--outer", rung.outer))
    assert not torch.equal(found[0], run("adaptive_loco_4", "--outer", "sgd:1")[0])


def test_one_log_one_model_and_one_summary_cover_the_run(tmp_path, capsys):
    folder = WORLD.bcast(tmp_path)
    original = torch.autograd.backward
    options = "--log", str(folder / "run.csv"), "--save", str(folder / "model.pt")
    found = run(PLAN, *options, "--log-every", "50", count=24)
    torch.autograd.backward = original
    (sent,) = re.findall(r"per worker 24 steps, ([\d,]+) bytes", printed(capsys))
    assert sorted(path.name for path in folder.iterdir()) == ["model.pt", "run.csv"]
    same(list(torch.load(folder / "model.pt").values()), found)
    rows = list(csv.DictReader((folder / "run.csv").read_text().splitlines()))
    assert [row["step"] for row in rows] == ["0", "10", "20", "24"]
    assert sorted(rows, key=lambda row: float(row["seconds"])) == rows
    assert rows[-1]["bytes"] == sent.replace(",", "")
    assert int(rows[1]["bytes"]) > 1696 + 3 * 212  # a dense step, and three of int8


@pytest.mark.parametrize("rung", ["powersgd", "adaptive_loco_4"])
@pytest.mark.parametrize("stop", [2, 4, 7])
@pytest.mark.parametrize("load_first", [False, True])
def test_a_resumed_run_keeps_the_choice_and_continues_bitwise(hosts, rung, stop, load_first):
    torch.manual_seed(RANK)
    inputs, saved = batches(18), []

    def whole():
        model = DDP(network())
        optimizer = adamw(model)
        train(model, optimizer, inputs[:stop])
        saved.extend(deepcopy([model.state_dict(), optimizer.state_dict()]))
        train(model, optimizer, inputs[stop:])
        return model

    def resumed():
        module = network()
        optimizer = adamw(module)
        if load_first:
            optimizer.load_state_dict(saved[1])
        model = DDP(module)
        model.load_state_dict(saved[0])
        if not load_first:
            optimizer.load_state_dict(saved[1])
        assert optimizer.state_dict()["mpiddl"]["auto"] == saved[1]["mpiddl"]["auto"]
        train(model, optimizer, inputs[stop:])
        return model

    expected = values([call(whole, "--variant", f"auto:{rung}")])
    hosts(FAST)  # a new measurement would choose dense
    same(values([call(resumed, "--variant", "auto")]), expected)


def test_a_run_that_resumes_before_the_final_choice_makes_it_in_the_same_step():
    def script(first, last, saved=()):
        model = DDP(network())
        optimizer = adamw(model)
        for owner, state_dict in zip((model, optimizer), saved, strict=False):
            owner.load_state_dict(state_dict)
        train(model, optimizer, batches(12)[first:last])
        return deepcopy([model.state_dict(), optimizer.state_dict()])

    def part(*arguments):
        return call(seeded(lambda: script(*arguments)), "--variant", PLAN)

    same(part(2, 12, part(0, 2))[0], part(0, 12)[0])


def test_a_run_that_resumes_on_a_sparse_rung_may_still_move_to_another():
    state = auto.AutoState(workers=2, rung="adaptive_loco_4")
    saved = {"rung": "adaptive_loco_4", "final": False, "workers": 2, "steps": 2}
    state.load_state_dict(saved | {"stepped down": False})
    assert state.local_steps


def test_a_distributed_checkpoint_keeps_the_choice(tmp_path):
    torch.manual_seed(RANK)
    inputs, folder = batches(12), WORLD.bcast(tmp_path)

    def script(resumes):
        model = DDP(network())
        optimizer = adamw(model)
        train(model, optimizer, [] if resumes else inputs[:6])
        parts = dcp.state_dict.get_state_dict(model, optimizer)
        state = dict(zip(("model", "optimizer"), parts, strict=True))
        (dcp.load if resumes else dcp.save)(state, checkpoint_id=folder)
        if resumes:
            dcp.state_dict.set_state_dict(
                model,
                optimizer,
                model_state_dict=state["model"],
                optim_state_dict=state["optimizer"],
            )
        train(model, optimizer, inputs[6:])
        return model

    expected = values([call(lambda: script(False), "--variant", PLAN)])
    same(values([call(lambda: script(True), "--variant", "auto")]), expected)


def test_a_choice_for_other_workers_is_made_again(capsys):
    def script():
        model = DDP(network())
        optimizer = adamw(model)
        choice = {"rung": "adaptive_loco_4", "final": True, "workers": 4}
        optimizer.load_state_dict(optimizer.state_dict() | {"mpiddl": {"steps": 8, "auto": choice}})
        train(model, optimizer, batches())

    call(script, "--variant", "auto")
    assert "auto chose dense" in printed(capsys)


@pytest.mark.parametrize(
    ("variant", "bandwidth", "waited", "advice"),
    [
        ("dense", SLOW, 100.0, "--variant auto would have chosen int8.* --local-steps"),
        ("int8", SLOW, 100.0, "with --variant auto, --local-steps would take"),
        ("dense", FAST, 100.0, ""),
        ("dense", SLOW, 0.0, ""),
    ],
)
def test_the_closing_line_gives_advice_after_a_long_wait_if_it_changes_something(
    hosts, capsys, monkeypatch, variant, bandwidth, waited, advice
):
    summary = report.summary

    def with_given_wait(own):
        own.exchange.driver.wait_seconds = waited
        return summary(own)

    hosts(bandwidth)
    monkeypatch.setattr(report, "summary", with_given_wait)
    run(variant)
    assert bool(re.search(f"That is a long wait; {advice}", printed(capsys))) == bool(advice)


@pytest.mark.parametrize(
    ("optimizer", "warnings"), [(adamw, 1), (OwnAdam, 1), (torch.optim.SGD, 0)]
)
def test_a_combination_that_stalls_draws_one_warning(capsys, optimizer, warnings):
    build = optimizer if optimizer is adamw else lambda model: optimizer(model.parameters(), 0.01)
    run("bsp / allreduce:auto / ef+sign", optimizer=build)
    assert printed(capsys).count("use --variant auto") == warnings


@pytest.mark.parametrize(("period", "beta", "warnings"), [(8, 0.9, 1), (8, 0.5, 0), (50, 0.9, 0)])
def test_an_outer_momentum_that_stalls_draws_one_warning(capsys, period, beta, warnings):
    run(f"local:{period}", "--outer", f"momentum:0.7,beta={beta},nesterov=yes", count=3)
    assert printed(capsys).count("can stall training") == warnings


def test_a_recipe_brings_its_outer_optimizer(capsys):
    spelled_out = run("local:8 / whole", "--outer", "momentum:1,beta=0.5")
    same(run("slowmo:period=8"), spelled_out)
    same(run("slowmo:period=8", "--outer", "sgd:1"), run("local:8 / whole"))
    assert "warning" not in printed(capsys)


def test_a_recipe_resumes_from_state_dicts():
    def script(start, stop, saved=None):
        model = DDP(network())
        optimizer = adamw(model)
        if saved:
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(saved[1])
        train(model, optimizer, list(batches(8))[start:stop])
        return deepcopy((model.state_dict(), optimizer.state_dict()))

    def launched(*arguments):
        return call(seeded(lambda: script(*arguments)), "--variant", "slowmo:period=2")

    resumed, _ = launched(4, 8, launched(0, 4))
    uninterrupted, _ = launched(0, 8)
    same(resumed, uninterrupted)


@pytest.mark.parametrize(("momentum", "warnings"), [(0, 0), (0.9, 1)])
def test_momentum_twice_draws_one_warning(capsys, momentum, warnings):
    def sgd(model):
        return torch.optim.SGD(model.parameters(), 0.01, momentum)

    run("recipe:power_sgd", optimizer=sgd, count=3)
    text = printed(capsys)
    assert text.count("warning") == text.count("momentum is applied twice") == warnings


@pytest.mark.parametrize(
    ("options", "cause"), [("dgc", "clipping"), ("signsgd", "schedule"), ("dgc --outer sgd:1", "")]
)
def test_clipping_or_a_schedule_that_goes_astray_draws_one_warning(capsys, options, cause):
    def script():
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(32, 8))
        optimizer = torch.optim.SGD(model.parameters(), 1)
        scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 4)
        for _ in range(12):
            optimizer.zero_grad()
            model(torch.randn(16, 32)).square().mean().backward()
            torch.nn.utils.clip_grad_norm_(model.parameters(), 0.01)
            optimizer.step()
            scheduler.step()

    call(seeded(script), "--variant", *options.split())
    text = printed(capsys)
    assert text.count("warning") == bool(cause)
    assert cause in text


@pytest.mark.parametrize(
    ("variant", "outer", "message"),
    [
        ("auto", "sgd:1", "leave out --outer"),
        ("atuo", None, "'atuo'.* also takes auto, dense, int8, .*adaptive_loco_4"),
        ("adaptive_loco_9", None, "also takes auto, dense, int8, .*adaptive_loco_4"),
        ("auto:fast", None, "name one or two of the rungs dense, int8"),
        ("auto:dense,int8,int8", None, "name one or two"),
    ],
)
def test_wrong_options_are_refused(variant, outer, message):
    with pytest.raises(mpiddl.ConfigurationError, match=message):
        auto.with_plan(session.LaunchSettings(variant, outer, 0))


def test_local_steps_need_auto():
    with pytest.raises(mpiddl.ConfigurationError, match="pass --variant auto, or leave it out"):
        auto.with_plan(session.LaunchSettings("int8", None, 0, local_steps=True))


def test_the_bytes_of_powersgd_follow_from_the_shapes(capsys):
    def sent(count):
        run("powersgd", middle=WIDE, count=count)
        (number,) = re.findall(r"([\d,]+) bytes sent", printed(capsys))
        return int(number.replace(",", ""))

    parameters = list(network(*deepcopy(WIDE)).parameters())
    nbytes = sum(parameter.nbytes for parameter in parameters)
    shapes = tuple(parameter.shape for parameter in parameters)
    conditions = Conditions(2, nbytes, "", 0.0, 0.0, 1.0, 0.0, shapes=shapes)
    _, predicted, _ = RUNGS["powersgd"].step_costs(conditions)
    assert sent(2) == 2 * nbytes
    assert sent(5) == 2 * nbytes + 3 * predicted


def test_one_worker_with_all_batches_reaches_the_loss_of_powersgd():
    task = TINY_TASKS["characters"]._replace(steps=16)
    expected = pytest.approx(step_costs.final_loss(task, RUNGS["powersgd"], 3, seed=1), rel=1e-4)
    assert step_costs.pooled_loss(task, RUNGS["powersgd"], 3, seed=1) == expected
    assert step_costs.pooled_loss(task, RUNGS["dense"], 3, seed=1) != expected


@pytest.mark.parametrize("name", ["int8", "adaptive_loco_4", "adaptive_loco_16"])
def test_the_table_is_measured_with_the_launchers_rule_and_bytes(name, capsys):
    task, rung = TASKS["cnn"]._replace(steps=16), RUNGS[name]

    def script():
        torch.manual_seed(1)
        module, rows = task.load()
        model, optimizer = DDP(module), task.optimizer(module.parameters())
        for step, batch in enumerate(task.batches(rows, 2)[dist.get_rank()], 1):
            task.loss(model, batch).backward()
            task.update(optimizer, step, task.steps)
        return task.held_out_loss(module, rows), sum(map(torch.numel, module.parameters()))

    launched, size = call(script, "--variant", name)
    assert launched == step_costs.final_loss(task, rung, 2, seed=1)
    assert launched != step_costs.final_loss(task, RUNGS["dense"], 2, seed=1)
    (sent,) = re.findall(r"([\d,]+) bytes sent", printed(capsys))
    _, predicted, _ = rung.step_costs(Conditions(2, 4 * size, "", 0.0, 0.0, 1.0, 0.0))
    assert 16 * predicted == pytest.approx(int(sent.replace(",", "")), rel=0.1)


@pytest.mark.parametrize("name", ["adaptive_loco_8", "adaptive_loco_16"])  # gathered, scattered
def test_batched_workers_reach_the_loss_of_simulated_ranks(name):
    task, rung = TINY_TASKS["characters"]._replace(steps=32), RUNGS[name]
    expected = pytest.approx(step_costs.final_loss(task, rung, 3, seed=1), rel=1e-4)
    assert batched_loss(task, rung, 3, seed=1) == expected
    assert step_costs.final_loss(task, rung._replace(outer="sgd:1"), 3, seed=1) != expected


@pytest.mark.parametrize("name", RUNGS)
def test_every_rung_is_taken_by_name(name):
    rung = RUNGS[name]
    same(run(name), run(rung.variant, *(("--outer", rung.outer) if rung.outer else ())))


@pytest.mark.parametrize("workers", [3, 32, 33])
def test_the_cost_comes_with_a_range_and_says_if_it_is_extrapolated(workers):
    conditions = Conditions(workers, 10**7, "adam", 0.1, 0, 1e6, 0)
    text = auto.describe(conditions, "adaptive_loco_8", local_steps=True)
    steps, low, high = re.search(r"(\S+) times the steps \(likely (\S+) to (\S+)\)", text).groups()
    assert float(low) < float(steps) < float(high)
    assert ("beyond the 32 workers" in text) == (workers > 32)


def test_a_rung_that_does_not_fit_on_one_worker_is_skipped(hosts, capsys, monkeypatch):
    hosts(SLOW)
    monkeypatch.setattr(auto, "spare_bytes", lambda *_: 1000 if RANK else 1e9)
    same(run(*LOCAL), run("dense"))
    assert re.search("chose dense .* It skips adaptive_loco.* more memory", printed(capsys))


@pytest.mark.parametrize(
    ("groups", "free"),
    [("", 1024_000), ("0::/job/step\n", 5000), ("5:cpu:/\n4:memory:/job/step\n", 7000)],
)
def test_spare_memory_respects_the_limits_of_a_job(tmp_path, monkeypatch, groups, free):
    monkeypatch.setattr(host_memory, "PROC", tmp_path)
    monkeypatch.setattr(host_memory, "CGROUPS", tmp_path)
    files = {
        "meminfo": "MemTotal:  4000 kB\nMemAvailable:  1000 kB\n",
        "self/status": "VmHWM:\t 3 kB\nVmRSS:\t 2 kB\n",
        "self/cgroup": groups,
        "job/step/memory.max": "max\n",
        "job/memory.max": "9000\n",
        "job/memory.stat": "anon 3000\nfile 5000\nshmem 1000\n",
        "memory/job/memory.limit_in_bytes": "9000\n",
        "memory/job/memory.stat": "total_rss 2000\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert spare_memory.spare_bytes(torch.device("cpu"), 2) == free / 2 - 1024


@pytest.mark.parametrize("is_launched", [True, False])
@pytest.mark.parametrize("is_sorted", [True, False])
def test_shards_sorted_by_label_draw_a_warning(recwarn, is_launched, is_sorted):
    task = TASKS["cnn"]

    def steps(model, optimizer):
        for batch in shard[torch.randint(len(shard), (128, task.batch))]:
            optimizer.zero_grad()
            task.loss(model, batch).backward()
            optimizer.step()

    torch.manual_seed(RANK)
    module, rows = task.load()
    shard = rows[rows[:, -1] // 5 == RANK] if is_sorted else rows
    if is_launched:
        call(lambda: steps(DDP(module), adamw(module)), "--variant", "auto:adaptive_loco_8")
    else:
        with DistributedOptimizer(module, adamw(module), "adaptive_loco_8") as optimizer:
            steps(module, optimizer)
    count = sum("different directions" in str(warning.message) for warning in recwarn)
    assert WORLD.allreduce(count) == is_sorted
