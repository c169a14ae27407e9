"""A compressor's worst-case guarantee and its proof, in the notation of this package."""

from collections.abc import Callable
from dataclasses import dataclass

import sympy as sp

from theory.common.positivity import Domain


class ProofOfValue:
    """A decorator for a proof that takes the constant to prove. An `ErrorBound` passes its own."""

    def __init__(self, proves: Callable[[sp.Expr], bool], value: sp.Expr | None = None) -> None:
        self.proves = proves
        self.value = value
        self.__doc__ = proves.__doc__

    def __call__(self) -> bool:
        """Return whether the proof gives the value."""
        return self.value is not None and self.proves(sp.sympify(self.value))


@dataclass(frozen=True)
class ErrorBound:
    """A bound on the compression error that holds for every vector.

    `value` is omega if `unbiased`, and else delta: an expression in b, k, s and, for wrappers, the
    inner compressor's omega. `attained_by` names the vectors that give equality, if any are known.
    `proof` returns whether SymPy confirms its docstring. `text` overrides the printed value.
    """

    unbiased: bool
    value: sp.Expr
    attained_by: str
    proof: Callable[[], bool]
    text: str = ""

    def __post_init__(self) -> None:
        if isinstance(self.proof, ProofOfValue) and not self._follows_from(self.proof.value):
            object.__setattr__(self, "proof", ProofOfValue(self.proof.proves, self.value))

    def _follows_from(self, other: sp.Expr | None) -> bool:
        """Return whether the constant `other` is at least as strong as this one."""
        if other is None:
            return False
        if other == self.value:
            return True
        slack = self.value - other if self.unbiased else other - self.value
        return Domain().nonnegative(sp.sympify(slack))

    def __str__(self) -> str:
        return f"{'omega' if self.unbiased else 'delta'} = {self.text or self.value}"

    def at(self, **symbols: float) -> float:
        """Evaluate the constant at the given symbol values, ignoring unused ones."""
        return float(self.value.subs({x: symbols[x.name] for x in self.value.free_symbols}))
