"""The whole default output fits on two screens. Its results are made up, and all hold."""

import json
from dataclasses import replace
from io import StringIO

import pytest
from rich.console import Console

from bench import cli
from bench.curves import details as checks
from bench.harness.targets import Target
from bench.output.schema import (
    ADDED,
    EXPONENTIAL,
    LEADING,
    LOSSES,
    ExponentRecord,
    MachineRecord,
    RowRecord,
    build,
)
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.checks import Check, Status
from bench.predictions.table_rows import table_row
from bench.predictions.tables import default_specs
from bench.rates import section as rates_section
from bench.rates.better_rates import listed_as_better
from bench.rates.cells import proved_term
from bench.rates.experiments import MPI_ROW
from bench.rates.methods import METHODS
from bench.rates.table import UNMEASURED
from bench.report.results import ResultFolder
from bench.run.questions import DEFAULT, question
from bench.run.report import read
from bench.run.results import RunOutput
from mpiddl import stragglers
from mpiddl_extras.rules.runs.lookup.matching import described_algorithm
from tests.bench.curves.test_large_data import checked_row
from tests.bench.tables import table_of
from tests.released.samples import unpack
from theory.rates.cells import order_of_cell

pytestmark = pytest.mark.slow
# Two lines precede all results. A full run has more winners to name than the stored, quick one.
FURTHER_LINES = 3


def exponents_of(method):
    """Yield a row's records as if each power had been measured at its expected value."""
    for losses in LOSSES:
        rate = order_of_cell(method.name, losses)
        for term in LEADING, ADDED:
            proved = proved_term(rate, term, {})
            is_exponential = term == ADDED and rate.exponential and proved.cause == "start"
            for variable, power in ({"n": 0} | dict(proved.powers)).items():
                better = listed_as_better(method.name, losses, term, variable)
                yield ExponentRecord(
                    method.name,
                    method.leading,
                    rate.theorem,
                    EXPONENTIAL if is_exponential else term,
                    variable,
                    predicted=better.attained if better else power,
                    verdict=UNMEASURED if variable == "c" else "HOLDS",
                    measured=power,
                    values=[2, 32],
                    backend="mpi" if (method.name, term) == (MPI_ROW, LEADING) else "simulator",
                    library_backend="mpi",
                    faster_than_theorem=bool(better),
                    losses=losses,
                )


def default_rows(problem):
    """Yield a short run of bsp under the name of each default row."""
    slow_at_random = stragglers.parse("lognormal:0.001,sigma=1", 0)
    table = replace(table_of(problem, steps=8), compute_times=slow_at_random)
    bsp = replace(checked_row(table, "bsp"), target=Target(0.3, "given"))
    for spec in default_specs(table.is_linear, quick=False):
        row = replace(bsp, plan=replace(bsp.plan, spec=spec, step_size=0.3))
        method = table_row(described_algorithm(spec.parsed, 8)) if table.is_linear else None
        record = bsp.record | {"method": method, "seconds_to_target": 1, "bytes_to_target": 1}
        record["evidence"] = "theory" if table.is_linear else "recursion"
        vars(row).update(checks={"reference": Check(Status.PASSED, "")}, record=record, gap=bsp.gap)
        yield row


@pytest.fixture(scope="module")
def rows():
    return [*default_rows("breast_cancer"), *default_rows("digits_mlp")]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """A released run, for the results of the three other parts."""
    return read(unpack("0.17.0/results", tmp_path_factory.mktemp("stored")))


def printed(rows, stored):
    console = Console(file=StringIO(), width=100)
    output = RunOutput(cli.parse([]), console, {}, NETWORKS["10gbe"])

    def add_rates(table):
        for method in METHODS:
            table.add([*exponents_of(method)])
        table.end_table()

    parts = {
        "rates": add_rates,
        "curves": lambda table: [table.add(row) for row in rows],
        "laws": lambda table: table.add("data", {}, stored.records["laws"]),
        "fastest": lambda table: table.add(stored.records["fastest"]),
        "schedules": lambda table: table.add(stored.records["schedules"]),
    }
    for part in DEFAULT:
        parts[part](output.ask(part))
        output.answer(part)
    output.finish([], [])
    return console.file.getvalue()


def test_it_has_at_most_100_lines_of_100_columns_and_ends_with_the_answers(rows, stored):
    text = printed(rows, stored)
    lines = text.splitlines()
    assert FURTHER_LINES + len(lines) <= 100
    assert max(map(len, lines)) <= 100
    assert sum(line.endswith("HOLDS") for line in lines) == len(METHODS) + len(
        default_specs(True, False)
    )

    tables, answers = text.split("\nAnswers\n")
    assert tables.index("bsp / allreduce") < tables.index("strongly convex")
    assert all(question(part).text in answers for part in DEFAULT)
    assert "Not measured" not in answers
    for fact in "separate runs", "simulator", "theory show":
        assert fact in " ".join(tables.split())


def test_the_columns_of_the_curves_are_straight(rows, stored):
    lines = printed(rows, stored).splitlines()
    titles = next(line for line in lines if line.startswith("method"))
    listed = [row for row in rows if row.table.is_linear]
    body = lines[lines.index(titles) + 1 :]
    body = body[: next(at for at, line in enumerate(body) if line.startswith("Other rows"))]

    variants = [line[titles.index("variant") :].split("  ")[0] for line in body if line[0] != " "]
    assert variants == [row.plan.spec.short_text for row in listed]
    assert {line.index("HOLDS") for line in body if "HOLDS" in line} == {titles.index("verdict")}


@pytest.mark.parametrize("status", [Status.FAILED, Status.UNDECIDED])
def test_a_network_is_listed_only_if_it_does_not_hold(rows, stored, status):
    *others, last = rows
    assert last.plan.spec.short_text not in printed(rows, stored).partition("digits_mlp")[2]

    doubtful = replace(last)
    vars(doubtful).update(
        checks={"bytes": Check(status, "the reason")}, record=last.record, gap=last.gap
    )
    network = printed([*others, doubtful], stored).partition("digits_mlp")[2]
    assert last.plan.spec.short_text in network
    assert "the reason" in network


def test_a_row_stores_its_method_and_the_report_links_it_to_the_theorems():
    stored = checked_row(table_of(steps=8), "fedavg-4").record
    assert stored["method"] == "Local SGD"

    (method,) = (method for method in METHODS if method.name == "Local SGD")
    exponents = [*exponents_of(method)]
    row = build(RowRecord, json.loads(json.dumps(stored)), "table.json")
    results = ResultFolder(MachineRecord(), [row], [], [], [], records={"rates": exponents})
    ((_, _, details),) = checks.sections(results, with_plots=False)
    for text in "Federated averaging", "local-sgd-nonconvex", "local-sgd-sc-gap":
        assert text in details
    anchor = details.partition('href="#')[2].partition('"')[0]
    assert f'id="{anchor}"' in rates_section.section(exponents, with_plots=False)
