"""The `Axiom` class and its registry.

An axiom is a named inequality that the proof kernel uses without deriving it. It is linear in
atoms: inner products, norms and non-negative scalars (see `theory.proof.forms`). Each axiom has a
side condition on its arguments in `theory.proof.obligations`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from theory._compat import RENAMED_AXIOMS, FormerKeys
from theory.proof.forms import Claim, Form
from theory.statement import Assumption, Status

__all__ = ["AXIOMS", "Axiom", "Terms", "axiom"]

Terms = Mapping[str, Form]  # the labelled terms of a sum that an axiom asserts to be >= 0 or = 0


@dataclass(frozen=True)
class Axiom:
    """A named inequality (or equality) between atoms.

    Parameters
    ----------
    name : str
        Key in `AXIOMS`.
    text : str
        The statement in words.
    source : str
        Author and year, or why no source is needed.
    status : Status
        Whether it is proved, tested on random instances or assumed.
    needs : frozenset of Assumption
        The assumptions under which it holds.
    terms : callable
        Builds the terms of the claim, by label, from vectors, scalars and numbers.
    equality : bool
        Whether the sum of the terms is zero rather than non-negative.
    averaged : bool
        Whether it holds only on average over t < T.
    """

    name: str
    text: str
    source: str
    status: Status
    needs: frozenset[Assumption]
    terms: Callable[..., Terms]
    equality: bool = False
    averaged: bool = False

    def claim(self, *arguments: object) -> Claim:
        """Return the claim for `arguments`."""
        return Claim(Form.total(self.terms(*arguments).values()), self.equality)


AXIOMS: dict[str, Axiom] = FormerKeys(RENAMED_AXIOMS)


def axiom(
    status: Status, source: str, *needs: Assumption, equality: bool = False, averaged: bool = False
) -> Callable[[Callable[..., Terms]], Axiom]:
    """Register the decorated function as an axiom; its docstring is the statement."""

    def keep(terms: Callable[..., Terms]) -> Axiom:
        name, text = terms.__name__, " ".join((terms.__doc__ or "").split())
        AXIOMS[name] = Axiom(
            name, text, source, status, frozenset(needs), terms, equality, averaged
        )
        return AXIOMS[name]

    return keep
