"""The calls that set the library beside its theory. `mpiddl` hands them on."""

from typing import TYPE_CHECKING, NoReturn

from mpiddl.errors import ConfigurationError
from mpiddl.system.packages import package_error

_shadowed = package_error("bench") or package_error("theory")
if TYPE_CHECKING or not _shadowed:
    from mpiddl_extras.claims import check_rate as check_rate
    from mpiddl_extras.rules.api import analyse_rule as analyse_rule
    from mpiddl_extras.rules.api import compare_curves as compare_curves
    from mpiddl_extras.rules.api import compare_rules as compare_rules
    from mpiddl_extras.rules.runs.lookup import theory_of as theory_of
    from mpiddl_extras.rules.runs.prove import prove_rule as prove_rule
else:  # only a call fails, so that `from mpiddl import *` and `help(mpiddl)` work

    def _refuse(*args: object, **kwargs: object) -> NoReturn:
        raise ConfigurationError(_shadowed)

    analyse_rule = check_rate = compare_curves = compare_rules = prove_rule = theory_of = _refuse
