"""The values and defaults of the settings that `bench rule` and the Python functions share."""

from bench.options.values import FULL_BATCH as FULL_BATCH
from bench.options.values import MAX_BATCH as MAX_BATCH

GRAPH = "ring,gamma=0.5"
COMPRESSOR = "topk:0.25"
MIN_RUNS = 4  # of a comparison; fewer say nothing about the noise
METRICS = ("gap", "gradient", "distance", "accuracy")  # of a comparison
COST_UNITS = ("steps", "rounds", "upload", "bytes")
RANKINGS = ("target", "final")  # by the cost of a target, or by the metric at the end
WEIGHTINGS = ("loss", "average")  # where the size of a worker's shard enters
