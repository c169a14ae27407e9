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
EQUAL_SPEEDS, ONE_STRAGGLER, STALEST_VIEWS, ONLY_WORKER_0 = "even", "slow", "oldest", "first"

# Gossip algorithms.
STEP_THEN_MIX, MIX_THEN_STEP = "atc", "cta"  # adapt then combine, and the reverse
PUSH_SUM = "share"
PAIRWISE = "pairs"  # a random worker steps, then a random pair averages

# Topologies. In push-sum, a worker splits its mass equally among itself and its out-neighbours.
DISCONNECTED = "alone"  # W = I
ROW_STOCHASTIC_RING = "lopsided"  # W[0, 0] = 2/3, so the columns do not sum to 1
PUSH_SUM_RING = "one_way"  # i sends to i + 1, and worker 0 to all
PUSH_SUM_RING_TRANSPOSED = "rows"  # only row-stochastic
PUSH_SUM_STAR = "leaves"  # centred on worker 0; lam = 1/2 for n > 2

# Compressors, their memories (`theory.curves.channels`), and an optimizer.
SCALED_SIGN, UNSCALED_SIGN = "sign", "signs"
AMPLIFIED_TOP_K = "loud"  # not contractive
EF, EF_GRADIENT = FULL_FEEDBACK = "ef", "efg"  # error feedback on updates, and on gradients
LOW_PASS, MOMENTUM_CORRECTION, DIFFERENCE = "lp", "mc", "diff"
SIGN_SGD = "signs"

# The printed names of symbols (`theory.symbols`), as keys of their values.
NUM_WORKERS, WARMUP_STEPS, CONSENSUS_STEP, LAPLACIAN_NORM = "Pw", "Tp", "gc", "bW"
ZETA2_STAR, SIGMA2_STAR, DISTANCE_BOUND = "zs", "ss", "Fd"
NEGATIVE_EIGENVALUE, WEIGHT_IMBALANCE, L_SUM, SIGMA_L1 = "neg", "skew", "L1", "s1"
INITIAL_SPREAD, INITIAL_MODEL_ERROR, INITIAL_GRAD_ERROR = "C0", "B0", "G0"
