"""The table of the 17 methods, `theory rates`, and their agreement with `theory table`."""

import json
import re
import subprocess
import sys
from dataclasses import replace
from itertools import product

import pytest
import sympy as sp

from tests.launcher import HANG
from theory.__main__ import main
from theory.catalogue import THEOREMS
from theory.rates import formats, table
from theory.rates.cells import (
    IN_SHORT,
    known_constants,
    needs_fixed_lead,
    order_of_cell,
)
from theory.rates.methods import LOSSES, MEANINGS, TABLE_OF_RATES
from theory.rates.orders import GRADIENT_SCALES, at_unit_scales
from theory.rates.table import CENTRAL, Combination, objective_of, rate_of

pytestmark = pytest.mark.slow

# The row of `theory table` that is about each method.
COMBINATIONS = {
    "Synchronous SGD": (CENTRAL, "BSP", "none"),
    "Local SGD": (CENTRAL, "local SGD", "none"),
    "Pipelined SGD": ("all-reduce", "SSP", "none"),
    "Gossip": ("gossip", "BSP", "none"),
    "Local gossip": ("gossip", "local SGD", "none"),
    "Quantization": (CENTRAL, "BSP", "quantization"),
    "Local quantization": (CENTRAL, "local SGD", "quantization"),
    "Error feedback": (CENTRAL, "BSP", "sparsification"),
    "Local error feedback": (CENTRAL, "local SGD", "sparsification"),
    "Compressed gossip": ("gossip", "BSP", "sparsification"),
    "SSP": ("PS", "SSP", "none"),
    "ASP": ("PS", "ASP", "none"),
    "ASP, IID data": ("PS", "ASP", "none"),
    "Eager-SGD": ("all-reduce", "ASP", "none"),
    "Stale gossip": ("gossip", "SSP", "none"),
    "Asynchronous gossip": ("gossip", "ASP", "none"),
    "AD-PSGD": ("gossip", "ASP", "none"),
}


@pytest.fixture(scope="module")
def by_combination():
    return {row.combination: row for row in table.rows()}


def speedup(entry, constants=None):
    """Return the factor in steps that remains, or else the steps before a linear speed-up."""
    slowdown = (entry.slowdown or sp.S.One).xreplace(constants or {})
    if slowdown != 1:
        return "never", slowdown
    return "after", {*at_unit_scales(x.xreplace(constants or {}) for x in entry.speedup_after)}


def compare_speedups(name, row):
    """Return whether they agree, for each theorem that both tables cite for a method."""
    # On a graph, `theory table` keeps the constants that K and c bound.
    is_on_graph = "K" in TABLE_OF_RATES[name].letters
    constants = IN_SHORT | known_constants(name) if is_on_graph else {}
    cells = [order_of_cell(name, losses) for losses in LOSSES]
    return [
        speedup(entry, constants) == speedup(cell)
        for entry, cell in product([*row.convex, *row.nonconvex], cells)
        if entry.theorem == cell.theorem
    ]


@pytest.mark.parametrize("name", TABLE_OF_RATES)
def test_both_tables_give_a_theorem_the_same_speedup(name, by_combination):
    combination = Combination(*COMBINATIONS[name])
    agreements = compare_speedups(name, by_combination[combination])

    # A cell may show another theorem first, so each of the method's also gets a table of its own.
    for theorem in TABLE_OF_RATES[name].theorems:
        alone = {row.combination: row for row in table.rows([THEOREMS[theorem]])}
        agreements += compare_speedups(name, alone[combination])
    assert agreements
    assert all(agreements)


@pytest.mark.parametrize(("name", "losses"), [*product(("SSP", "Eager-SGD"), LOSSES[1:])])
def test_an_entry_that_ignores_the_equal_weights_disagrees(name, losses, by_combination):
    general = rate_of(THEOREMS[TABLE_OF_RATES[name].theorem(losses)], {})
    row = by_combination[Combination(*COMBINATIONS[name])]
    assert compare_speedups(name, row) == [True, True]
    assert compare_speedups(name, row._replace(convex=[general])) == [False]


@pytest.mark.parametrize("row", TABLE_OF_RATES.values(), ids=TABLE_OF_RATES)
def test_a_record_has_the_letters_of_its_orders_and_a_theorem_for_each_class(row):
    symbols = set()
    for losses in LOSSES:
        cell = order_of_cell(row.name, losses)
        assert objective_of(THEOREMS[cell.theorem]).replace("-", "") == losses
        symbols |= sp.Tuple(*cell.rate, *(cell.exponential or ())).free_symbols

    letters = {x.name for x in symbols - {*GRADIENT_SCALES}} - {"n", "T"}
    assert letters == {*row.letters, "mu"} <= MEANINGS.keys()


def test_a_cell_is_marked_if_it_needs_a_limit_that_its_method_lacks():
    marked = {cell for cell in product(TABLE_OF_RATES, LOSSES) if needs_fixed_lead(*cell)}
    unlimited = {*product(("ASP", "Eager-SGD", "Asynchronous gossip", "AD-PSGD"), LOSSES)}
    assert marked == unlimited | {*product(["ASP, IID data"], LOSSES[1:])}


def undefined_words(rows, legend):
    """Return the symbols in the rates and special cases of `theory table` that a legend lacks."""
    entries = [entry for row in rows for entry in (*row.convex, *row.nonconvex)]
    texts = [formats.format_rate(entry, tex=False) for entry in entries]
    texts += [remark for entry in entries for remark in entry.remarks if "=" in remark]
    words = {*re.findall(r"[A-Za-z]\w*", " ".join(texts))} - {"exp", "sqrt"}
    return words - {*re.findall(r"\w+", " ".join(legend))}


def test_the_legend_of_theory_table_has_all_its_symbols(by_combination):
    assert not undefined_words(by_combination.values(), formats.LEGEND)

    row = next(iter(by_combination.values()))
    unexplained = replace(row.nonconvex[0], rate=(sp.Symbol("Pw"),))
    assert undefined_words([row._replace(nonconvex=[unexplained])], formats.LEGEND) == {"Pw"}


def printed(capsys, *options):
    assert main(["rates", *options]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("output_format", ["terminal", "markdown", "latex"])
def test_a_format_has_each_method_three_times_and_the_legend(output_format, capsys):
    text = printed(capsys, "--format", output_format)
    labels = [re.split(r"  | [|&] ", line.lstrip("| "))[0] for line in text.splitlines()]
    names = [label.rstrip("\\*") for label in labels]
    assert [name for name in names if name in TABLE_OF_RATES] == [*TABLE_OF_RATES] * len(LOSSES)
    assert all(meaning in " ".join(text.split()) for meaning in MEANINGS.values())
    assert text.isascii() == (output_format != "terminal")  # pdflatex has no Greek text


@pytest.mark.parametrize("columns", ["60", "200"])
def test_the_plain_text_has_every_term_within_100_columns(columns, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", columns)
    text = printed(capsys)
    assert max(map(len, text.splitlines())) <= 100

    words = {*text.replace("·", " ").split()}
    for cell in product(TABLE_OF_RATES, LOSSES):
        assert {*formats.typeset_order(order_of_cell(*cell)).split()} <= words


def test_the_json_has_the_speedups_of_all_cells(capsys):
    records = json.loads(printed(capsys, "--format", "json"))["cells"]
    cells = {(cell["method"], cell["losses"]): cell for cell in records}
    assert [*cells] == [*product(TABLE_OF_RATES, LOSSES)]

    ssp = cells["SSP", "convex"]
    assert (ssp["theorem"], ssp["linear_speedup_after"]) == ("async-convex", "n^3*s^4")
    assert ssp["slowdown"] is None
    assert cells["Quantization", "convex"]["slowdown"] == "q"


@pytest.mark.parametrize("words", [["rates"], ["show", "SSP"]], ids=" ".join)
def test_orders_are_printed_in_a_locale_without_their_symbols(words, monkeypatch):
    handler = "surrogateescape" if words == ["rates"] else "strict"
    monkeypatch.setenv("PYTHONIOENCODING", f"ascii:{handler}")
    command = [sys.executable, "-m", "mpiddl", "theory", *words]
    assert b"(s/T)^(2/3)" in subprocess.check_output(command, timeout=HANG)


def test_the_records_need_no_sympy():
    program = "import sys, theory.rates.methods; sys.exit('sympy' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=HANG)
