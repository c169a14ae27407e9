"""Local SGD on 4 simulated workers, with a bug. It prints its loss curve as CSV.

python local_sgd.py iid|sorted
"""

import sys

import numpy as np

from mpiddl.problems.datasets import load

WORKERS, PERIOD, BATCH, LR, RIDGE = 4, 4, 8, 0.05, 0.01

features, labels = load("breast_cancer")
features = (features - features.mean(axis=0)) / features.std(axis=0)
features = np.column_stack((features, np.ones(len(labels))))  # for the bias
signed = features * np.where(labels == 1, 1, -1)[:, None]

rng = np.random.default_rng(0)
order = rng.permutation(len(labels))
if sys.argv[1:] == ["sorted"]:
    order = order[np.argsort(labels[order], kind="stable")]
shards = np.array_split(signed[order], WORKERS)
models = np.zeros((WORKERS, signed.shape[1]))

print("step,loss")
for step in range(0, 129, PERIOD):
    mean = models.mean(axis=0)
    print(step, np.logaddexp(0, -signed @ mean).mean() + RIDGE / 2 * mean @ mean, sep=",")
    for x in models:
        x = mean.copy()
    for x, shard in zip(models, shards, strict=True):
        for _ in range(PERIOD):
            batch = rng.choice(shard, BATCH)
            x -= LR * (RIDGE * x - batch.T @ (1 / (1 + np.exp(batch @ x))) / BATCH)
