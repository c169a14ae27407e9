"""Doing an exercise of the course gives what the page of answers says."""

import json
import re

import pytest

from mpiddl import check_rate
from tests.code_blocks import answers_to, blocks, commands, has_numbers, lesson
from tests.launcher import ROOT, launch
from tests.mpiddl.reference.demo_driver import run_demos
from tests.sampling import sweep

pytestmark = pytest.mark.slow


def answer(number):
    return " ".join(answers_to(f"{number}.").split())


def edit_of(number):
    """Return the replacement that a lesson's exercise asks for."""
    return re.search(r"replace `(.*?)` by `(.*?)`", lesson(number)).groups()


def command_of(number, word):
    """Return the arguments of `python -m mpiddl` in a lesson's first command with `word`."""
    words = next(words for words in commands(lesson(number)) if word in words)
    return words[words.index("mpiddl") + 1 :]


def run(ranks, *arguments, code=0):
    job = launch(ranks, ["-m", "mpiddl", *map(str, arguments)], 900)
    assert job.code == code, job.all
    return " ".join(job.out.split())


@pytest.mark.parametrize("ranks", sweep(quick=[4], full=[2, 4, 8]))
def test_1_equal_seeds_lose_the_speed_up(ranks):
    command = "sync_server --period 1"
    demos = run_demos(ranks, {"own": [command], "equal": [command, edit_of(1)]})
    assert has_numbers(answer(1), f"{demos['own'].error:.4f}", f"{demos['equal'].error:.4f}")


def test_2_the_table_of_periods():
    demos = run_demos(4, {period: [f"ring_allreduce --period {period}"] for period in (1, 4, 20)})
    for period, demo in demos.items():
        error, predicted = demo.numbers("mean squared error")
        sent = demo.numbers("bytes")[0]
        assert f"| {period} | {error:.4f} | {predicted:.4f} | {sent:,.0f} |" in lesson(2)


def relative_gaps(printed):
    """Return the column gap/bsp, which follows n, the step size and the gap, without bsp."""
    return [float(gap) for gap in re.findall(r" 4 0\.3 \S+ (\S+)", printed)[1:]]


def test_2_equal_data_remove_the_drift(tmp_path):
    printed = run(4, *command_of(2, "bench"), "--sharding", "replicated", "--out", tmp_path)
    assert "| `replicated` | {:.2f} | {:.2f} |".format(*relative_gaps(printed)) in answer(2)


def test_2_weights_reach_the_least_loss_of_unequal_clients():
    (program,) = (block for block in blocks(lesson(2), "python") if "weight=1" in block)
    jobs = [launch(2, ["-c", code]) for code in (program, program.replace(*edit_of(2)))]
    losses = [job.out.split()[-1] for job in jobs]
    assert losses == ["0.25", "0.09"]
    assert has_numbers(answer(2), *losses)


def test_3_asp_follows_the_last_worker():
    # In place of the exercise's sleep, worker 0 waits until the others are `lead` steps ahead.
    def slowest(lead):
        wait = f"""
        if comm.rank > 0 and t >= {lead}:
            comm.send(None, dest=0)
        if comm.rank == 0 and t + {lead} < STEPS:
            comm.recv(source=1), comm.recv(source=2)"""
        return "time.sleep(pauses[t, comm.rank])", wait

    added = re.search(r"add `(.*?)` below", lesson(3))[1]
    pauses = "size=(STEPS, n))", f"size=(STEPS, n)); {added}"
    runs = {
        "ssp": ["ssp_server", pauses, slowest(2)],
        "asp": ["ssp_server --staleness inf", pauses, slowest(119)],
    }
    # The second exercise shares the job.
    for lr in re.findall(r"`LR = (\S+)`", lesson(3)):
        runs[lr] = ["pipelined_allreduce --staleness 4", ("LR = 0.1", f"LR = {lr}")]
    demos = run_demos(4, runs)

    errors = f"{demos['ssp'].error:.2f}", f"{demos['asp'].error:.1f}"
    assert has_numbers(answer(3), *errors, demos["ssp"].numbers("seconds")[1])
    limit = demos["0.4"].numbers("the model diverges")[0]
    assert has_numbers(answer(3), limit, round(demos["0.4"].error), f"{demos['0.3'].error:.2f}")


MIXING = """
    x = targets[comm.rank]
    for _ in range(20):
        before = comm.allreduce(np.sum((x - solution) ** 2)) ** 0.5
        x = mix(comm, x)
    print("factor", comm.allreduce(np.sum((x - solution) ** 2)) ** 0.5 / before)
    return
"""


@pytest.mark.parametrize("ranks", sweep(quick=[4], full=[4, 8]))
def test_4_mixing_contracts_and_only_cta_diverges(ranks):
    runs = {options: [f"dpsgd --period {options}"] for options in ("10", "12", "12 --atc")}
    if ranks == 4:  # as in the exercise, which makes the run long enough to see it
        for options in "12", "12 --atc":
            runs[options].append(edit_of(4))
    demos = run_demos(ranks, runs | {"mixing": ["dpsgd", ("    x = xp.zeros(SIZE)\n", MIXING)]})
    assert has_numbers(answer(4), f"{demos['mixing'].numbers('factor')[0]:.3f}", ranks)
    assert [options for options in runs if "diverge" in demos[options].output] == ["12"]
    if ranks == 4:
        assert has_numbers(answer(4), round(demos["12"].error), f"{demos['12 --atc'].error:.2f}")


def test_5_the_gap_of_random_k(tmp_path):
    rows = re.findall(r"\| (\d+) \| \S+ \| (\S+) \| \d+ kB", answer(5))
    variants = [f"--variant=bsp / allreduce / my_random_k:{k} / whole" for k, _ in rows]
    options = ["--plugin", "mpiddl/examples/my_compressor.py", "--problem", "breast_cancer"]
    printed = run(4, "bench", *options, "--variant=bsp", *variants, "--out", tmp_path)
    assert len(rows) == 3
    rounded = [float(f"{gap:.2g}") for gap in relative_gaps(printed)]
    assert rounded == [float(gap) for _, gap in rows]


def test_6_top_k_needs_error_feedback():
    demos = run_demos(4, {"off": ["topk_error_feedback", edit_of(6)]})
    assert has_numbers(answer(6), demos["off"].error)


@pytest.mark.parametrize("feedback", [True, False])
def test_6_a_smaller_step_helps_only_with_error_feedback(feedback):
    edits = [("SIZE = 10_000", "SIZE = 1000"), ("STEPS = 120", "STEPS = 1000")]
    edits += [(" + xp.asarray(rng.normal(size=x.shape))", ""), None if feedback else edit_of(6)]
    runs = {lr: ["topk_error_feedback", *edits, ("LR = 0.1", f"LR = {lr}")] for lr in (0.1, 0.05)}
    demos = run_demos(4, runs)
    assert has_numbers(answer(6), f"{demos[0.1].error:.2g}", f"{demos[0.05].error:.2g}")


def test_7_the_times_of_a_round():
    names = {}
    exec(blocks(lesson(7), "python")[0].partition("\nfor ")[0], names)

    def took(*arguments):
        return f"{names['milliseconds'](*arguments):.2f}"

    server, ring = "ps:servers=1", "allreduce:ring"
    assert has_numbers(answer(7), took(server, 16, 16_000), took(ring, 16, 16_000))
    assert has_numbers(answer(7), took(server, 16, 32_000), took(ring, 16, 32_000))
    assert has_numbers(answer(7), took("ps", 4, 10**6), took(server, 4, 10**6))


@pytest.mark.parametrize(
    ("schedule", "network", "digits"),
    [
        ("layerwise", "0,2e-8", 1),
        ("fused:16KB", "0,2e-8", 1),
        ("whole", "0,2e-8", 1),
        ("whole", "2e-5,2e-7", 2),
        ("fused:16KB", "2e-5,2e-7", 2),
    ],
)
def test_8_the_times_of_the_schedules(schedule, network, digits, tmp_path):
    words = [word.replace("whole", schedule) for word in command_of(8, "trace")]
    printed = run(1, *words, "--network", network, "--json", tmp_path / "trace.json")
    milliseconds = 1000 * float(re.search(r"(\S+) s on", printed)[1])
    assert has_numbers(answer(8), f"{milliseconds:.{digits}f}")


def test_8_the_batch_that_hides_communication():
    row = re.search(r"^\| `bert_large` \| (\d+) .* (\d+) ms \| (\d+) ms", lesson(8), re.M)
    batch, backward, communication = map(int, row.groups())
    needed = batch * communication / backward
    assert has_numbers(answer(8), batch, communication, backward, round(needed))


@pytest.mark.parametrize("index", sweep(quick=[0], full=[0, 1]))
def test_9_the_factor_grows_with_the_period(index):
    name = re.findall(r"`(local_sgd:period=\d)`", lesson(9))[index]
    printed = run(1, "theory", "prove", name, "--losses", "nonconvex")
    assert has_numbers(answer(9), re.search(r"\+ (\S+) \(lr L\)² zeta²", printed)[1])


def test_9_scaffold_s_term_for_different_data_fades():
    rule = re.search(r"Prove `(\w+)`\. Which term", lesson(9))[1]
    printed = run(1, "theory", "prove", rule, "--losses", "nonconvex")
    assert re.findall(r"\(lr L\)² zeta²( / T)?", printed) == [" / T"]
    assert "no assumption on the workers' data" in printed


def test_9_top_k_keeps_a_floor(tmp_path):
    file = tmp_path / "mine.py"
    update = re.search(r"`(state.x -= .*compress.*)`", lesson(9))[1]
    file.write_text(f"def top_k(worker, state, lr):\n    {update}\n")
    floor = re.search(r"a floor of `(.*?)`", answer(9))[1]
    assert floor in run(1, "theory", "prove", file, "--losses", "nonconvex")


@pytest.mark.usefixtures("ample_budget")
def test_the_notebook_runs_after_its_exercise(capsys):
    cells = json.loads((ROOT / "docs/course/notebook.ipynb").read_text("utf-8"))["cells"]
    exercise = "".join(cells[-1]["source"])
    correction = re.search(r"`(state.h = .*?)`", exercise)[1]
    code = "\n".join("".join(cell["source"]) for cell in cells if cell["cell_type"] == "code")
    code = code.replace("worker.grad(y)", "(worker.grad(y) - state.h)")
    code = code.replace("worker.mean(y)", f"worker.mean(y)\n    {correction}")

    names = {"__name__": "notebook"}
    exec(code, names)
    assert "no offset" in capsys.readouterr().out
    assert "no bias" in str(names["result"])
    loss = float(re.search(r"loss (\S+)", str(names["network"]))[1])
    assert has_numbers(answers_to("The notebook"), f"{loss:.2g}")


def test_the_claimed_speed_up_needs_the_ranges_of_the_answer():
    *_, method, _, claim, _, given = command_of(9, "--claim")
    assert check_rate(method, claim, given).verdict == "CONTRADICTED"

    ranges = re.findall(r"`(\w+, T >= .*?)`", answer(9))
    assert [check_rate(method, claim, given).verdict for given in ranges] == ["FOLLOWS"] * 2
