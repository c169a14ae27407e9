"""The options of `run`, the default command, and the combinations that it refuses."""

import argparse
from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from functools import partial
from typing import Any, Self

from bench.harness.variants import DEFAULT_PROBLEMS, FULL_STEPS, VariantSpec
from bench.options.data import add_data_options
from bench.options.flags import (
    add_grid,
    add_int,
    add_network,
    add_out,
    add_plugin,
    add_seed,
    add_steps,
    add_stragglers,
    add_target,
)
from bench.options.questions import PART_OPTIONS, QuestionOptions
from bench.options.values import (
    MAX_SEEDS,
    arg_type,
    parse_names,
    parse_nonnegative,
    variant_or_plugin,
)
from bench.run import questions
from mpiddl.problems import problems
from mpiddl.registry import unknown_message
from mpiddl.system import extras
from mpiddl.system.validation import MAX_SIMULATED_RANKS


@dataclass(frozen=True)
class RunOptions(QuestionOptions):
    """The options of `run`."""

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = (
            "By default every variant is trained under MPI and its loss curve is checked against "
            "theory. A variant string is 'SYNCHRONIZATION / ARCHITECTURE / COMPRESSOR / SCHEDULE', "
            "optionally followed by '/ OPTIMIZER'. In 'ssp:1 / allreduce / ef+topk:free / whole', "
            "topk:free selects the largest density that costs no time: it is exchanged while one "
            "gradient is computed. The exit code is 1 if a check fails, and 2 after a usage error."
        )

        add = parser.add_argument
        add("--only", type=_run_parts, action="extend", default=[], metavar="PART,..",
            help=f"run only these tables: {', '.join(questions.NAMES)}. bounds runs only if it is "
            "named here. fastest, schedules and bounds need no mpirun. "
            "rates alone measures your own --variant, with --workers and --steps, 2048 by default. "
            "fastest takes --variant, --problem, --sharding, --steps, --grid and --seeds; its "
            "defaults are digits_mlp, iid and 16 steps")  # fmt: skip

        # What is trained, and where.
        add("--problem", action="append", metavar="NAME|FILE",
            help="a name from list, or a LIBSVM, CSV, TSV, ARFF or .npz file; repeatable; "
            f"default: {' and '.join(DEFAULT_PROBLEMS)}")  # fmt: skip
        add_data_options(parser)
        add_plugin(parser)
        add("--variant", type=arg_type(_text_and_variant), action="append", metavar="TEXT",
            help="a name from list, or a variant string; without an optimizer, the bench chooses "
            "the step size; repeatable; default: by problem")  # fmt: skip
        add("--device", default="cpu", metavar="cpu|cuda|cuda:N",
            help="where the variants train; cuda chooses a GPU by node-local rank; "
            "default: cpu")  # fmt: skip

        help_text = "of --only rates --variant; default: 4, or more if its graph is complete on 4"
        add_int(parser, "--workers", help_text, 2, MAX_SIMULATED_RANKS, dest="simulated_workers")

        defaults = f"128, for neural networks 32, with --full {FULL_STEPS[0]}"
        add_steps(parser, "--steps", f"gradients per worker; default: {defaults}")
        add_grid(parser, "train each row at the best of these step sizes; default: one step size "
            "per table, with --full a grid per problem")  # fmt: skip
        add_seed(parser)
        help_text = (
            "repetitions of each experiment of --claims, and of each row of --only fastest; "
            "default: 8, with --quick 4, and 3 for --only fastest on digits_mlp"
        )
        add_int(parser, "--seeds", help_text, 1, MAX_SEEDS)

        # The simulated time to the target.
        add_network(parser)
        add("--compute", type=partial(parse_nonnegative, "seconds"), metavar="S",
            help="mean seconds per gradient; default: 1e-3")  # fmt: skip
        random_times = "lognormal:1e-3,sigma=1, which is random with a mean of 1 ms"
        add_stragglers(parser, None, random_times, dest="run_stragglers")
        add_target(parser, "chosen per problem")

        add(
            "--claims",
            type=arg_type(_claims),
            default=argparse.SUPPRESS,
            metavar="all|none|NAME,..",
            help="further experiments, each on one statement of the theory, such as linear "
            "speed-up; list names them; default: none, with --full all",
        )
        add(
            "--full",
            action="store_true",
            help="train and check 52 rows at tuned step sizes, by default on replicated data; then "
            "compare every synchronization on every architecture, and run all of --claims",
        )
        add("--quick", action="store_true", help="fewer variants, gradients, step sizes and seeds")
        add("--verbose", action="store_true",
            help="print every table in full, as with --variant, --only or --full")  # fmt: skip
        add_out(parser, "the JSON files and report.html; default: a new one under out/")

    @classmethod
    def from_arguments(cls, parser: Parser, values: dict[str, Any]) -> Self:
        """Drop repeated values, and fill in the defaults that depend on other options."""
        values["problems"] = tuple(dict.fromkeys(values.pop("problem") or ()))
        values["typed_variants"] = dict(values.pop("variant") or ())
        values["variant_specs"] = tuple(dict.fromkeys(values["typed_variants"].values()))
        values["speedup_seeds"] = values["seeds"]
        values["seeds"] = values["seeds"] or (4 if values["quick"] else 8)
        values.setdefault("claims", None if values["full"] else ())
        values["save"] = True
        values["verbose"] |= bool(values["variant_specs"] or values["full"])
        values["only"] = tuple(part for part in questions.ORDER_WITH_ONLY if part in values["only"])
        if values["only"]:
            _reject_options_of_other_parts(parser, values)
        _reject_ineffective_options(parser, values)
        return cls(**values)

    @property
    def run_parts(self) -> tuple[str, ...]:
        """The tables of the default run.

        Without --only, a user's variants or problems leave out those that say nothing about them.
        """
        if self.only:
            return self.only
        if self.variant_specs or self.full:
            return ("curves",)
        return questions.ABOUT_PROBLEMS if self.problems else questions.DEFAULT

    @property
    def compares_cells(self) -> bool:
        """Whether the run includes the twelve cells."""
        return self.full and not (self.quick or self.variant_specs or self.problems)

    @property
    def measures_variants(self) -> bool:
        """Whether the run measures the rates of a user's variants, in place of the table's rows."""
        return self.only == ("rates",) and bool(self.variant_specs)


def _text_and_variant(text: str) -> tuple[str, VariantSpec]:
    return text.strip(), variant_or_plugin(text)


def _claims(text: str) -> tuple[str, ...] | None:
    if text in ("all", "none"):
        return None if text == "all" else ()
    claims = extras.load("bench --claims").claims
    for name in parse_names(text):
        claims[name]  # raises for an unknown name
    return tuple(dict.fromkeys(map(claims.resolve, parse_names(text))))


def _run_parts(text: str) -> tuple[str, ...]:
    for name in parse_names(text):
        if name not in questions.NAMES:
            raise argparse.ArgumentTypeError(unknown_message("part", name, questions.NAMES))
    return parse_names(text)


def _reject_ineffective_options(parser: Parser, values: dict[str, Any]) -> None:
    """Refuse options of `run` that the other options would leave without effect."""
    files = [text for text in values["problems"] if text not in problems]
    table_options = values["missing"] or values["ignored_columns"] or values["features"]
    if not files and (values["label"] is not None or values["loss"] or table_options):
        parser.error(
            "--features, --ignore-column, --missing, --label and --loss describe a data file: add "
            "--problem FILE"
        )

    if values["simulated_workers"] and not _measures_variants(values):
        parser.error("--workers needs --only rates and --variant: in other runs, use mpirun -np N")

    if values["run_stragglers"] and values["compute"] is not None:
        parser.error("--stragglers includes the seconds of a gradient: leave out --compute")


def _measures_variants(values: dict[str, Any]) -> bool:
    return bool(values["only"] == ("rates",) and values["variant_specs"])


def _reject_options_of_other_parts(parser: Parser, values: dict[str, Any]) -> None:
    """Refuse options that none of the parts in --only reads."""
    only = values["only"]
    if values["full"]:
        parser.error("--only chooses among the tables of the default run: leave out --full")
    if "fastest" in only and len(values["problems"]) > 1:
        parser.error("--only fastest compares methods on one problem: run it once for each")

    measures_variants = _measures_variants(values)
    if measures_variants and values["claims"] != ():
        parser.error("--only rates with --variant tests no claims: leave out --claims")
    if measures_variants and values["speedup_seeds"] is not None:
        parser.error("--only rates with --variant runs one seed: use --seed in place of --seeds")

    for flag, (name, parts) in PART_OPTIONS.items():
        if measures_variants and flag in ("--variant", "--steps"):
            continue
        if values[name] != getattr(RunOptions, name) and set(only).isdisjoint(parts):
            parser.error(
                f"{flag} has no effect on {', '.join(only)}: leave it out, or use --only "
                f"{' or '.join(parts)}"
            )
