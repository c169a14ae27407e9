"""Values for the constants that a theorem needs."""

from mpiddl_extras.logs.bound import Bound
from mpiddl_extras.logs.constants import parse_constants
from theory.catalogue import THEOREMS

VALUES = parse_constants(
    [
        "n=8 m=3 H=4 Tp=6 L=2 Lmax=3 Ltil=2 L1=4 mu=0.5 a=5 lam=0.5 nu=0.5 bW=1 gc=0.01 neg=0",
        "omega=0.1 delta=0.5 mom=0.5 tau=3 taumax=9 tauC=7 tauavg=7 Pw=8 s=2 s1=0.001",
    ]
)


def constants(name: str) -> dict[str, float]:
    return {x: VALUES.get(x, 1) for x in Bound(THEOREMS[name], {}).missing if x != "gam"}
