"""The parts of a variant, with a record of the options that a derivation has used."""

import shlex
from dataclasses import fields
from typing import Any, NoReturn

from mpiddl.errors import ConfigurationError


class NoRuleError(ConfigurationError):
    """No rule is derived for a variant. The `reason` names the part or the option."""

    def __init__(self, reason: str, name: str = "the variant", can_sweep: bool = True) -> None:
        super().__init__(reason, name, can_sweep)
        self.reason = reason
        self.name = name
        self.can_sweep = can_sweep

    def __str__(self) -> str:
        refusal = f"{self.name} has no rule: {self.reason}"
        if not self.can_sweep:
            return refusal
        return (
            f"{refusal}. To measure the variant as it is, "
            f"use `python -m mpiddl bench sweep --variant {shlex.quote(self.name)}`"
        )


class Part:
    """A component of a variant. An option that nothing has read must be at its default."""

    def __init__(self, kind: str, component: Any) -> None:
        self.name: str = component.name
        self._text = f"the {kind} {component}"
        self._component = component
        self._used: set[str] = set()

    def __getitem__(self, option: str) -> Any:
        self._used.add(option)
        return getattr(self._component, option)

    def allow(self, *options: str) -> None:
        """Accept any value of options that cannot change the models."""
        self._used.update(options)

    def refuse(self, cause: str = "is not covered") -> NoReturn:
        """Raise NoRuleError with the name of this part."""
        raise NoRuleError(f"{self._text} {cause}")

    def require_all_used(self) -> None:
        """Raise NoRuleError for an option that is set, and that the rule would ignore."""
        for option in fields(self._component):
            is_set = getattr(self._component, option.name) != option.default
            if is_set and option.name not in self._used:
                self.refuse(f"sets {option.name}, which is not covered")
