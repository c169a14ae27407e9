"""The catalogue of theorems, with a clear error if a user's own `theory.py` hides it."""

from mpiddl.errors import ConfigurationError
from mpiddl.system.packages import package_error

if _shadowed := package_error("theory"):
    raise ConfigurationError(_shadowed)

from theory.catalogue import THEOREMS as THEOREMS
