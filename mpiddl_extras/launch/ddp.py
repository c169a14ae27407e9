"""Train the script's DistributedDataParallel objects through the exchange of a variant.

Idea    A DDP object keeps its class and its `forward`, but its reducer is a stand-in. When DDP
        prepares that for a backward pass, the model's exchange averages the pass. Once the script's
        own optimizers have stepped, the exchange sends their updates, if the variant does.
"""

import os
import time
import warnings
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from itertools import count
from typing import NoReturn, Self, cast
from weakref import WeakSet

from torch import nn
from torch.nn.parallel import DistributedDataParallel

from mpiddl.errors import ConfigurationError, MpiddlError, PeerFailed
from mpiddl.system.malloc import release_free_memory
from mpiddl.variant import workers_may_leave
from mpiddl_extras.launch import slurm
from mpiddl_extras.launch.final_save import WITHDRAW, is_alone
from mpiddl_extras.launch.forms import half_precision_advice
from mpiddl_extras.launch.messages import notify, refuse
from mpiddl_extras.launch.places import call_site, in_optimizer_step
from mpiddl_extras.launch.report import FinalSave, report, report_save
from mpiddl_extras.launch.roll_call import POLL_INTERVAL
from mpiddl_extras.launch.servers import Cluster
from mpiddl_extras.launch.session import CLOSE, DDPSession
from mpiddl_extras.launch.staging import StagingNotice
from mpiddl_extras.launch.state_dicts import apply_deferred_load
from mpiddl_extras.launch.step_hooks import StepHooks
from mpiddl_extras.launch.waits import Channel, Waits
from mpiddl_extras.pytorch import handlers, internals
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.local_steps.shared_updates import needs_averaged_gradients
from mpiddl_extras.pytorch.local_steps.weight_copies import CHECKED_STEPS
from mpiddl_extras.pytorch.local_steps.writes import Writes
from mpiddl_extras.pytorch.ownership import MANAGED_PARAM_IDS, parameter_ids
from mpiddl_extras.pytorch.process_group import lifetime
from mpiddl_extras.pytorch.process_group.group import group_of, serve_peers

# Warnings that every worker has, of which one is shown.
COMMON_WARNINGS = (
    "load_state_dict does not restore|the replicas of|the parameters have changed"
    "|the workers' learning rates|the script changes weights|the optimizer leaves rows"
    "|the compressor may harm"
)
SAVE_TIMEOUT = 30.0  # seconds for a checkpoint in the background, after the script has exited

_model_numbers = count(1)  # of those that write files


class ReducerStub(internals.NoOpReducer):
    """Stands in for the reducer of `ddp`. A copy of a DDP object has no `session`."""

    def __init__(self, ddp: DistributedDataParallel, manager: SessionManager) -> None:
        self.manager = manager
        self.parameters = {id(tensor) for tensor in ddp.module.parameters() if tensor.requires_grad}
        self.session: DDPSession | None = None
        self.used_without_session = False

    def before_forward(self) -> None:
        """Called before each forward pass."""
        if self.session is not None:
            self.manager.before_forward(self.session)

    def after_forward(self, output: object) -> None:
        """Called after each forward pass."""
        if self.session is not None:
            self.session.passes.after_forward(output)

    def prepare_for_backward(self, outputs: object) -> None:
        """Called after each forward pass outside `no_sync`, or by Lightning's `manual_backward`."""
        if self.session is None:
            self.used_without_session = True
        else:
            self.session.expect_backward()

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        feature = internals.REDUCER_FEATURES.get(name, f"reducer.{name}")
        remedy = "leave it out"
        if feature == "join()":
            remedy += "; for uneven inputs, use a parameter server or asynchronous gossip"
        refuse(f"{feature} of DistributedDataParallel", remedy)


class SessionManager:
    """The sessions of this worker's DDP objects. Leaving the context closes them."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.process = os.getpid()
        self.settings = cluster.settings
        algorithm = Algorithm(self.settings.variant, self.settings.outer)
        self.sends_updates = not algorithm.averages_gradients  # at the start
        self.has_state = self.sends_updates or algorithm.compresses

        self.waits = Waits(cluster.workers)
        self.staging_notice = StagingNotice()
        self.hooks = StepHooks(self._check_local)
        self.optimizers = self.hooks.optimizers

        self.reducers: WeakSet[ReducerStub] = WeakSet()
        self.sessions: dict[DDPSession, ReducerStub] = {}
        self.by_module: dict[int, DDPSession] = {}  # by id of their first module with a parameter
        self.background_saves: WeakSet[Future[object]] = WeakSet()

        self.built_ddp = False
        self.has_advised_half_precision = False
        self.stepped_without_ddp = False
        self.unmanaged_steps = 0  # of parameters that no session has
        self.exchanged_nothing = False
        self.wrong_save = ""  # the error for a script that has saved one worker's own final model

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            self.hooks.leave_step()
            if error is None or isinstance(error, SystemExit):
                self.finish_saves(None if error is None else SAVE_TIMEOUT)
            if error is None:
                lifetime.announce_end()
                self.close(self.sessions)
        except PeerFailed as failure:  # this rank is done, and the other one has the exit code
            self._abandon(failure)
            notify(f"no final model was formed, since {failure}")
            raise SystemExit(0) from None
        except BaseException as failure:
            self._abandon(failure)
            raise

        if error is not None:
            self._explain(error)
            self._abandon(error)

    def _explain(self, error: BaseException) -> None:
        """Add a remedy to an `error` of the script that follows a collective within a round."""
        if isinstance(error, MpiddlError) or not isinstance(error, Exception):
            return
        for session in self.sessions:
            has_communicated = session.common.habits.since_step and hasattr(session, "exchange")
            if has_communicated and session.differs():
                return error.add_note(
                    f"mpiddl: error: the script has failed after a collective in step "
                    f"{session.exchange.steps}, when each worker had its own weights. If it "
                    "expects them to be equal, call torch.distributed.barrier() before it reads "
                    "them, or use a variant that averages gradients, such as int8"
                )

    def finish_saves(self, timeout: float | None = None) -> None:
        """Wait for the checkpoints in the background, which still need their process group."""
        wait(list(self.background_saves), timeout)

    def _abandon(self, error: BaseException) -> None:
        lifetime.abandon()
        for session in list(self.sessions):
            if hasattr(session, "exchange"):  # unless a move has failed
                session.exchange.__exit__(type(error), error, None)
                # The command's guard ends the job; a session that saw SystemExit would abort it.
                session.exchange.driver.error = PeerFailed(f"the script ended with {error!r}")
            self._forget(session)

    def _forget(self, session: DDPSession) -> None:
        self.sessions.pop(session).session = None
        del self.hooks.counters[session]
        self.waits.unregister(session.owner)
        self.waits.unregister(session.offers.owner)
        self.by_module = {
            key: other for key, other in self.by_module.items() if other is not session
        }

    def reducer_for(self, ddp: DistributedDataParallel) -> ReducerStub:
        """Return the stand-in for the reducer of a DDP object that is being built or copied."""
        reducer = ReducerStub(ddp, self)
        self.reducers.add(reducer)
        return reducer

    def attach(self, ddp: DistributedDataParallel) -> None:
        """Start training a new DDP object; collective on its process group."""
        if option := internals.bypasses_reducer(ddp):
            refuse(f"{option} of DistributedDataParallel", "leave it out")
        reducer = cast(ReducerStub, ddp.reducer)
        group = group_of(ddp)

        # DDP has broadcast the parameters, but an earlier session of theirs may still change them.
        is_managed = not MANAGED_PARAM_IDS.isdisjoint(map(id, ddp.module.parameters()))
        are_equal = not any(group.comm.allgather(is_managed))

        # Close the sessions whose DDP object is gone on all ranks, or that hold these parameters.
        earlier = [old for old in self.sessions if old.group is group]
        garbage = group.comm.allgather([old.ddp() is None for old in earlier])
        self.close(old for old, *votes in zip(earlier, *garbage, strict=True) if all(votes))
        self.close(old for old in self.sessions if reducer.parameters & old.flat.layer_by_id.keys())

        settings = self.settings
        if settings.log or settings.save:
            settings = settings.for_model(next(_model_numbers), is_writer=group.rank() == 0)
        broadcast_buffers = self.sends_updates and ddp.broadcast_buffers
        open_first = partial(
            self.cluster.open, ddp, settings, broadcast_buffers, workers_are_equal=are_equal
        )
        release_free_memory()  # the small layers of a model that has left the host
        session = DDPSession(ddp, open_first, settings, self.waits)
        exchange = session.exchange
        reducer.session = session
        self.sessions[session] = reducer

        if not self.built_ddp:
            slurm.warn_if_hidden()
        self.built_ddp = True
        if exchange.stages_messages:
            self.staging_notice.for_model(exchange.core.replica.x.nbytes)
        advice = "" if session.auto else half_precision_advice(exchange)
        if advice and not self.has_advised_half_precision:
            self.has_advised_half_precision = True
            notify(advice, session.workers)
        if exchange.rank != exchange.workers - 1:  # rank 0 knows less of what a load lacks
            warnings.filterwarnings("ignore", COMMON_WARNINGS, module="mpiddl", append=True)

        for module in ddp.module.modules():
            if session.flat.layer_by_id.keys() & map(id, module.parameters(recurse=False)):
                self.by_module[id(module)] = session
                break
        self.hooks.add(session)
        self.hooks.counters[session].checks.unmanaged_steps = self.unmanaged_steps

    def pause(self, sessions: list[DDPSession], timeout: timedelta | None) -> None:
        """Wait for the other workers, who may need more rounds than this one to get here."""
        sessions = [session for session in sessions if session.core.variant.timing_dependent]
        exchanges = [session.exchange for session in sessions]
        pauses = [exchange.driver.call(exchange.coordinator.pause) for exchange in exchanges]
        for session, exchange, pause in zip(sessions, exchanges, pauses, strict=True):
            exchange.set_timeout(timeout)
            # not `Driver.wait`, since the time counts as that of the script's collective
            exchange.driver.call(exchange.driver.engine.wait, pause, "a call of torch.distributed")
            exchange.set_timeout(session.group.timeout)

    def close(self, sessions: Iterable[DDPSession]) -> None:
        """Close `sessions` and print a line about each; collective."""
        sessions = list(sessions)
        if any(session.is_exchanging for session in sessions) and handlers.are_held():
            return self._abandon(PeerFailed("a signal handler has destroyed the process group"))
        for session in sessions:
            if error := session.exchange.driver.error:  # which the script has caught
                raise error
            session.is_closing = True
            session.roll_call.leave()
        if len(sessions) > 1:  # peers may still need any of them
            self.pause(sessions, None)
        for session in sessions:
            self._close(session)

    def _close(self, session: DDPSession) -> None:
        session.exchange.set_timeout(None)  # under torchrun, a rank may go on long after the others
        final_save = FinalSave.of(session)
        if session.step.stepped_ids:
            session.end_step(is_late=True)

        offered = [one for one in self.sessions if one.is_closing and one.keeps_in_step]
        if not workers_may_leave(session.core.variant):
            with self.offering(offered, (session.owner, CLOSE)):
                session.meet(CLOSE)
            self.hooks.counters[session].align()
        elif session.keeps_in_step and session.may_differ():
            self._put_off_last_round(session, offered)

        with handlers.held():
            session.common.hide()
            exchanged_nothing = session.exchanged_nothing()
            session.exchange.close()
            self._forget(session)

        workers = session.workers
        self.exchanged_nothing |= workers.size > 1 and all(workers.allgather(exchanged_nothing))
        report(session)
        self.wrong_save = report_save(session, final_save) or self.wrong_save
        workers.Free()
        self.waits.read()  # or the farewells of many short sessions would pile up

    def _put_off_last_round(self, session: DDPSession, offered: list[DDPSession]) -> None:
        """Stay available for a save until all workers close, or one needs this one's last round."""
        with self.offering(offered, (session.owner, CLOSE)):
            while not (self.waits.held_up() or session.roll_call.have_all_left()):
                serve_peers()
                handlers.run_overdue()
                self.answer_saves()
                time.sleep(POLL_INTERVAL)
        for one in offered:
            self.waits.send(one.offers.owner, WITHDRAW)

    @contextmanager
    def offering(self, sessions: list[DDPSession], channel: Channel) -> Iterator[None]:
        """Enclose a wait of `channel` in which a worker may ask for the models of `sessions`.

        One that has saved its own weights offers nothing, so that the workers' files fit together.
        """
        with ExitStack() as offers:
            for session in sessions:
                if session.exchange.active_rounds and not session.common.has_saved_own():
                    offers.enter_context(session.offers.offering(channel, session.progress))
            yield

    def answer_saves(self) -> None:
        """During a wait, form the common model for a worker that has asked for it."""
        for session in list(self.sessions):
            if session.offers.is_asked:
                session.offers.is_asked = False
                self._show_for_save(session)
                if session.core.variant.timing_dependent:  # the other may go on training
                    self.pause(self._sharing_group(session), session.group.timeout)

    def before_save(self, session: DDPSession) -> None:
        """Show the common model of `session` if all other workers wait for this one."""
        common = session.common
        site = call_site()
        is_new_place = site not in common.habits.last_steps
        is_own = common.note_save(site, session.differs())
        lacks_steps = session.core.variant.timing_dependent and not session.exchange.steps
        if not (is_own or lacks_steps) or not self._can_show(session):
            return
        if session.workers.size == 1 or any(one.offers.is_offering for one in self.sessions):
            return

        may_pause = is_own and is_new_place
        with handlers.held():
            if session.offers.gather(session.exchange, session.progress, may_pause):
                if session.core.variant.timing_dependent and not is_alone(session.exchange):
                    self.pause(self._sharing_group(session), session.group.timeout)
                self._show_for_save(session)
                common.note_save(site, session.differs())

    def _sharing_group(self, session: DDPSession) -> list[DDPSession]:
        """Return the sessions that pause together with `session` in a barrier."""
        return [one for one in self.sessions if one.group.ranks == session.group.ranks]

    def _show_for_save(self, session: DDPSession) -> None:
        needs_equal_steps = session.keeps_in_step and not is_alone(session.exchange)
        with handlers.held():
            if not needs_equal_steps or self.hooks.counters[session].align():
                session.show_common_model()

    def _can_show(self, session: DDPSession) -> bool:
        """Return whether this is the thread that trains `session`, and is between two steps."""
        is_trainer = handlers.on_main_thread() and os.getpid() == self.process  # not a data loader
        return is_trainer and not self.is_busy([session])

    def before_forward(self, session: DDPSession) -> None:
        """Give a training pass the worker's own weights, and an evaluation the common ones."""
        if not session.is_training_pass():
            return self.before_evaluation(session.model, is_batch=True)

        if self.optimizers.stepping and not in_optimizer_step():  # that step has raised
            self.hooks.leave_step()
        if session.exchange.active_rounds:
            session.skipped.note_discard()
            if not (session.passes.is_open or self.optimizers.stepping):
                self.hooks.counters[session].count_skipped()

        apply_deferred_load(session)
        session.resume_training()
        if rounds := session.exchange.active_rounds:
            self._refuse_trained_copies(session, rounds.writes)
            session.passes.before_forward()

    def _refuse_trained_copies(self, session: DDPSession, writes: Writes) -> None:
        """Refuse weights that were copied from an optimizer's own."""
        checks = self.hooks.counters[session].checks
        is_due = checks.unmanaged_steps < self.unmanaged_steps <= CHECKED_STEPS
        if not is_due or session.workers.size == 1:  # the comparison waits for a GPU
            return
        checks.unmanaged_steps = self.unmanaged_steps
        optimized = set().union(*map(parameter_ids, self.optimizers.hooks))
        parameters = session.flat.parameters
        for layer in session.passes.trained_layers & writes.by_hand():
            if id(parameters[layer]) not in optimized:
                raise needs_averaged_gradients("an optimizer that trains copies of the weights,")

    def before_evaluation(self, module: nn.Module, is_batch: bool = False) -> None:
        """Show the common model of `module` if all workers evaluate it, but not in every step."""
        for session in list(self.sessions):
            if session.model is module and session.exchange.active_rounds:
                habits = session.common.habits
                site = call_site()
                is_repeated = is_batch and habits.has_occurred(site, session.exchange.steps)
                if habits.look(site, session.exchange.steps) and not is_repeated:
                    self.show_if_all_ask(session)

    def show_if_all_ask(self, session: DDPSession) -> None:
        """Show the common model of `session` if all its workers call this before they go on."""
        if not (session.keeps_in_step and self._can_show(session)):
            return
        if session.may_differ() and not session.common.is_shown():
            with handlers.held():
                if session.roll_call.all_present(session.progress, call_site(), session.may_differ):
                    if self.hooks.counters[session].align():
                        session.show_common_model()

    def is_busy(self, sessions: list[DDPSession]) -> bool:
        """Return whether the weights of any of `sessions` are in use, and must stay."""
        in_step = self.optimizers.stepping or self.optimizers.open_closures
        return bool(in_step) or any(session.is_busy() for session in sessions)

    def _check_local(self, stepped_ids: set[int]) -> None:
        """React to a step of parameters that no session manages."""
        self.unmanaged_steps += self.built_ddp
        if any(one.used_without_session and one.parameters & stepped_ids for one in self.reducers):
            refuse(
                "training a DistributedDataParallel that was copied or unpickled, or whose process "
                "group was destroyed",
                "wrap its module in a new one",
            )
        if not (self.built_ddp or self.stepped_without_ddp or MANAGED_PARAM_IDS):
            self.stepped_without_ddp = True
            notify("an optimizer steps, but no DistributedDataParallel exists to average it")

    def require_common_save(self) -> None:
        """Raise on all workers if one has saved its own model after its last step; collective."""
        if message := max(self.cluster.workers.allgather(self.wrong_save)):
            raise ConfigurationError(message)

    def report_unused(self, required: bool) -> None:
        """Report an unused variant; it is an error if the script trained and one was given."""
        self.waits.close()
        workers = self.cluster.workers
        own = self.built_ddp, self.stepped_without_ddp, self.exchanged_nothing
        built_ddp, stepped, exchanged_nothing = map(any, zip(*workers.allgather(own), strict=True))

        if not built_ddp:
            message = (
                f"the script built no DistributedDataParallel, so {self.settings.variant} was not "
                "used: wrap the model in one, or select the framework's DDP strategy"
            )
            if self.settings.save:
                message += f". {self.settings.save} was not written"
        elif exchanged_nothing:
            message = (
                f"a model was trained, but {self.settings.variant} exchanged nothing: run the "
                "DistributedDataParallel object rather than its module, and where updates are "
                "sent, change its parameters in the step() of a torch.optim.Optimizer"
            )
        else:
            return

        if required and (built_ddp or stepped) and workers.size > 1:
            raise ConfigurationError(message)
        notify(message)
