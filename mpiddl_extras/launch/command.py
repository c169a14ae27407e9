"""The command line, torchrun's environment variables, and the run of the script.

The script's signal handlers run after the current step, exchange or collective. If the other ranks
do not come, they run as soon as that is known, or after 10 s. A state dict that is taken while
messages are in flight lacks the residuals, and loading it says so.

After `sys.exit` with a nonzero code, the other ranks get `EXIT_GRACE` seconds to save. So they do
after an exception, if the script handles SIGTERM. Dedicated servers ignore SIGTERM, SIGINT, SIGUSR1
and SIGUSR2, and end with the workers. Lightning saves and requeues on SIGUSR1 only if `srun` starts
the job, with `--ntasks-per-node` and without dedicated servers.
"""

import argparse
import io
import os
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from mpiddl.errors import ConfigurationError
from mpiddl.system.launcher import (
    RUN_ID_VARIABLE,
    ArgumentParser,
    import_error,
    report_startup_error,
    require_own_launcher,
)
from mpiddl.system.packages import make_room_for_users_compression
from mpiddl.system.saving import why_unwritable
lazy from mpiddl.comm.guard import guard

if TYPE_CHECKING:
    from mpi4py import MPI

EXIT_GRACE = 30.0  # seconds that torchrun leaves the other ranks to save after one has exited
DEFAULT = "bsp / allreduce:auto"
ABOUT = """\
Run a script that was written for torchrun, and train its DistributedDataParallel models with a
variant. Dedicated servers are extra ranks, which do not run the script. For example:

  mpirun -np 4 python -m mpiddl launch --variant auto train.py"""
VARIANTS = """\
--variant takes:
  auto               measures the link, and chooses how much to compress
  a choice of auto   dense, int8, powersgd, or adaptive_loco_4, _8 or _16
  fp16 or bf16       sums the gradients in 16 bits, like DDP's hooks of these names
  a recipe           a published algorithm, such as diloco or slowmo:period=8;
                     `python -m mpiddl bench list` shows them. If a part has the
                     same name, write recipe:NAME, as in recipe:gtopk
  up to four parts   SYNCHRONIZATION / ARCHITECTURE / COMPRESSOR / SCHEDULE,
                     such as "local:8 / allreduce:auto / ef+topk:0.1"
"""


def parse(argv: Sequence[str]) -> argparse.Namespace:
    """Return the options; `command` is the script or module, followed by its arguments."""
    parser = ArgumentParser(
        prog="python -m mpiddl launch",
        usage="%(prog)s [options] (SCRIPT | -m MODULE) [ARGS ...]",
        description=ABOUT,
        epilog=VARIANTS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )

    add = parser.add_argument
    add("--variant", help=f"the algorithm, see below (default: {DEFAULT}, as DDP)")
    add(
        "--local-steps",
        action="store_true",
        help="let auto choose local steps, which are faster on a slow link, but let the workers' "
        "models differ between exchanges",
    )
    add("--outer", help="optimizer of the mean update, such as sgd:1.5")
    add("--seed", type=int, default=0, help="seed of compressors and gossip partners (default: 0)")
    add("--log", metavar="FILE", help="write the loss, bytes and gradient statistics as CSV")
    add("--log-every", type=int, metavar="STEPS", help="between probes (default: 1, later 50)")
    add("--save", metavar="FILE", help="write the state dict of the final common model")
    add("-m", "--module", action="store_true", help="run a module, as python -m")
    add("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)

    options = parser.parse_args(argv)
    if options.command[:1] == ["--"]:
        del options.command[0]
    if not options.command:
        parser.error("name the script, or a module with -m")
    if options.log_every is not None and (options.log is None or options.log_every < 1):
        parser.error("--log-every takes a positive number of steps, and needs --log FILE")
    return options


def main(argv: Sequence[str]) -> int:
    """Run the script on the workers; a failure on any rank ends the job."""
    options = parse(argv)
    if error := import_error():
        return report_startup_error(error)
    from mpi4py import MPI  # here, since --help needs neither MPI nor PyTorch

    with guard():
        world = MPI.COMM_WORLD
        require_own_launcher(world.size)
        if not options.module and not os.path.exists(options.command[0]):
            raise ConfigurationError(f"there is no file {options.command[0]}: for a module, use -m")
        node = world.Split_type(MPI.COMM_TYPE_SHARED)
        if node.size > 1:  # as torchrun does; PyTorch reads it on import
            os.environ.setdefault("OMP_NUM_THREADS", "1")
        local_rank = node.rank
        node.Free()

        # Without PyTorch, this import says how to install it.
        from mpiddl_extras.pytorch.versions import note_untested_version

        with note_untested_version():
            from mpiddl_extras.launch import auto, ddp, patches, servers
            from mpiddl_extras.launch.settings import LaunchSettings
            from mpiddl_extras.pytorch.process_group.lifetime import free_destroyed_groups

        settings = LaunchSettings(options.variant or DEFAULT, options.outer, options.seed)
        settings = auto.with_plan(settings._replace(local_steps=options.local_steps))
        if options.log is not None:  # the script may change the directory
            every = options.log_every or settings.log_every
            settings = settings._replace(log=os.path.abspath(options.log), log_every=every)
        if options.save is not None:
            settings = settings._replace(save=os.path.abspath(options.save))
            problem = why_unwritable(Path(options.save)) if world.rank == 0 else None
            if problem := world.bcast(problem):
                raise ConfigurationError(f"--save {problem}")
        cluster = servers.Cluster(world, settings)
    # its messages name the ranks as the script knows them
    with guard(cluster.world, exit_grace=EXIT_GRACE):
        if cluster.is_server:
            cluster.serve(local_rank)
            cluster.close()
            return 0
        _set_environment(cluster.workers)
        _unbuffer_output()
        manager = ddp.SessionManager(cluster)
        patches.install(cluster.workers, manager)
        with manager:
            _run(options.command, options.module)
        cluster.dismiss_servers()
    with guard(cluster.workers):  # only now is it certain that all workers have come to the end
        manager.report_unused(required=bool(options.variant or options.outer))
        manager.require_common_save()
    free_destroyed_groups()
    cluster.close()
    return 0


def _set_environment(workers: MPI.Intracomm) -> None:
    """Set torchrun's variables. Nothing listens at the address; frameworks only require one."""
    from mpi4py import MPI

    node = workers.Split_type(MPI.COMM_TYPE_SHARED)
    first = node.bcast(workers.rank)
    nodes = sorted({*workers.allgather(first)})
    address = workers.bcast(MPI.Get_processor_name()) if len(nodes) > 1 else "127.0.0.1"
    variables = {
        "RANK": workers.rank,
        "WORLD_SIZE": workers.size,
        "LOCAL_RANK": node.rank,
        "LOCAL_WORLD_SIZE": node.size,
        "GROUP_RANK": nodes.index(first),
        "GROUP_WORLD_SIZE": len(nodes),
        "ROLE_NAME": "default",
        "ROLE_RANK": workers.rank,
        "ROLE_WORLD_SIZE": workers.size,
        "MASTER_ADDR": os.environ.get("MASTER_ADDR", address),
        "MASTER_PORT": os.environ.get("MASTER_PORT", 29500),
        RUN_ID_VARIABLE: "mpiddl",
        "TORCHELASTIC_RESTART_COUNT": 0,
        "TORCHELASTIC_MAX_RESTARTS": 0,
        "TORCH_DIST_INIT_BARRIER": 0,  # it would wait in a store that the ranks do not share
    }
    node.Free()
    os.environ.update({name: str(value) for name, value in variables.items()})


def _unbuffer_output() -> None:
    """Write at once, as under torchrun's `python -u`: a buffer is lost when another rank fails."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and stream is getattr(sys, f"__{name}__"):
            stream.flush()
            file = io.FileIO(stream.fileno(), "w", closefd=False)
            file.name = stream.name
            unbuffered = io.TextIOWrapper(file, stream.encoding, stream.errors, write_through=True)
            setattr(sys, name, unbuffered)
            setattr(sys, f"__{name}__", unbuffered)


def _run(command: list[str], module: bool) -> None:
    """Run a script or module as Python itself would; `sys.exit(0)` is a normal end."""
    sys.argv = command
    if not sys.flags.safe_path:
        sys.path[0] = os.getcwd() if module else os.path.dirname(os.path.realpath(command[0]))
        make_room_for_users_compression()
    try:
        if module:
            runpy.run_module(command[0], run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(os.path.abspath(command[0]), run_name="__main__")
    except SystemExit as exit:
        if exit.code:
            raise
