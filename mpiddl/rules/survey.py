"""The algorithms of the survey, as rules: functions that say what one worker does in one round.

Every worker calls the rule once per round, with the step size `lr` and two objects of its own.
`state` holds what it keeps between rounds, and `worker` computes gradients and communicates:

    state.x                  this worker's model, a flat vector
    state.NAME               any other vector; it is zero until the rule assigns it
    worker.n                 the number of workers
    worker.grad(y)           the gradient of this worker's loss at y, on a new batch
    worker.mean(v)           the mean of v over all workers
    worker.mix(v)            a weighted mean of v over this worker and its neighbours
    worker.compress(v)       v as a receiver would decode it
    worker.stale(v, limit)   v as it was up to `limit` rounds ago

mpiddl/reference/run_rules.py implements both objects in plain mpi4py. `python -m mpiddl bench rule`
compares these rules, or those in your copy of this file. Tests check that each rule computes the
same models as the library's variant; only `scaffold` has no variant.
"""


def sgd(worker, state, lr):
    """Synchronous SGD: all workers step along the mean gradient."""
    state.x -= lr * worker.mean(worker.grad(state.x))


def momentum(worker, state, lr, beta=0.5):
    """Heavy-ball momentum on the mean gradient."""
    state.m = beta * state.m + worker.mean(worker.grad(state.x))
    state.x -= lr * state.m


def pipe_sgd(worker, state, lr):
    """Pipe-SGD: the mean gradient arrives one round late."""
    gradient = worker.grad(state.x)
    state.x -= lr * state.in_flight
    state.in_flight = worker.mean(gradient)


def stale_sgd(worker, state, lr, delay=2):
    """Bounded staleness, as in SSP: each gradient is taken at a model up to `delay` rounds old."""
    state.x -= lr * worker.mean(worker.grad(worker.stale(state.x, delay)))


def local_sgd(worker, state, lr, period=8):
    """Local SGD: average the models after `period` steps."""
    y = state.x
    for _ in range(period):
        y = y - lr * worker.grad(y)
    state.x = worker.mean(y)


def easgd(worker, state, lr, period=4, beta=0.9):
    """EASGD: x is the centre, and each worker's model y is drawn towards it."""
    y = state.x + state.offset
    for _ in range(period):
        y = y - lr * worker.grad(y)
    pull = beta / worker.n * (y - state.x)
    state.x += worker.n * worker.mean(pull)
    state.offset = y - pull - state.x


def d_psgd(worker, state, lr):
    """D-PSGD: step, then average with the neighbours."""
    state.x = worker.mix(state.x - lr * worker.grad(state.x))


def d2(worker, state, lr):
    """D², or exact diffusion: what the last mixing changed is added again."""
    y = state.x - lr * worker.grad(state.x)
    state.x = worker.mix(y + state.correction)
    state.correction = state.x - y


def gradient_tracking(worker, state, lr):
    """Gradient tracking: y follows the mean gradient, by gossip."""
    gradient = worker.grad(state.x)
    y = state.y + gradient - state.gradient
    state.x = worker.mix(state.x - lr * y)
    state.y = worker.mix(y)
    state.gradient = gradient


def qsgd(worker, state, lr):
    """QSGD: the mean of gradients that are quantized without bias."""
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x), "qsgd:4"))


def error_feedback(worker, state, lr):
    """EF-SGD: what compression leaves out is sent later."""
    update = state.residual + lr * worker.grad(state.x)
    message = worker.compress(update)
    state.residual = update - message
    state.x -= worker.mean(message)


def ef21(worker, state, lr):
    """EF21: send the compressed change of an estimate h of the gradient."""
    message = worker.compress(worker.grad(state.x) - state.h)
    state.h += message
    state.mean_h += worker.mean(message)
    state.x -= lr * state.mean_h


def choco(worker, state, lr, gamma=0.5):
    """CHOCO-SGD: gossip on public copies p of the models; `lag` is x - p, and `pull` (W - I) p."""
    step = -lr * worker.grad(state.x)
    message = worker.compress(state.lag + step)
    state.pull += worker.mix(message) - message
    state.x += step + gamma * state.pull
    state.lag += step - message + gamma * state.pull


def scaffold(worker, state, lr, period=8):
    """SCAFFOLD: local SGD in which h cancels the drift of each worker."""
    y = state.x
    for _ in range(period):
        y = y - lr * (worker.grad(y) - state.h)
    state.x = worker.mean(y)
    state.h = state.h + (state.x - y) / (period * lr)
