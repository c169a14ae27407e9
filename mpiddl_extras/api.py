"""The calls that set the library beside its theory. `mpiddl` hands them on."""

from mpiddl_extras.claims import check_rate as check_rate
from mpiddl_extras.rules.api import analyse_rule as analyse_rule
from mpiddl_extras.rules.api import compare_curves as compare_curves
from mpiddl_extras.rules.api import compare_rules as compare_rules
from mpiddl_extras.rules.runs.lookup import theory_of as theory_of
from mpiddl_extras.rules.runs.prove import prove_rule as prove_rule
