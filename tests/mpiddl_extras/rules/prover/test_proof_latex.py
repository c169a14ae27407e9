"""What pdflatex needs of a theorem's LaTeX, tested without TeX."""

import re
from types import SimpleNamespace

import pytest

from mpiddl import prove_rule
from mpiddl_extras.rules.prover.latex import latex_statement


def typeset(sentence):
    return latex_statement(SimpleNamespace(L=1, mu=0), sentence, "m", ["a", "b"], [])


@pytest.mark.parametrize(
    ("sentence", "expected"),
    [
        ("with β=1 and λ=2 and Γ=3", r"\text{with beta=1 and lambda=2 and Gamma=3}"),
        ("größe für 步 ð", r"\text{größe für (U+6B65) (U+00F0)}"),
        ("with mu=2 and L=3 and state.zeta", r"\text{with mu=2 and L=3 and state.zeta}"),
        ("outer_lr_decay=1", r"\_ \text{lr} \_"),
        ("word " * 13 + "grad f_i", r"\\ \nabla"),
        ("mu-strongly", r"\mu \text{-strongly}"),
        ("|x0 - x*|²", r"| x_0 - x {}^\star | {}^2"),
        ("n = 4 and mu = 0.1.", r"n = 4 \text{ and } \mu = 0.1 \text{.}"),
        ("zeta²", r"\zeta {}^2"),
        ("[-1/3, 0]", r"\lbrack - \text{1/3, 0]}"),
        ("lr^-1", r"\gamma {}^{-1}"),
        ("5e-07", r"\text{5}  \cdot 10^{-7}"),
    ],
)
def test_symbols_are_mathematics_and_names_are_text(sentence, expected):
    assert expected in typeset(sentence)


def test_rows_fit_an_article_and_do_not_touch():
    latex = typeset("word " * 50)
    assert max(map(len, re.findall(r"\\text\{(.*?)\}", latex))) <= 70
    assert r"a \\[1ex] \qquad {} + b" in latex


@pytest.mark.slow
def test_a_stale_theorem_defines_its_models_and_its_first_reads():
    latex = prove_rule("stale_sgd", workers=1).latex.replace(r"} \\ \text{", " ")
    assert r"x_i \text{ is state.x on worker }" in latex
    assert "before the first round gives that round's value" in latex
