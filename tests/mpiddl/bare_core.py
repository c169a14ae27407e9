"""Open and drive a `Core` in the simulator, without `Trainer` or `run`."""

import numpy as np

import mpiddl
from mpiddl.arrays import namespace, on_host
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.core import Core, replica_for
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.replica import Replica
from mpiddl.runtime.coordinator import Coordinator
from mpiddl.variant import Variant

LAYOUT = Layout(("w", "b"), ((5, 4), (3,)))
START = np.linspace(-1, 1, LAYOUT.size)


class Loop:
    """The owner of a checkpoint, with the part of a `Session`'s state that resizing reads."""

    settings = model = after_resize = dict

    def __init__(self, x):
        self.x, self.steps, self.closed = x, 0, False

    def get_state(self):
        return {"x": self.x, "steps": self.steps, "closed": self.closed, "extra": {}, "bytes": 0}

    def validate(self, state):
        pass

    def restore(self, state):
        self.x[...], self.steps = namespace(self.x).asarray(state["x"]), state["steps"]


def train(variant, workers, plan, folder, gradient, shuffle=None, layout=LAYOUT, xp=np):
    """Return the final models. `plan` lists calls and numbers of steps, or returns that by rank.

    `gradient(x, rank, workers, step)` is a worker's gradient.
    """
    variant = Variant.parse(variant) if isinstance(variant, str) else variant

    def rank(comm, engine):
        replica = replica_for(variant, xp.asarray(np.linspace(-1, 1, layout.size)), comm)
        buckets, loop = variant.schedule.plan(layout, 8), Loop(replica.x)
        core = Core(variant, layout, buckets, replica, comm, engine, NoRecorder(workers), 0)
        coordinator = Coordinator(core, loop)
        for action in (plan(comm.rank) if callable(plan) else plan) if core.is_worker else ():
            if isinstance(action, str):
                yield from getattr(coordinator, action)(str(folder))
                continue
            for _ in range(action):
                g = gradient(on_host(replica.x), comm.rank, workers, loop.steps)
                replica.g[...] = xp.asarray(g + np.zeros(layout.size))
                yield comm.emulate_compute(1e-3)
                yield from core.take_step()
                loop.steps += 1
        if core.is_worker:
            yield from core.flush()
        loop.closed = True
        yield from coordinator.close(lambda error: None)
        yield from core.close()
        if variant.architecture.has_servers and variant.architecture.sends_gradients:
            yield from core.read_servers(replica.x)
        return on_host(replica.x).copy()

    world = Simulator(workers + variant.architecture.servers, Network(1e-4, 1e-9), shuffle=shuffle)
    with np.errstate(all="ignore"):
        return np.array(world.run(rank)[:workers])


def open_core(text, size, comm, engine):
    variant, layout = mpiddl.Variant.parse(text), Layout(("w",), ((size,),))
    plan, replica = variant.schedule.plan(layout, 4), Replica(np.zeros(size, "float32"), True)
    return Core(variant, layout, plan, replica, comm, engine, NoRecorder(comm.size), seed=0)
