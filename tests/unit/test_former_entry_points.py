"""For each place where a duck-typed object enters, a released program that needs its adaptation.

The programs use only the names of release 0.2.0. Each takes a function `duck(wrapped, members)`.
"""

from dataclasses import replace
from tempfile import TemporaryDirectory

import numpy as np
import pytest

import mpiddl
from mpiddl._compat_tables import ENTRY_POINTS, PARTS
from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.scatter import scatters
from mpiddl.checkpoint.collective import save
from mpiddl.comm.simulated import World
from mpiddl.compression import Key, compressors
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.difference import DifferenceLine
from mpiddl.compression.direct import Direct, DirectLine, opened, summed
from mpiddl.compression.error_feedback import ErrorFeedbackLine
from mpiddl.compression.terngrad import SharedScaleLine
from mpiddl.compression.wrappers import InTurn, Staged
from mpiddl.core import Core, replica_for
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.problems.logistic import Logistic
from mpiddl.problems.penalty import Ridge
from mpiddl.replica import Replica
from mpiddl.variant import check_warmup, natural_seats

ARCHITECTURE = "gradients served one_mean sees chance check_script agreed servers check open"
CHANNEL = "remembers refers compressor open"
COMPRESSOR = "at_once sized alone fitted of_largest linear quality wire encode decode"
STATE = "direct at_once said rounds linear send receive capacity"
RECORDER = "script ledger hold clocks"

BASE = mpiddl.Variant.parse("bsp / allreduce / ef+sign")
SIGN = compressors.parse("sign")
KEY = Key(0, 0, 0)
V = np.linspace(-1.0, 2.0, 4)
PROGRAMS = []


def needs(*place: str):
    """Register a program with the row that it needs, or the module whose call it needs."""

    def register(program):
        PROGRAMS.append((program, place))
        return program

    return register


def former_duck(wrapped, members: str, **own):
    """Return an object of a new class with these members of `wrapped` and `own`, and no others."""
    instance = type("Duck", (), {"__str__": lambda self: str(wrapped)})()
    vars(instance).update({name: getattr(wrapped, name) for name in members.split()} | own)
    return instance


def no_duck(wrapped, members: str, **own):
    return wrapped


def trained(variant=BASE, **parts) -> list[float]:
    job = mpiddl.Run(replace(variant, **parts), mpiddl.problem("iso", 3, 0), 3)
    return list(mpiddl.simulate(job)[0].x)


def round_trip(state) -> list[float]:
    return list(state.receive(1, state.send(V).copy()))


def core_of(comm, engine, recorder):
    layout = Layout(("w",), (V.shape,))
    replica = replica_for(BASE, V, comm)
    return Core(BASE, layout, BASE.schedule.plan(layout, 8), replica, comm, engine, recorder, 0)


def one_step(comm, engine, recorder):
    core = core_of(comm, engine, recorder)
    core.replica.g[...] = V
    yield from core.take_step()
    return list(core.replica.x)


@needs("mpiddl.architecture", "ExchangeContext.__post_init__", "self.recorder")
def context_with_a_recorder(duck):
    return ExchangeContext(*[None] * 6, duck(NoRecorder(2), RECORDER)).limits


@needs("mpiddl.architecture.scatter", "uses_scatter", "compressor")
def choice_of_scatter(duck):
    return scatters("auto", duck(SIGN, COMPRESSOR), (), 1000, V.dtype, 8)


@needs("mpiddl.architecture.scatter", "uses_scatter", "compressor")
def compressor_with_another_form_for_servers(duck):
    own = duck(SIGN, COMPRESSOR, at_once=False, alone=duck(SIGN, COMPRESSOR))
    return trained(channel=replace(BASE.channel, compressor=own))


@needs("mpiddl.checkpoint.collective", "save", "loop")
def checkpoint_of_an_own_loop(duck):
    class Loop:
        settings = collect = get_state = staticmethod(dict)

        def model(self):
            return {"w": V}

    def rank(comm, engine):
        loop = duck(Loop(), "settings model collect")
        yield from save(core_of(comm, engine, NoRecorder(1)), owner=loop, path=folder)

    with TemporaryDirectory() as folder:
        World(1).run(rank)
        return list(mpiddl.checkpoint.folder.load_model(folder)["w"])


@needs("mpiddl.compression", "compressors.parse", "return")
def registered_compressor(duck):
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(compressors._components, "duck", lambda: duck(SIGN, COMPRESSOR))
        return str(parse_channel("ef+duck"))


@needs("mpiddl.compression.difference", "DifferenceState.__init__", "inner")
def difference_around_a_state(duck):
    return round_trip(DifferenceLine(duck(DirectLine(SIGN, V, KEY), STATE), V, None, 0))


@needs("mpiddl.compression.error_feedback", "ErrorFeedbackState.__init__", "inner")
def error_feedback_around_a_state(duck):
    return round_trip(ErrorFeedbackLine(duck(DirectLine(SIGN, V, KEY), STATE), V))


@needs("mpiddl.compression.direct", "CompressorState.__init__", "compressor")
def state_of_a_compressor(duck):
    return round_trip(DirectLine(duck(SIGN, COMPRESSOR), V, KEY))


@needs("mpiddl.compression.direct", "open_compressor", "compressor")
def compressor_opened_for_layers(duck):
    return round_trip(opened(duck(SIGN, COMPRESSOR), V, KEY._replace(shapes=((2, 2),))))


@needs("mpiddl.compression.direct", "open_compressor", "return")
def compressor_with_its_own_state(duck):
    own = duck(SIGN, COMPRESSOR, open=lambda *_: duck(DirectLine(SIGN, V, KEY), STATE))
    return round_trip(opened(replace(compressors.parse("clip:9*sign"), inner=own), V, KEY))


@needs("mpiddl.compression.sparse")
def sparsifier_around_a_compressor(duck):
    return replace(compressors.parse("topk:0.5"), inner=duck(SIGN, COMPRESSOR)).quality(4)


@needs("mpiddl.compression.terngrad", "SharedScaleState.__init__", "compressor")
def shared_scale_of_a_quantizer(duck):
    quantizer = duck(compressors.parse("terngrad"), f"{COMPRESSOR} say")
    steps = SharedScaleLine(word=quantizer, like=V, key=KEY, factor=1.0).rounds(V)
    return list(steps.send([next(steps).payload]).payload)


@needs("mpiddl.compression.wrappers", "StagedState.create_state", "return")
def stages_of_states(duck):
    state = duck(DirectLine(SIGN, V, KEY), STATE)
    return round_trip(InTurn([0], lambda index: state, state.capacity, KEY))


@needs("mpiddl.core", "Core.__init__", "comm")
def core_with_a_communicator(duck):
    def rank(comm, engine):
        return one_step(duck(comm, "rank size lane spend shared"), engine, NoRecorder(2))

    return World(2).run(rank)


@needs("mpiddl.core", "Core.__init__", "recorder")
def core_with_a_recorder(duck):
    return World(2).run(lambda comm, engine: one_step(comm, engine, duck(NoRecorder(2), RECORDER)))


@needs("mpiddl.problems.finite_sum", "FiniteSum.__init__", "penalty")
def problem_with_a_penalty(duck):
    problem = Logistic(np.ones((4, 2)), 1, 0, penalty=duck(Ridge(0.5), "L value slope"))
    return list(problem.full_gradient(np.array([1.0, 2.0])))


@needs("mpiddl.replica", "Replica.__init__", "shared_comm")
def replica_in_shared_memory(duck):
    def rank(comm, engine):
        yield from ()
        return list(Replica(V, True, near=duck(comm, "rank size lane spend shared")).x)

    return World(2).run(rank)


@needs("mpiddl.variant", "check_warmup", "architecture")
def warmup_on_an_architecture(duck):
    with pytest.raises(ConfigurationError, match="uncompressed warm-up") as refusal:
        check_warmup("own", 2, BASE.sync, duck(BASE.architecture, ARCHITECTURE), BASE.channel)
    return str(refusal.value)


@needs("mpiddl.variant", "default_optimizers", "architecture")
def optimizers_for_an_architecture(duck):
    architecture = duck(BASE.architecture, ARCHITECTURE)
    return natural_seats(BASE.sync, architecture, BASE.channel, BASE.seats.inner)


@needs("mpiddl.variant", "default_optimizers", "channel")
def optimizers_for_a_channel(duck):
    channel = duck(BASE.channel, CHANNEL)
    return natural_seats(BASE.sync, BASE.architecture, channel, BASE.seats.inner)


@needs("mpiddl.compression:Channel", "compressor")
def variant_with_a_compressor(duck):
    own = duck(SIGN, COMPRESSOR, at_once=False)
    return trained(channel=replace(BASE.channel, compressor=own))


@needs("mpiddl.compression:Compressor", "inner")
def own_wrapper_around_a_compressor(duck):
    wrapper = duck(SIGN, COMPRESSOR, inner=duck(SIGN, COMPRESSOR))
    return scatters("auto", wrapper, (), 1000, V.dtype, 8)


@needs("mpiddl.variant:Variant", "sync")
@needs("mpiddl.variant")
def variant_with_a_synchronization(duck):
    return trained(sync=duck(BASE.sync, "at_least period staleness steps start"))


@needs("mpiddl.variant:Variant", "architecture")
def variant_with_an_architecture(duck):
    return trained(architecture=duck(BASE.architecture, ARCHITECTURE))


@needs("mpiddl.variant:Variant", "channel")
def variant_with_a_channel(duck):
    return trained(channel=duck(BASE.channel, CHANNEL))


@needs("mpiddl.variant:Variant", "optimizers.outer")
def variant_with_an_outer_optimizer(duck):
    variant = mpiddl.Variant.parse("local:2 / allreduce / signs")
    seats = type(variant.seats)(variant.seats.inner, duck(variant.seats.outer, "as_it_is"))
    try:
        replace(variant, seats=seats).check(mpiddl.problem("iso", 3, 0), 3)
    except ConfigurationError as refusal:  # updates without a magnitude would not be scaled
        return str(refusal)


@needs("mpiddl.architecture")
def architecture_with_its_own_exchange(duck):
    def open_exchange(context):
        members = "early arrive settle closed push pull flush close"
        return duck(BASE.architecture.open(context), members)

    return trained(architecture=duck(BASE.architecture, ARCHITECTURE, open=open_exchange))


@needs("mpiddl.compression")
def channel_with_its_own_state(duck):
    def open_state(like, key, start=None):
        return duck(BASE.channel.open(like, key, start), STATE)

    return trained(channel=duck(BASE.channel, CHANNEL, open=open_state))


@needs("mpiddl.compression")
def divergence_through_an_own_state(duck):
    def open_state(like, key, start=None):
        state = BASE.channel.open(like, key, start)
        return duck(state, STATE, direct=duck(state.direct, STATE))

    variant = mpiddl.Variant.parse("bsp / allreduce / ef+sign / whole / sgd:1e300")
    with pytest.raises(Diverged) as error, np.errstate(all="ignore"):
        trained(variant, channel=duck(BASE.channel, CHANNEL, open=open_state))
    return error.type


@needs("mpiddl.compression.direct")
def compressor_that_specializes_to_another(duck):
    own = duck(SIGN, COMPRESSOR, fitted=lambda shapes: duck(SIGN, COMPRESSOR))
    return round_trip(opened(own, V, KEY._replace(shapes=((2, 2),)), contracts=True))


@needs("mpiddl.compression.direct")
def average_of_a_state(duck):
    state = duck(DirectLine(compressors.parse("identity"), V, KEY), STATE)
    return list(next(summed(state, V, lambda: None)))


@needs("mpiddl.compression.wrappers")
def wrapper_around_a_compressor(duck):
    return replace(compressors.parse("after:1*sign"), inner=duck(SIGN, COMPRESSOR)).quality(4)


@needs("mpiddl.compression.wrappers")
def wrapper_with_its_own_stages(duck):
    wrapper = type("Own", (Staged,), {"begins": (0,), "words": (duck(SIGN, COMPRESSOR),)})()
    return round_trip(Direct(wrapper).open(V, KEY))


CASES = [pytest.param(*case, id=case[0].__name__) for case in PROGRAMS]


@pytest.mark.slow
@pytest.mark.parametrize(("program", "place"), CASES)
def test_a_released_program_works_and_needs_its_adaptation(program, place, monkeypatch):
    expected = program(no_duck)
    assert program(former_duck) == expected
    match place:
        case module, function, argument:
            monkeypatch.delitem(ENTRY_POINTS[module][function], argument)
        case protocol, attribute:
            monkeypatch.delitem(PARTS[protocol], attribute)
        case (module,):
            monkeypatch.setattr(f"{module}.accept_former_names", lambda instance, _: instance)
    try:
        found = program(former_duck)
    except (AttributeError, ConfigurationError) as error:
        found = error
    assert found != expected


def test_every_row_has_a_program():
    rows = {(protocol, attribute) for protocol, parts in PARTS.items() for attribute in parts}
    for module, functions in ENTRY_POINTS.items():
        rows |= {(module, name, argument) for name, row in functions.items() for argument in row}
    assert rows == {place for _, place in PROGRAMS if len(place) > 1}
