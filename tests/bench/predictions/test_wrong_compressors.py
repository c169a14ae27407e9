"""A compressor that is wrong in the recursion, and so in the prediction too, fails its row."""
# ruff: noqa: E501

import numpy as np
import pytest

from bench.predictions.checks import Status
from bench.predictions.convergence import check_compressor
from bench.predictions.translate import describe_channel
from mpiddl.compression.channels import parse_channel
from theory.communication.basic_compressors import qsgd, top_k_mask
from theory.curves import channels
from theory.curves.algorithm import Algorithm, Channel


def status(text, link="uplink"):
    channel = describe_channel(parse_channel(text), 4, 31)
    algorithm = Algorithm(4, ((slice(0, 31), ()),), **{link: channel})
    return check_compressor(algorithm, messages=300).status


def scaled_signs(v, scale):
    return np.copysign(scale[..., None], v)


WRONG = {
    "no factor d / k": ("randk:0.25", "random_k", lambda v, k, mask: v * mask),
    "factor d / (2 k)": ("randk:0.25,mask=shared", "random_k", lambda v, k, m: v * m * 31 / k / 2),
    "factor (d - 1) / k": ("randk:0.25", "random_k", lambda v, k, mask: v * mask * 30 / k),
    "random-k keeps all": ("randk:0.25", "random_k", lambda v, k, mask: v),
    "always the first k": ("randk:0.25", "random_k", lambda v, k, m: v * (np.arange(31) < k) * 31 / k),
    "one mask for all": ("randk:0.25", "random_k", lambda v, k, mask: v * mask[:1] * 31 / k),
    "towards zero": ("qsgd:4", "qsgd", lambda v, s, u: np.sign(v) * qsgd(abs(v), s, 0 * u)),
    "to nearest": ("qsgd:4", "qsgd", lambda v, s, u: qsgd(v, s, 0 * u + 0.5)),
    "short dither": ("qsgd:4", "qsgd", lambda v, s, u: qsgd(v, s, 0.9 * u)),
    "twice the levels": ("qsgd:4", "qsgd", lambda v, s, u: qsgd(v, 2 * s, u)),
    "the smallest": ("topk:0.1", "top_k_mask", lambda v, k: top_k_mask(1 / (abs(v) + 1e-300), k)),
    "by signed value": ("ef+topk:0.1", "top_k_mask", lambda v, k: top_k_mask(v - v.min(-1, keepdims=True), k)),
    "one more": ("topk:0.1", "top_k_mask", lambda v, k: top_k_mask(v, k + 1)),
    "shrunk": ("diff+topk:0.1", "top_k_mask", lambda v, k: 0.99 * top_k_mask(v, k)),
    "scale |v| / d": ("ef+sign", "scaled_sign", lambda v: scaled_signs(v, np.linalg.norm(v, axis=-1) / 31)),
    "scale by rms": ("sign", "scaled_sign", lambda v: scaled_signs(v, np.sqrt((v * v).mean(-1)))),
    "eight bits": ("fp16", "fp16", lambda v: np.round(128 * v) / 128),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("fault", WRONG)
def test_a_wrong_formula_fails(fault, monkeypatch):
    text, name, wrong = WRONG[fault]
    assert status(text) is Status.PASSED
    monkeypatch.setattr(channels, name, wrong)
    assert status(text) is Status.FAILED


def test_the_compressor_of_a_reply_is_checked_too(monkeypatch):
    monkeypatch.setattr(channels, "top_k_mask", WRONG["the smallest"][2])
    assert status("diff+topk:0.1", "downlink") is Status.FAILED


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["signs", "ef+scalecom:0.1", "qsgd:1", "qsgd:64", "randk:1.0", "topk:1.0"]
)
def test_right_formulas_pass(text):
    assert status(text) is Status.PASSED


def test_nothing_is_checked_without_compression():
    algorithm = Algorithm(4, ((slice(0, 31), ()),), uplink=Channel())
    assert check_compressor(algorithm).status is Status.NOT_APPLICABLE
