"""`python -m mpiddl theory show`: the rule, the written theorem and the order of a name."""

import shlex
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence

from rich.console import Console

from bench.predictions.table_rows import table_row
from mpiddl.errors import ConfigurationError
from mpiddl.recipes import recipes
from mpiddl.rules import SHIPPED
from mpiddl_extras.claims import check_rate
from mpiddl_extras.rules.runs.derived import variant_of
from mpiddl_extras.rules.runs.lookup import theory_of
from mpiddl_extras.rules.runs.lookup.matching import described_algorithm, equal_variant
from mpiddl_extras.rules.runs.lookup.result import AlgorithmTheory
from mpiddl_extras.rules.runs.named import names_rule, names_variant
from mpiddl_extras.rules.runs.setting import WORKERS
from mpiddl_extras.rules.runtime.names import ShippedRule
from theory.__main__ import main as theory_command
from theory.catalogue import THEOREMS
from theory.curves.coverage import NoTheorem
from theory.rates.row import row_named, row_text
from theory.verify.exposition import in_columns


def main(argv: Sequence[str]) -> int:
    """Run the command; return 0 for an answer, also one without a theorem, and 2 for bad input."""
    arguments = argument_parser().parse_args(argv)
    try:
        if arguments.claim is None and arguments.given is None:
            _show(arguments)
        else:
            _show_claim(arguments)
    except ConfigurationError as error:
        print(f"theory show: {error}", file=sys.stderr)
        return 2
    return 0


def argument_parser() -> ArgumentParser:
    """Return the parser of the words after `show`."""
    parser = ArgumentParser(
        prog="python -m mpiddl theory show",
        description="Print the rule of an algorithm, its written theorem and the order of that.",
    )
    parser.add_argument(
        "name",
        metavar="NAME",
        help="a method of the table of rates, a rule, a recipe, recipe:NAME, a variant string or "
        "a theorem",
    )
    parser.add_argument(
        "--steps", action="store_true", help="add the tuned step size and every step of the proof"
    )
    parser.add_argument(
        "--workers",
        type=int,
        default=WORKERS,
        metavar="N",
        help=f"for the graph and the theorem's conditions (default: {WORKERS})",
    )
    parser.add_argument(
        "--claim",
        metavar="FORMULA",
        help="judge a rate, such as '1/sqrt(nT) + H/T', or a number of steps, such as "
        "'T = 1/(n eps^2) + 1/eps'; NAME may be a row of the table of rates",
    )
    parser.add_argument(
        "--given",
        metavar="CONDITIONS",
        help="the claim's hypotheses (any, similar, iid, bounded, convex, strongly convex, "
        "quadratic, hessian, other), range and own symbols, such as 'iid, T >= n^3, K := H'",
    )
    return parser


def _show_claim(arguments: Namespace) -> None:
    if arguments.claim is None:
        raise ConfigurationError("--given describes a claim, so it needs --claim")
    if arguments.steps or arguments.workers != WORKERS:
        raise ConfigurationError("--claim takes no --steps or --workers; a rate is for every n")
    answer = check_rate(arguments.name, arguments.claim, arguments.given or "")
    print(answer.text(Console().width))


def _row_of_variant(name: str, workers: int) -> str | None:
    """Return the row of the table of rates to which a rule, a recipe or a variant belongs."""
    try:
        variant = (
            equal_variant(ShippedRule.parse(name)) if names_rule(name) else variant_of(name)[0]
        )
        return table_row(described_algorithm(variant, workers))
    except ConfigurationError, NoTheorem:
        return None


def _with_method(found: AlgorithmTheory, workers: int, width: int) -> str:
    """Return the text of a rule, a recipe or a variant, below the name of its method."""
    row = _row_of_variant(found.name, workers)
    if row is None or row == found.name:
        return found.text(width)
    pointer = f"`theory show {shlex.quote(row)}` has its row of the table of rates"
    return f"{in_columns([('method', f'{row}; {pointer}')], width)}\n{found.text(width)}"


def _show(arguments: Namespace) -> None:
    """Print a row of the table of rates, or what else the name means, or both."""
    name = arguments.name
    width = Console().width
    is_recipe = names_variant(name) and recipes.resolve(name)
    is_rule = names_rule(name) and name.partition(":")[0] in SHIPPED
    has_other_meaning = is_rule or name in THEOREMS or is_recipe

    row = row_named(name)
    if row and not has_other_meaning:
        theory_command(["show", name, *["--steps"] * arguments.steps])
        return
    if name == row:
        print(row_text(name, width), end="\n\n")
    _show_algorithm(arguments, width)


def _show_algorithm(arguments: Namespace, width: int) -> None:
    name = arguments.name
    found = theory_of(name, arguments.workers)

    if name in THEOREMS:
        theory_command(["show", name, *["--steps"] * arguments.steps])
        if name in SHIPPED:
            print(f"\nThat is the written theorem {name}. In `theory prove`, {name} is this rule:")
        print(f"\n{found.text(width, with_statement=found.theorem is not THEOREMS[name])}")
        return

    print(_with_method(found, arguments.workers, width))
    if name in SHIPPED and name in recipes and not found.theorem:
        found = theory_of(f"recipe:{name}", arguments.workers)
        if found.theorem:
            print("\nUnlike that rule, the recipe has a written theorem:\n")
            print(_with_method(found, arguments.workers, width))

    if found.theorem and arguments.steps:
        print()
        theory_command(["show", found.theorem.name, "--steps"])
    elif found.theorem:
        print(f"\nFor its symbols and its proof: python -m mpiddl theory show {found.theorem.name}")
