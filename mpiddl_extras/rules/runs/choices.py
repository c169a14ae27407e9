"""The values and defaults of the settings that `bench rule` and the Python functions share."""

GRAPH = "ring,gamma=0.5"
COMPRESSOR = "topk:0.25"
MAX_BATCH = 4_096  # rows of a rule's gradient; hundreds of runs hold theirs at once
FULL_BATCH = "full"  # every gradient takes the worker's whole shard
MIN_RUNS = 4  # of a comparison; fewer say nothing about the noise
METRICS = ("gap", "gradient", "distance", "accuracy")  # of a comparison
COST_UNITS = ("steps", "rounds", "upload", "bytes")
RANKINGS = ("target", "final")  # by the cost of a target, or by the metric at the end
WEIGHTINGS = ("loss", "average")  # where the size of a worker's shard enters
