"""What the table of bounds trains.

These rules treat each parameter on its own. So one problem holds a *block* of parameters for each
term of the bound, and one for each negative control.

The controls are judged like the other blocks, and do not affect the verdict. Steps that are too
short, the same noise on all workers and delays beyond the limit are caught, with two exceptions.
The proved floor of `pipe_sgd` is as large as that of one worker, so it admits shared noise. On the
nonconvex function, `easgd` stays below its bound with short steps too.

`qsgd` mixes its parameters, so it has only the block for noise. `stale_sgd` has the worst delays
that are found for its rate and its noise, and random delays in the other blocks.
"""

from typing import NamedTuple

WORKERS = 4
L = 1.0
MU = 0.1
STEP_SIZE = 0.1
STEPS = 200  # gradients per worker, which leave 2 % of the initial error
MPI_STEPS = 24  # the first of them, which MPI repeats: six periods, and more than LONG_DELAY
GRAPH = "ring,gamma=0.5"
# The survey's rules without top-k, whose worst case is not known, and their local steps.
PERIODS = {
    "sgd": 1,
    "momentum": 1,
    "local_sgd": 4,
    "scaffold": 4,
    "easgd": 4,
    "pipe_sgd": 1,
    "stale_sgd": 1,
    "qsgd": 1,
    "d_psgd": 1,
    "d2": 1,
    "gradient_tracking": 1,
}
# The nonconvex function is NONCONVEX_L (1 - cos x), plus a slope on each worker. Along a run that
# reaches its minimum, lr |grad f|² adds up to about Delta, which is the bound's first term.
NONCONVEX_L = 0.5  # EASGD has no proof for 1 at this step size
NONCONVEX_START = 2.0  # where it is concave


class Block(NamedTuple):
    """Parameters on the worst problem for one `term`, with the constants of the theorem.

    A control may take only a `share_of_step`.
    """

    term: str
    parameters: int
    R2: float = 0
    sigma2: float = 0
    zeta2: float = 0
    share_of_step: float = 1


NONCONVEX = "nonconvex"
SHORT_STEPS = "steps 10 % too short"
COMMON_NOISE = "the same noise on all workers"
SHORT_NONCONVEX_STEPS = "steps 25 % too short on the nonconvex function"
LONG_DELAY = 16  # the shortest constant delay that diverges at STEP_SIZE
LONG_DELAYS = f"delays of {LONG_DELAY} rounds, beyond the limit"
CONTROLS = (SHORT_STEPS, COMMON_NOISE, SHORT_NONCONVEX_STEPS, LONG_DELAYS)
QUADRATIC_TERMS = ("rate", "noise_floor", "bias")
# With these constants, a curve shows the decay first and then the floor.
BLOCKS = {
    "rate": Block("rate", 1, R2=1),
    "noise_floor": Block("noise_floor", 2048, sigma2=0.4),  # so one run is good to 3 %
    "bias": Block("bias", 1, zeta2=0.1),
    NONCONVEX: Block(NONCONVEX, 1, R2=NONCONVEX_START**2, zeta2=0.0025),
    SHORT_STEPS: Block("rate", 1, R2=1, share_of_step=0.9),
    COMMON_NOISE: Block("noise_floor", 768, sigma2=0.4),
    LONG_DELAYS: Block("rate", 1, R2=1),  # for stale rules only
}
BLOCKS[SHORT_NONCONVEX_STEPS] = BLOCKS[NONCONVEX]._replace(share_of_step=0.75)
