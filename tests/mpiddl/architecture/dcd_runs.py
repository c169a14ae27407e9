"""Variants of DCD-PSGD and their consensus error; the tests of ECD-PSGD adapt them."""

from mpiddl.problems import problems
from tests.mpiddl.recursions import models

GAM = 0.125


def case(graph="ring", more="", channel="identity", plan="whole", sync="bsp"):
    return f"{sync} / dcd:{graph}{more} / {channel} / {plan} / sgd:{GAM}"


def apart(line):
    """Return the final consensus error without noise; the minimum is not at 0."""
    problem = problems["heta"](8, seed=1, sigma2=0.0)
    x = models(line.replace(f"sgd:{GAM}", "sgd:0.05"), problem, 200)
    return float(((x - x.mean(axis=0)) ** 2).sum(axis=1).mean())
