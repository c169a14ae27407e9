"""The legend of a printed proof: each name, as the theorem's setting or a step defines it.

A name is a vector (`Base`), a `Scalar` or a SymPy symbol. If a step defines it, the obligations,
which are the side conditions of all steps, tell which step that is.
"""

from collections.abc import Iterator

import sympy as sp

from theory.proof.derivation import Proof
from theory.proof.facts import Scope
from theory.proof.forms import (
    ONE,
    Base,
    Form,
    Inequality,
    Inner,
    Norm,
    RootMeanSquare,
    Scalar,
    Vector,
)
from theory.proof.setting import ProofSetting


def _names(item: object) -> Iterator[Base | Scalar | sp.Symbol]:
    parts: tuple[object, ...] = ()
    match item:
        case Base() | Scalar():
            yield item
        case sp.Expr():
            yield from item.free_symbols
        case Vector() | Form():
            parts = tuple(term for term in item.terms.items() if term[1] != 0)
        case Inequality() | Inner() | Norm() | RootMeanSquare():
            parts = tuple(vars(item).values())
        case tuple():
            parts = item
    for part in parts:
        yield from _names(part)


def _names_in_proof(proof: Proof) -> Iterator[Base | Scalar | sp.Symbol]:
    return _names((*proof._facts.lines, *proof._facts.obligations))


def constants(proof: Proof) -> set[str]:
    """Return the symbols in the coefficients of a derivation."""
    return {x.name for x in _names_in_proof(proof) if isinstance(x, sp.Symbol)}


def _root_mean_square(proof: Proof) -> dict[str, str]:
    """Return the meaning of rms, if a line has it. The line's scope says which mean it takes."""
    scopes = {
        line.scope
        for line in proof._facts.lines
        if isinstance(line.claim, Inequality)
        and any(isinstance(atom, RootMeanSquare) for atom in line.claim.form.terms)
    }
    mean = "weighted mean" if Scope.WEIGHTED_AVERAGE in scopes else "mean"
    return {"rms(u)": f"the root of the {mean} of |u|^2 over the steps t < T"} if scopes else {}


def definitions(proof: Proof, setting: ProofSetting) -> dict[str, str]:
    """Return the meaning of each vector, scalar and abbreviation, in the order of first use."""
    facts = proof._facts
    legend = {}
    for name in _names_in_proof(proof):
        if isinstance(name, sp.Symbol) or name == ONE:
            continue

        if name.name in setting.notation:
            legend[name.name] = setting.notation[name.name].text
        elif name in facts.definitions:
            defining = (
                obligation for obligation in facts.obligations if obligation.name == "definition"
            )
            step = next(
                obligation.line for obligation in defining if obligation.arguments[0] == name
            )
            value = facts.definitions[name]
            inline = isinstance(name, Base) or not isinstance(value, Form)
            legend[str(name)] = (
                f"{value}, from step {step}" if inline else f"defined in step {step}"
            )
        elif not (isinstance(name, Base) and name._replace(part="whole") in facts.definitions):
            legend[str(name)] = "arbitrary"

    legend |= _root_mean_square(proof)
    return legend | {f"{name} (number)": str(value) for name, value in facts.abbreviations.items()}
