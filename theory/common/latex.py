"""Symbols, measures and assumptions in LaTeX, in the subset that Markdown renderers leave intact.

An assumption without an entry here is shown as plain text.
"""

import re

import sympy as sp
from sympy.printing.latex import LatexPrinter

from theory.statement import Assumption, Measure
from theory.symbols import LATEX_NAMES, LATEX_ROOTS, R, symbol

# In the tables below, |...| is a norm, E an expectation, and AVG_t and AVG_i are means.
SHORTHAND = {
    r"\|(.*?)\|": r"\\lVert \1 \\rVert",
    r"\bE\b": r"\\mathbb{E}",
    "AVG_t": r"\\frac{1}{T} \\sum_{t=0}^{T-1}",
    "AVG_i": r"\\frac{1}{n} \\sum_i",
    r"\*": r"^\\star",
}
MEASURES = {
    "GRADSQ": r"AVG_t E |\nabla f(v_t)|^2",
    "GRADSQ_X": r"AVG_t E |\nabla f(x_t)|^2",
    "GRADSQ_XY": r"AVG_t E (|\nabla f(x_t)|^2 + |\nabla f(y_t)|^2)",
    "GRADSQ_Z": r"AVG_t \frac{\pi_t}{\pi_{(1)}} E |\nabla f(z_t)|^2",
    "GRAD1": r"AVG_t E |\nabla f(v_t)|_1",
    "CLIPPED_GRAD": r"AVG_t \min(|\nabla f(v_t)|, c) |\nabla f(v_t)|",
    "GAP": "AVG_t E f(v_t) - f*",
    "GAP_X": "AVG_t E f(x_t) - f*",
    "WEIGHTED_GAP": r"\frac{\sum_{t=0}^{T-1} (1 - \gamma \mu / 2)^{-t} E f(v_t)}"
    r"{\sum_{t=0}^{T-1} (1 - \gamma \mu / 2)^{-t}} - f*",
    "LAST_GAP": "f(x_T) - f*",
    "DIST": "E |v_T - x*|^2",
    "DIST_X": "AVG_i E |x_{i,T} - x*|^2",
    "CONSENSUS": "|X_T - J X_0|_F",
    "GROWTH": r"\limsup_{t \to \infty} |x_t - x*|^{1/t}",
    "GROWTH_X": r"\limsup_{t \to \infty} \max_i |x_{i,t} - x*|^{1/t}",
}
MEASURES_IN_EXPECTATION = MEASURES | {
    "CLIPPED_GRAD": r"AVG_t E [\min(|\nabla f(v_t)|, c) |\nabla f(v_t)|]",
    "LAST_GAP": "E f(x_T) - f*",
    "CONSENSUS": r"\sqrt{E |X_T - J X_0|_F^2}",
    "GROWTH": f"E {MEASURES['GROWTH']}",
    "GROWTH_X": f"E {MEASURES['GROWTH_X']}",
}
ASSUMPTIONS = {
    "LEAD": r"the model read for round $t$ has all updates of rounds before $t - s$ "
    "and none after $t + s$; the arrival order is independent of the noise",
    "SMOOTH": "$f$ is $L$-smooth, and so is every $f_i$ where workers hold different models",
    "SMOOTH_BY_ENTRY": r"$f(x + z) \le f(x) + \langle \nabla f(x), z \rangle + \frac{1}{2} \sum_j "
    r"\ell_j z_j^2$, and $L_1 = \sum_j \ell_j$",
    "CONVEX": "$f$ is convex",
    "STRONGLY_CONVEX": r"$f$ is $\mu$-strongly convex, and so is every $f_i$ where workers hold "
    "different models",
    "EACH_CONVEX": "every $f_i$ is convex and $L$-smooth",
    "IDENTICAL_OBJECTIVES": "$f_i = f$ for every worker",
    "VARIANCE": r"the noise of every worker has $E |g_i - \nabla f_i|^2 \le \sigma^2$",
    "VARIANCE_BY_ENTRY": r"a worker's noise in entry $j$ has standard deviation at most "
    r"$\sigma_j$; $s_1 = \sum_j \sigma_j$",
    "HETEROGENEITY": r"$AVG_i |\nabla f_i(x) - \nabla f(x)|^2 \le \zeta^2$",
    "UNIFORM_SAMPLES": r"each gradient comes from a uniformly sampled loss $f_j$; "
    r"$f = \frac{1}{m} \sum_j f_j$",
    "SMOOTH_LOSSES": r"every $f_j$ is convex and $L_{\max}$-smooth",
    "NOISE_AT_MINIMUM": r"$\frac{1}{m} \sum_j |\nabla f_j(x*)|^2 \le \sigma_\star^2$",
    "MIXING": r"$W$ is doubly stochastic and $|W - J|_2 = \lambda$",
    "GOSSIP_UPDATE_NORM": r"$|I - W|_2 = \beta_W$",
    "PSD_MIXING": "$W$ is symmetric and positive semidefinite",
    "SYMMETRIC_MIXING": r"$W$ is symmetric and doubly stochastic, with eigenvalues in "
    r"$[-\lambda_{-}, 1)$ besides one 1",
    "COLUMN_STOCHASTIC": r"columns of $P$ add up to 1, and so does $\phi = P \phi \gt 0$; "
    r"$\lambda = |P - \phi 1^\top|_2$ with the squared norm $\sum_i x_i^2 / \phi_i$",
    "PUSH_SUM_WEIGHTS": r"$w_0 = 1$, and $\chi^2$ is the ratio of the largest to the smallest "
    r"$w_i^2 / \phi_i$ over the run",
    "HETEROGENEITY_AT_MINIMUM": r"$AVG_i |\nabla f_i(x*)|^2 \le \zeta_\star^2$",
    "LINEAR_HETEROGENEITY": r"$f_i = f + \langle s_i, x \rangle$: workers differ by linear terms",
    "DELAYS": r"delays are at most $\tau_{\max}$ and on average $\bar\tau$, at most $\tau_C$ other "
    "gradients are in flight, and the schedule is independent of the noise and of any compression",
    "CONTRACTION": r"$E |C(x) - x|^2 \le (1 - \delta) |x|^2$",
    "UNBIASED_COMPRESSION": r"$E C(x) = x$ given $x$, and $E |C(x) - x|^2 \le \omega |x|^2$",
    "SECOND_MOMENT": r"$AVG_i E |g_i|^2 \le G^2$ at every step "
    r"($E |g|^2 \le G^2$ on an asynchronous server)",
    "EACH_SECOND_MOMENT": r"$E |g_i(x)|^2 \le G_{\max}^2$ for every worker and every $x$",
    "EACH_HETEROGENEITY": r"$|\nabla f_i(x) - \nabla f(x)|^2 \le \zeta_{\max}^2$ "
    "for every worker and every $x$",
    "EACH_HETEROGENEITY_AT_MINIMUM": r"$|\nabla f_i(x*)|^2 \le \zeta_{\star\max}^2$ "
    "for every worker",
    "SERVER_CONTRACTION": r"the server's compressor has $E |S(x) - x|^2 \le (1 - \delta_S) |x|^2$",
    "GRADIENT_WEIGHTS": r"$i_t$, $a_{tl}$ and the weights $\pi_t \ge 0$ "
    "are independent of the noise",
    "BOUNDED_DELAY": r"gradients are delayed by $\tau$ steps (at most $\tau$ if all workers "
    "share one model), on a schedule that is independent of the noise and of any compression",
    "BOUNDED_DISTANCE": r"$\frac{1}{2} E |x_t - x*|^2 \le F^2$ for all $t \le T$",
    "RANDOM_MIXING": r"$W$ is doubly stochastic, drawn independently of the past, the active "
    r"worker and the noise, and $|E W^\top W - J|_2 = \nu$",
    "SHARED_MASK": "$C$ is linear and shared by all workers: $AVG_i C(x_i) = C(AVG_i x_i)$",
    "SMOOTH_ON_AVERAGE": r"$AVG_i |\nabla f_i(x) - \nabla f_i(y)|^2 \le \tilde{L}^2 |x - y|^2$",
}
_ROOTS = {name: sp.Symbol(f"{name}root", positive=True) for name in LATEX_ROOTS}
_NAMES = {symbol(name): text for name, text in LATEX_NAMES.items()}
_NAMES |= {_ROOTS[name]: text for name, text in LATEX_ROOTS.items()}
# The root of R2 is written R. Beside the radius R of the drift, it is written out.
_WRITTEN_OUT = {_ROOTS["R2"]: r"\lVert x_0 - x^\star \rVert"}


def latex(expression: sp.Basic) -> str:
    """Return a formula or condition in the usual notation: sigma2 as sigma squared, and so on."""
    return _latex(expression, _NAMES | _WRITTEN_OUT if expression.has(R) else _NAMES)


def _latex(expression: sp.Basic, names: dict[sp.Symbol, str]) -> str:
    if is_divisibility(expression):
        multiple, divisor = expression.lhs.args
        return rf"{latex(divisor)} \text{{ divides }} {latex(multiple)}"
    if isinstance(expression, sp.Rel):
        relation = {"<": r"\lt", ">": r"\gt", "<=": r"\le", ">=": r"\ge", "==": "=", "!=": r"\ne"}
        return f"{latex(expression.lhs)} {relation[expression.rel_op]} {latex(expression.rhs)}"
    if isinstance(expression, sp.Min):  # substituting would compare the arguments, which is slow
        texts = (_latex(argument, names) for argument in expression.args)
        arguments = sorted(texts, key=lambda text: (len(text), text))
        return rf"\min\left({', '.join(arguments)}\right)"
    squared = expression.xreplace({symbol(name): root**2 for name, root in _ROOTS.items()})
    text = _Printer({"symbol_names": names, "fold_frac_powers": True}).doprint(squared)
    return str(text).replace("|", r"\vert ")


def is_divisibility(condition: sp.Basic) -> bool:
    """Return whether `condition` has the form Mod(T, H) = 0."""
    return isinstance(condition, sp.Eq) and isinstance(condition.lhs, sp.Mod) and condition.rhs == 0


class _Printer(LatexPrinter):  # type: ignore[misc]
    """Write positive terms first: 1 - gamma mu."""

    def _as_ordered_terms(self, expr: sp.Expr, order: str | None = None) -> list[sp.Expr]:
        return sorted(expr.as_ordered_terms(), key=lambda term: term.could_extract_minus_sign())


def _expand_shorthand(text: str) -> str:
    for pattern, replacement in SHORTHAND.items():
        text = re.sub(pattern, replacement, text)
    return text


def measure(quantity: Measure, *, is_random: bool = False) -> str:
    """Return the bounded quantity as a formula: on random runs, in expectation."""
    formulas = MEASURES_IN_EXPECTATION if is_random else MEASURES
    return _expand_shorthand(formulas[quantity.name])


def assumption(hypothesis: Assumption) -> str:
    """Return an assumption as Markdown with inline formulas."""
    text = ASSUMPTIONS.get(hypothesis.name)
    return _expand_shorthand(text) if text else escape_markdown(hypothesis.value)


def display(formula: str) -> str:
    """Return a formula as a paragraph of Markdown."""
    return f"$$\n{formula}\n$$"


def escape_markdown(text: str) -> str:
    """Return plain text for Markdown."""
    return re.sub(r"([*_<|])", r"\\\1", text)


def escape(text: str) -> str:
    """Return plain text for LaTeX."""
    special = {"\\": r"\textbackslash{}", "^": r"\^{}", "~": r"\~{}"}
    return re.sub(r"[\\^~&%$#_{}]", lambda match: special.get(match[0], "\\" + match[0]), text)
