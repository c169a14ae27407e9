"""Names for the short strings that select an option or key a value in stored reports."""

# Test problems (`theory.testbed`).
ISOTROPIC = "iso"  # f = (L/2) |x|^2, on which many bounds hold with equality
ANISOTROPIC = "spec"  # f = (1/2) sum a_j x_j^2, with curvatures over two decades
NON_IID = "het"  # the anisotropic problem with zeta2 = 1
UNEQUAL_HESSIANS = "heta"  # quadratics on which local steps are biased
NONCONVEX = "nc"  # f = (L/2) sum x_j^2 / (1 + x_j^2), with f'' in [-L/4, L]

INDEPENDENT = "own"  # noise and masks
DISTINCT_STARTS = "apart"  # the workers start at different points and only average

# Worker speeds; pairwise gossip can activate only worker 0.
EQUAL_SPEEDS = "even"
ONE_STRAGGLER = "slow"
STALEST_VIEWS = "oldest"
ONLY_WORKER_0 = "first"

# The order of a step of gossip.
STEP_THEN_MIX = "atc"  # adapt, then combine
MIX_THEN_STEP = "cta"  # combine, then adapt

# Topologies. In push-sum, a worker splits its mass equally among itself and its out-neighbours.
DISCONNECTED = "alone"  # W = I
ROW_STOCHASTIC_RING = "lopsided"  # W[0, 0] = 2/3, so the columns do not sum to 1
PUSH_SUM_RING = "one_way"  # i sends to i + 1, and worker 0 to all
PUSH_SUM_RING_TRANSPOSED = "rows"  # only row-stochastic
PUSH_SUM_STAR = "leaves"  # centred on worker 0; lam = 1/2 for n > 2

# Compressors, their memories (`theory.curves.channels`), and an optimizer.
SCALED_SIGN = "sign"
UNSCALED_SIGN = "signs"
AMPLIFIED_TOP_K = "loud"  # not contractive
EF, EF_GRADIENT = FULL_FEEDBACK = "ef", "efg"  # error feedback on updates, and on gradients
LOW_PASS = "lp"
MOMENTUM_CORRECTION = "mc"
DIFFERENCE = "diff"
SIGN_SGD = "signs"

# The printed names of symbols (`theory.symbols`), as keys of their values.
NUM_WORKERS = "Pw"
WARMUP_STEPS = "Tp"
CONSENSUS_STEP = "gc"
LAPLACIAN_NORM = "bW"
ZETA2_STAR = "zs"
SIGMA2_STAR = "ss"
DISTANCE_BOUND = "Fd"
NEGATIVE_EIGENVALUE = "neg"
WEIGHT_IMBALANCE = "skew"
L_SUM = "L1"
SIGMA_L1 = "s1"
INITIAL_SPREAD = "C0"
INITIAL_MODEL_ERROR = "B0"
INITIAL_GRAD_ERROR = "G0"
