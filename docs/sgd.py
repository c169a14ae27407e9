"""Synchronous SGD on 8 simulated workers, with a bug. It prints its loss curve as CSV."""

import numpy as np

from mpiddl.problems.datasets import load

WORKERS, BATCH, LR, RIDGE = 8, 8, 0.2, 0.01

features, labels = load("breast_cancer")
features = (features - features.mean(axis=0)) / features.std(axis=0)
features = np.column_stack((features, np.ones(len(labels))))  # for the bias
signed = features * np.where(labels == 1, 1, -1)[:, None]

rng = np.random.default_rng(0)
shards = np.array_split(rng.permutation(signed), WORKERS)
x = np.zeros(signed.shape[1])

print("step,loss")
for step in range(257):
    print(step, np.logaddexp(0, -signed @ x).mean() + RIDGE / 2 * x @ x, sep=",")
    gradients = []
    for shard in shards:
        batch = rng.choice(shard, BATCH)
        gradients.append(RIDGE * x - batch.T @ (1 / (1 + np.exp(batch @ x))) / BATCH)
    x -= LR / WORKERS * np.mean(gradients, axis=0)  # the mean has already divided by WORKERS
