"""The lines that close the training of a model, and the file of `--save`.

A model is closed at `destroy_process_group()` or at the end of the script. With `--save`, later
models get a suffix, as in model-2.pt. The closing line has these figures:

- A worker's bytes, beside those of a ring all-reduce of the gradients that DDP would average. They
  include exceptional gradients. They leave out buffers, the replies of dedicated servers, and the
  script's own collectives, which are counted separately.
- The bytes for the common model: sums of whole models, and rounds that were finished early and
  undone. Only those rounds are in a worker's bytes as well.
- All workers' bytes between hosts, beside those of a dense all-reduce that sums within each host
  first. They include servers' replies, mpiddl's small messages, the final model and the probes of
  `--log`. They leave out the first broadcast, and the collectives of the script and of DDP.
- The undelivered share, as its mean over the passes on the last rung.
- What `auto` would have chosen, if the workers waited for over a second and a quarter of the run.
"""

import time
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import torch

from mpiddl.comm.placement import dense_crossings
from mpiddl.system.commands import system_errors
from mpiddl.system.saving import atomic_write
from mpiddl_extras.ladder import ring_factor
from mpiddl_extras.launch import auto
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.session import DDPSession

LONG_WAIT = 0.25  # of the run; the closing line then names the choice of `auto`


class FinalSave(NamedTuple):
    """A worker's last save, when it begins to close; see `common_model.Save`."""

    step: int
    is_own: bool
    is_final: bool  # whether it held the worker's own weights after its last step, not as a backup
    is_result: bool  # whether it exported the common model after the last step
    writers: frozenset[str]
    has_optimizer_state: bool

    @classmethod
    def of(cls, session: DDPSession) -> FinalSave:
        """Return that of `session`."""
        common = session.common
        save = common.last_save
        has_state = common.step_of_optimizer_state == save.step
        is_backup = save.is_reloaded and not save.writers
        is_final = common.has_saved_own() and not is_backup
        is_result = save.is_result and save.step == session.exchange.steps
        return cls(save.step, save.is_own, is_final, is_result, save.writers, has_state)


def summary(session: DDPSession) -> str:
    """Describe the mean worker, beside a ring all-reduce of gradients; collective."""
    exchange = session.exchange
    ring = ring_factor(session.workers.size)
    own = (
        session.new_steps,
        exchange.bytes_sent + ring * exchange.reduced_bytes,
        session.common_model_bytes,
        session.passes.synced * sum(tensor.nbytes for tensor in session.flat.parameters),
        exchange.driver.wait_seconds,
        session.timings.script_seconds,
        time.perf_counter() - session.timings.started,
    )
    means = map(fmean, zip(*session.workers.allgather(own), strict=True))
    steps, sent, common_bytes, gradient_bytes, waited, blocked, seconds = means

    percentage = _percentage(sent, dense=ring * gradient_bytes)
    line = (
        f"per worker {steps:.0f} steps, {sent:,.0f} bytes sent{percentage}, {waited:.1f} of "
        f"{seconds:.1f} s waiting"
    )

    line += _between_hosts(session, gradient_bytes)
    if exchange.guard and (share := exchange.guard.undelivered.mean) is not None:
        line += f"; {100 * share:.1f} % of the recent gradient undelivered, on average"
    if exchange.exceptional_passes:
        line += f"; exceptional gradients sent uncompressed: {exchange.exceptional_passes}"
    if calls := session.timings.script_calls:
        line += f"; {blocked:.1f} s in {calls} collective{'s' * (calls > 1)} of the script"
    if session.common.times_shown:
        line += f"; extra exchanges for the common model: {session.common.times_shown}"
    if common_bytes:
        line += f"; {common_bytes:,.0f} bytes per worker for the common model"
    if not session.auto and waited > max(LONG_WAIT * seconds, 1.0):
        line += auto.hint(session.workload(), session.exchange.algorithm)
    return line


def _percentage(sent: float, dense: float) -> str:
    return f" ({100 * sent / dense:.3g} % of dense all-reduce)" if dense else ""


def _between_hosts(session: DDPSession, gradient_bytes: float) -> str:
    """Return the clause on the bytes between hosts, if there are several; collective."""
    hosts = session.exchange.hosts
    if len(set(hosts)) == 1:
        return ""

    counts = session.workers.allgather(session.exchange.bytes_between_hosts)
    if None in counts:
        return "; MPI's native all-reduce does not report its bytes between hosts"
    sent = sum(counts)
    dense = dense_crossings(hosts[: session.workers.size]) * gradient_bytes
    return f"; {sent:,} bytes between hosts in all{_percentage(sent, dense)}"


def report(session: DDPSession) -> None:
    """Print the closing lines of `session`, and write its model; collective."""
    workers = session.workers
    algorithm = session.exchange.algorithm
    outer = f", outer {algorithm.outer}" if algorithm.outer else ""
    notify(f"{algorithm.text}{outer}: {summary(session)}", workers)

    if (file := session.settings.save) and workers.rank == 0:
        with system_errors(), atomic_write(Path(file)) as saved:
            torch.save(session.model.state_dict(), saved)
        notify(f"wrote the state dict of the final model to {file}", workers)


def report_save(session: DDPSession, own: FinalSave) -> str:
    """Report a last save of a worker's own weights; return the error, if it is one. Collective."""
    workers = session.workers
    saves: list[FinalSave] = workers.allgather(own)
    message = (
        "the script took the model's state dict after step {}, when it was one worker's own, so "
        "what it saved may lack the others' latest steps. For the common model, call "
        "torch.distributed.barrier() on all ranks before state_dict(), or pass --save FILE"
    )
    if _loses_steps(saves) and not session.settings.save:
        return message.format(max(save.step for save in saves if save.is_final))

    step, is_own = max((save.step, save.is_own) for save in saves)
    if is_own:
        notify(message.format(step), workers)
    return ""


def _loses_steps(saves: list[FinalSave]) -> bool:
    """Return whether the script has taken away one worker's own model as its result.

    It has not if a worker's last save exported the common model. If every worker has taken its own,
    it has not if none wrote that, or if each wrote a checkpoint.
    """
    if any(save.is_result for save in saves):
        return False
    if not all(save.is_final for save in saves):
        return any(save.is_final for save in saves)
    write_alike = len({save.writers for save in saves}) == 1
    are_checkpoints = write_alike and all(save.has_optimizer_state for save in saves)
    return len(saves) > 1 and any(save.writers for save in saves) and not are_checkpoints
