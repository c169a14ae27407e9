"""`make compressors`: its rows, break-even bandwidths and output files."""

import json
from dataclasses import replace
from math import comb
from xml.etree import ElementTree

import numpy as np
import pytest

from bench.compare.compressors import output as rows_of
from bench.compare.compressors.builtin import typical_specs
from bench.compare.compressors.costs import RANKS, AveragingCost, measure_average
from bench.compare.compressors.guarantees import (
    ENTRIES,
    entropy,
    guarantee_kind,
    measured_constant,
    predicted_bytes,
    round_trip,
    stated_constant,
)
from bench.compare.compressors.output import advice, save
from bench.compare.compressors.runs import CompressorSweep
from bench.harness.jobs import Outcome
from bench.harness.runner import simulate_job
from bench.harness.variants import DEFAULT_PROBLEMS
from mpiddl.compression import compressors
from mpiddl.compression.qsgd import QSGD
from theory.communication import cost as costs

TEXTS = ["identity", "sign", "qsgd:1"]
CHOSEN = ["accordion*qsgd:1", "budget:0.01*qsgd:1"]
WITH_REFRESH = ["gradiveq:1,every=4", "oktopk:0.1"]
KEYS = {
    *("name", "kind", "constant_stated", "constant_measured", "bits_stated", "bits_measured"),
    *("entropy_bits", "encode_copies", "decode_copies", "breakeven_gbps", "loss_at_equal_bytes"),
}


@pytest.fixture(scope="module")
def rows():
    runs, found = CompressorSweep(TEXTS, 8, 2), {}
    for job in runs.tuning_jobs():
        found[job.key] = Outcome.of(job, simulate_job(job), None, None)
    chosen = runs.choose(found)
    for job in runs.final_jobs(chosen):
        found[job.key] = Outcome.of(job, simulate_job(job), None, None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rows_of, "ENTRIES", 2**12)
        return [*rows_of.measure_all(TEXTS, runs.curves(found, chosen), quick=True)]


@pytest.mark.slow
def test_a_row_has_the_documented_fields(rows):
    objects = json.loads(json.dumps([row.as_dict() for row in rows]))
    assert [one["text"] for one in objects] == TEXTS
    assert [one["name"] for one in objects] == ["identity", "sign", "qsgd"]
    assert all(one.keys() >= KEYS for one in objects)
    assert [one["kind"] for one in objects] == ["unbiased", "contraction", "unbiased"]
    for one in objects:
        assert one["bits_stated"] == one["bits_measured"] >= one["entropy_bits"]
        assert one["encode_copies"] > 0 < one["decode_copies"]
        assert set(one["breakeven_gbps"]) == set(map(str, RANKS))
    assert objects[0]["breakeven_gbps"]["8"] is None


@pytest.mark.slow
def test_the_byte_budget_is_a_quarter_of_the_uncompressed_run(rows):
    for problem in DEFAULT_PROBLEMS:
        plain, sign, _ = (row.curves[problem] for row in rows)
        assert sign.bytes[-1] <= plain.bytes[-1]
        assert len(plain.loss) == 3  # rounds 0, 1 and 2 of 8
        assert len(sign.loss) > 3


@pytest.mark.slow
@pytest.mark.parametrize("text", ["identity", "topk", "sign", "qsgd:1"])
def test_worst_case_vectors_attain_the_stated_constant(text):
    compressor = compressors.parse(text)
    worse, constant = measured_constant(compressor), stated_constant(compressor)
    if guarantee_kind(compressor) == "contraction":
        assert constant * (1 - 1e-9) <= worse <= 1.01 * constant
    else:
        assert 0.9 * constant <= worse <= 1.1 * constant


@pytest.mark.slow
def test_a_wrong_constant_is_detected(monkeypatch):
    """Negative control."""
    compressor = compressors.parse("qsgd:1")
    other = compressors.parse("qsgd:2").error_bound(ENTRIES)
    monkeypatch.setattr(QSGD, "error_bound", lambda self, b: other)
    assert measured_constant(compressor) > 1.2 * stated_constant(compressor)


def test_entropies():
    b = 1000
    signs = np.resize(np.array([1.0, -1.0], np.float32), b)
    assert entropy(signs, b) == 1
    few = np.zeros(b, np.float32)
    few[:10] = 0.5
    assert entropy(few, b) * b == pytest.approx(np.log2(float(comb(b, 10))))
    assert entropy(few, 2) is None  # a shorter message relies on side information


def bytes_of(text):
    """Bytes of 1,000 normal numbers, by formula and counted."""
    compressor, x = (
        compressors.parse(text),
        np.random.default_rng(0).standard_normal(1000, np.float32),
    )
    decoded, payload = round_trip(compressor, x)
    counted = measure_average(compressor, x).bytes if compressor.allreducible else payload.size
    return predicted_bytes(compressor, decoded, payload), counted


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", [*typical_specs(), *CHOSEN, *WITH_REFRESH, "elias:1", "powersgd:2"]
)
def test_bytes_match_the_formula(text):
    stated, counted = bytes_of(text)
    assert stated is not None, f"{text} has no formula: tests/test_components.py says where it goes"
    assert stated == pytest.approx(counted, rel=1e-14)


@pytest.mark.parametrize("text", CHOSEN)
def test_bytes_match_the_selected_compressor(text):
    """Negative control: every other candidate has a different size."""
    compressor, x = compressors.parse(text), np.random.default_rng(0).standard_normal(1000)
    decoded, payload = round_trip(compressor, x)
    found = {
        predicted_bytes(compressor, decoded, np.array([index]))
        for index in range(len(compressor.delegates))
    }
    assert len(found) == len(compressor.delegates)
    assert payload.size in found


@pytest.mark.parametrize("text", WITH_REFRESH)
def test_an_extra_byte_in_a_periodic_refresh_is_detected(text, monkeypatch):
    """Negative control."""
    name = compressors.parse(text).name
    usual = costs.WITH_REFRESH[name]

    def longer(*args, **numbers):
        first, later = usual(*args, **numbers)
        return replace(first, bytes=first.bytes + 1), later

    monkeypatch.setitem(costs.WITH_REFRESH, name, longer)
    stated, counted = bytes_of(text)
    assert stated > counted * (1 + 1e-6)


@pytest.mark.parametrize(
    ("text", "ways"),
    [
        ("identity", {"summed": 4000}),
        ("randk:0.1,mask=shared", {"summed": 400}),
        ("countsketch:0.01", {"summed": (3 * 4 * 10 + 10) * 4}),  # sketches, then ten entries
        ("gtopk:1.0", {"merged": 4000 + 125}),  # one bit per entry encodes the positions
        ("scalecom:1.0", {"told": 125, "summed": 4000}),
    ],
)
def test_linear_compressors_are_counted_per_collective(text, ways):
    compressor, x = compressors.parse(text), np.ones(1000, np.float32)
    found = measure_average(compressor, x)
    assert found.pattern_bytes == pytest.approx(ways)
    assert found.bytes == pytest.approx(predicted_bytes(compressor, *round_trip(compressor, x)))


def test_periodic_messages_are_amortized():
    x = np.ones(1024, np.float32)
    found = measure_average(compressors.parse("gradiveq:1,every=4"), x)
    assert found.bytes == pytest.approx(x.nbytes / 4 + 3 / 4 * 32 * 4)  # a matrix of 32 rows
    cost = AveragingCost(x.nbytes, found.pattern_bytes, found.seconds, 0)
    assert all(cost.breakeven(n) for n in RANKS)


def test_unscaled_signs_are_run_with_the_sign_optimizer():
    assert any(
        " / signs:" in line
        for line in CompressorSweep(["signs"], 8, 1).variants[DEFAULT_PROBLEMS[0], "signs"]
    )


def test_unbiased_compressors_run_with_and_without_error_feedback():
    lines = CompressorSweep(["randk"], 8, 1).variants[DEFAULT_PROBLEMS[0], "randk"]
    assert len([line for line in lines if "ef+" in line]) * 2 == len(lines)


def test_the_break_even_bandwidth_balances_bytes_and_encoding_time():
    gathered = AveragingCost(8000, {"gathered": 250}, encode_seconds=1e-6, decode_seconds=1e-6)
    assert gathered.bytes_saved(2) == 8000 - 250
    assert gathered.breakeven(2) == pytest.approx(8e-9 * 7750 / 3e-6)
    assert gathered.breakeven(1024) is None  # the all-gather sends more than is saved
    summed, merged = (
        AveragingCost(8000, {way: 250}, encode_seconds=1e-6, decode_seconds=0)
        for way in ("summed", "merged")
    )
    assert summed.breakeven(1024) > summed.breakeven(2)
    assert merged.bytes_saved(1024) == 2 * 1023 / 1024 * 8000 - 20 * 250  # ten rounds up, ten down


@pytest.mark.slow
def test_the_cheaper_form_is_priced_against_float32(rows):
    sign = rows[1].as_dict()
    assert [*sign["scatters"].values()] == [False, True, True, True]
    assert sign["bytes_over_float32"]["32"] == pytest.approx(1 / 32, rel=0.3)
    assert sign["breakeven_gbps"]["1024"] > 0


@pytest.mark.slow
def test_compressors_that_save_no_time_are_reported(rows):
    lines = [*advice([replace(row, cost=replace(row.cost, sharded_bytes={})) for row in rows])]
    assert any(line.startswith("1,024 ranks, any network") and "sign" in line for line in lines)
    assert not any("identity" in line for line in lines)


@pytest.mark.slow
def test_json_and_svg_are_written(rows, tmp_path):
    assert save(tmp_path, rows) == ["compressors.json", "compressors.svg"]
    assert len(json.loads((tmp_path / "compressors.json").read_text("utf-8"))) == len(TEXTS)
    svg_text = "".join(ElementTree.parse(tmp_path / "compressors.svg").getroot().itertext())
    assert all(text in svg_text for text in (*DEFAULT_PROBLEMS, *TEXTS))
