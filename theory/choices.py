"""Values of the options of a `Trial`, where the string in stored reports is not the usual term."""

INDEPENDENT = "own"  # noise and masks
DISTINCT_STARTS = "apart"  # the workers start at different points and only average
ONLY_WORKER_0 = "first"  # speeds in pairwise gossip

# Gossip algorithms.
PUSH_SUM = "share"
PAIRWISE = "pairs"  # a random worker steps, then a random pair averages

# Topologies. In push-sum, a worker splits its mass equally among itself and its out-neighbours.
DISCONNECTED = "alone"  # W = I
ROW_STOCHASTIC_RING = "lopsided"  # W[0, 0] = 2/3, so the columns do not sum to 1
PUSH_SUM_RING = "one_way"  # i sends to i + 1, and worker 0 to all
PUSH_SUM_RING_TRANSPOSED = "rows"  # only row-stochastic
PUSH_SUM_STAR = "leaves"  # centred on worker 0; lam = 1/2 for n > 2

AMPLIFIED_TOP_K = "loud"  # not contractive
