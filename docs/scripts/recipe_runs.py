"""Train every recipe with `sweep`, and keep the results in recipe_runs.csv for recipe_page.py.

python docs/scripts/recipe_runs.py             all rows
python docs/scripts/recipe_runs.py ROW ...     only these, such as slowmo or dore:levels=127

This file is also the plugin that gives `sweep` the network.
"""

import csv
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from mpiddl.problems import problems
from mpiddl.problems.fashion import fashion_mlp
from mpiddl.problems.network import NeuralNetwork
from mpiddl.recipes import recipes

RESULTS = Path(__file__).with_suffix(".csv")
FOLDER = Path("out/recipes")
SETTINGS = (
    "--problem wide_mlp --workers 4 --batch 32 --epochs 2.66 "  # 208 steps
    "--scales 0.3,1,3 --snapshots 1 --network 100gbe"
)
CONTROL = "local_sgd:period=208"  # the workers average only once, at the end
WITH_OPTIONS = ["dore:block=256"]  # the paper's ternary form
# The middle of the three step sizes, where a recipe's docstring names one for networks.
NETWORK_RATES = dict.fromkeys(["signsgd", "majority_vote", "signum", "zero_one_adam"], 0.001)
REPEATED = ["s_sgd", "local_sgd", "d_psgd", "ef_signsgd"]  # these show the noise between seeds
SEEDS = 5


@problems.register("wide_mlp")
def wide_mlp(workers: int, seed: int, **options: Any) -> NeuralNetwork:
    """A 784 - 128 - 10 tanh network on Fashion-MNIST, with 101,770 parameters."""
    return fashion_mlp(workers, seed, images=10_000, hidden=128, **options)


def with_rate(row: str) -> str:
    """Return the recipe of a `row` with the middle one of its step sizes."""
    name, _, options = row.partition(":")
    rate = NETWORK_RATES.get(name, recipes.parameters(name)["rate"].default)
    return f"{name}:{rate},{options}".rstrip(",")


def sweep(rows: list[str], seeds: int) -> list[dict[str, Any]]:
    """Tune the `rows` on both shardings, and return the results of the first seed."""
    command = [sys.executable, "-m", "mpiddl", "bench", "sweep", "--plugin", __file__]
    command += [*SETTINGS.split(), "--seeds", str(seeds), "--out", str(FOLDER)]
    for row in rows:
        command += ["--variant", with_rate(row)]
    subprocess.run(command, check=True)

    # Recipes with the same variant share their runs.
    swept = {}
    for case in json.loads((FOLDER / "sweep.json").read_text())["rows"]:
        swept[str(recipes.parse(case["name"])), case["sharding"]] = case

    results = []
    for row in rows:
        variant = str(recipes.parse(with_rate(row)))
        for sharding in ("iid", "sorted"):
            case = swept[variant, sharding]
            trials = {trial["step_size"]: trial for trial in case["trials"]}
            result = {"row": row, "sharding": sharding, "variant": variant}
            result |= trials[case["step_size"]]
            result |= {column: case[column] for column in ("edge", "bytes", "accuracy_std")}
            results.append(result)
    return results


def read_results() -> dict[tuple[str, str], dict[str, Any]]:
    """Return the stored results by row and sharding."""
    lines = RESULTS.read_text().splitlines() if RESULTS.exists() else []
    return {(result["row"], result["sharding"]): result for result in csv.DictReader(lines)}


def store(new_results: list[dict[str, Any]]) -> None:
    """Add results to the file, in place of earlier ones of the same rows."""
    results = read_results()
    for result in new_results:
        results[result["row"], result["sharding"]] = result

    with RESULTS.open("w") as file:
        writer = csv.DictWriter(file, list(new_results[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(results[key] for key in sorted(results))


def main() -> None:
    """Train the rows that the command line names, or else all."""
    rows = sys.argv[1:] or [*recipes, *WITH_OPTIONS, CONTROL]
    if repeated := [row for row in rows if row in REPEATED]:
        store(sweep(repeated, SEEDS))
    if others := [row for row in rows if row not in REPEATED]:
        store(sweep(others, 1))


if __name__ == "__main__":
    main()
