"""A plain script of local SGD, written apart from the prediction, with its freedoms and bugs."""

import numpy as np

WORKERS, BATCH, PERIOD, LR, RIDGE, STEPS = 4, 4, 2, 0.2, 0.01, 64
LOGGED_STEPS = np.arange(0, STEPS + 1, PERIOD)

_rng = np.random.default_rng(0)
FEATURES = _rng.normal(size=(90, 5)) * [1, 2, 0.5, 1, 1] + 0.5
LABELS = (FEATURES @ [1, -1, 2, 0, 0.5] + _rng.normal(size=90) > -1).astype(int)
DATA = FEATURES, LABELS

# All options of `predict` that describe `train` as it is by default.
DESCRIPTION = frozendict(
    workers=WORKERS,
    batch=BATCH,
    lr=LR,
    ridge=RIDGE,
    features="raw",
    bias="penalised",
    sampling="replacement",
    sharding="iid",
    weighting="none",
    start=0,
    logged="mean",
    averaged=False,
)


def _shards(sharding, rng):
    rows = np.arange(len(LABELS))
    order = rng.permutation(rows)
    if not isinstance(sharding, str):
        return [np.array(shard) for shard in sharding]
    return {
        "iid": np.array_split(order, WORKERS),
        "sorted": np.array_split(order[np.argsort(LABELS[order], kind="stable")], WORKERS),
        "replicated": [rows] * WORKERS,
        "contiguous": np.array_split(rows, WORKERS),
        "strided": [rows[i::WORKERS] for i in range(WORKERS)],
    }[sharding]


def _batches(shard, batch, sampling, rng):
    while True:
        if batch == "full":
            yield shard
        elif sampling in ("replacement", "distinct"):
            yield rng.choice(shard, batch, replace=sampling == "replacement")
        else:
            parts = np.split(rng.permutation(shard), range(batch, len(shard), batch))
            yield from (part for part in parts if len(part) == batch or sampling != "epochs")


def train(seed=0, bug="", has_penalty=True, **changes):
    """Return the losses at `LOGGED_STEPS` of the experiment `DESCRIPTION | changes`."""
    options = DESCRIPTION | changes
    rng = np.random.default_rng(seed)
    a = FEATURES
    if options["features"] == "standardised":
        a = (a - a.mean(axis=0)) / a.std(axis=0)
    if options["bias"] != "none":
        a = np.column_stack((a, np.ones(len(a))))
    v = a * (2 * LABELS - 1)[:, None]
    ridge = np.full(v.shape[1], options["ridge"])
    ridge[-1] *= options["bias"] != "free"

    shards = _shards(options["sharding"], rng)
    if bug == "all read shard 0":
        shards = [shards[0]] * WORKERS
    sizes = np.array([*map(len, shards)])
    scales = sizes / sizes.mean() if options["weighting"] == "loss" else np.ones(WORKERS)
    weights = sizes if options["weighting"] == "average" else None
    loaders = [_batches(shard, options["batch"], options["sampling"], rng) for shard in shards]
    start = options["start"]
    models = np.tile(start if np.ndim(start) else start * rng.normal(size=len(ridge)), (WORKERS, 1))

    def loss(x, rows=slice(None)):
        return np.logaddexp(0, -v[rows] @ x).mean() + has_penalty * ridge @ x**2 / 2

    log, recent = [], []
    for step in range(STEPS + 1):
        batches = [*map(next, loaders)]
        match options["logged"]:
            case "mean":
                recent.append(loss(np.average(models, axis=0, weights=weights)))
            case "rank0":
                recent.append(loss(models[0]))
            case "rank0_batch":
                recent.append(loss(models[0], batches[0]))
            case kind:
                recent.append(
                    np.mean([*map(loss, models, batches if kind == "batches" else shards)])
                )
        if step % PERIOD == 0:
            log.append(np.mean(recent) if options["averaged"] else recent[-1])
            recent = []

        for x, rows, scale in zip(models, batches, scales, strict=True):
            slopes = 1 / (1 + np.exp(v[rows] @ x))
            x -= options["lr"] * (ridge * x - scale * slopes @ v[rows] / len(rows))
        if (step + 1) % PERIOD == 0 and bug != "no averaging":
            models[:] = np.average(models, axis=0, weights=weights)
    return np.array(log)


def runs(count=5, **changes):
    """Return the losses (count, steps) of runs with different seeds."""
    return np.array([train(seed, **changes) for seed in range(count)])
