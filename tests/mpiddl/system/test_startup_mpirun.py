"""What happens before MPI starts: a small /dev/shm, the wrong launcher, and Slurm's shell."""

import os
import shutil
import subprocess
import sys

import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.system import launcher, startup
from tests.launcher import HANG, environment, mpirun

MPICH = "MPICH Version: 5.0.2\nMPICH Device: ch4:ucx ofi\nhttps://pypi.org/p/mpich/5.0.2/"
OPEN_MPI = "Open MPI v5.0.11"
FOLDERS = {"OMPI_MCA_btl_sm_backing_directory", "OMPI_MCA_btl_vader_backing_directory"}
SHELL = {"SLURM_STEP_ID": "0", "SLURM_NTASKS": "4", "SLURM_PROCID": "0", "SLURM_PTY_PORT": "1"}
PMI2 = {"PMI_RANK": "0", "PMI_SIZE": "4"}
PMIX = {"PMIX_RANK": "0", "PMIX_NAMESPACE": "slurm.pmix.7.0"}


@pytest.fixture
def changed_settings(monkeypatch, tmp_path):
    """Return a function that gives the variables that are changed for 64 MB of /dev/shm."""
    monkeypatch.setattr(startup, "SHM", tmp_path)
    monkeypatch.setattr(startup, "_free_space", lambda: 64)

    def changed(version, ranks, **variables):
        before = variables | {"MPI_LOCALNRANKS": str(ranks), "HOME": str(tmp_path)}
        monkeypatch.setattr(os, "environ", dict(before))
        startup.fit_shared_memory(version)
        return {name for name, _ in os.environ.items() - before.items()}

    return changed


def test_settings_change_only_if_the_ranks_do_not_fit(changed_settings):
    assert not changed_settings(MPICH, 12)
    assert changed_settings(MPICH, 13) == {"UCX_TLS"}
    assert not changed_settings(OPEN_MPI, 22)
    assert changed_settings(OPEN_MPI, 23) == FOLDERS
    assert not changed_settings("Intel(R) MPI Library", 100)


def test_the_users_settings_stay(changed_settings, tmp_path):
    assert not changed_settings(MPICH, 32, UCX_TLS="tcp,self")
    assert not changed_settings(MPICH, 100, MPIR_CVAR_CH4_SHM_POSIX_IQUEUE_NUM_CELLS="8")
    assert not changed_settings(OPEN_MPI, 32, OMPI_MCA_btl_sm_backing_directory="/scratch")
    (tmp_path / "ucx.conf").write_text("UCX_TLS = tcp\n")
    assert not changed_settings(MPICH, 32)


def test_ranks_that_cannot_fit_get_the_remedy(changed_settings):
    with pytest.raises(ConfigurationError, match=r"shm-size.*at most 62 rank"):
        changed_settings(MPICH, 64)
    for transports in ("all", "sm,self", "^tcp"):
        with pytest.raises(ConfigurationError, match=r"unset UCX_TLS.*at most 12 rank"):
            changed_settings(MPICH, 32, UCX_TLS=transports)


def test_a_late_rank_does_not_count_what_its_own_job_took(changed_settings, monkeypatch):
    monkeypatch.setattr(os, "getpgrp", os.getpid)  # a rank leads its process group
    assert not changed_settings(MPICH, 12)
    monkeypatch.setattr(startup, "_free_space", lambda: 7)
    assert not changed_settings(MPICH, 12)


@pytest.mark.slow
def test_a_script_starts_in_a_container_or_is_told_why_not():
    mount = 'mount -t tmpfs -o size=9m none /dev/shm && exec "$@"'
    container = ["unshare", "-rmi", "sh", "-c", mount, "sh"]
    if not shutil.which("unshare") or subprocess.run([*container, "true"]).returncode:
        pytest.skip("no mount namespace")
    if launcher.MPICH_WHEEL not in launcher.library_version():
        pytest.skip("needs the MPICH wheel")
    variables = environment()
    variables.pop("UCX_TLS", None)

    command = [*container, mpirun(), "-np", "2", sys.executable, "-c", "import mpiddl, mpi4py.MPI"]
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": HANG}

    fitted = subprocess.run(command, env=variables, **options)
    assert (fitted.returncode, fitted.stdout, fitted.stderr) == (0, "", "")
    refused = subprocess.run(command, env=variables | {"UCX_TLS": "all"}, **options)
    assert (refused.returncode, refused.stderr.count("shm-size")) == (2, 1)


@pytest.mark.parametrize(
    ("variables", "fitting", "other"),
    [
        ({"OMPI_COMM_WORLD_SIZE": "2", "PMIX_RANK": "0"}, OPEN_MPI, MPICH),
        ({"PMI_SIZE": "2", "MPI_LOCALNRANKS": "2"}, MPICH, OPEN_MPI),
        ({"PMI_SIZE": "2", "MPI_LOCALNRANKS": "2"} | PMIX, MPICH, OPEN_MPI),
    ],
)
def test_another_librarys_mpirun_gets_one_message(monkeypatch, variables, fitting, other):
    monkeypatch.setattr(os, "environ", dict(variables))
    monkeypatch.setattr(launcher, "library_version", lambda: other)
    assert launcher.wrong_launcher_error(fitting) is None
    assert "use the mpirun of that library" in launcher.wrong_launcher_error(other)
    assert not launcher.srun_warning()


def test_a_command_in_slurms_shell_is_one_process(monkeypatch):
    monkeypatch.setattr(os, "environ", dict(SHELL))
    assert (launcher.rank(), launcher.size(), launcher.in_job()) == (0, 1, False)
    assert "salloc instead, or export SLURM_OVERLAP=1" in launcher.launch_hint("MPICH")


def test_an_srun_in_slurms_shell_is_a_job(monkeypatch):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as wrapper:
        for task in {"PMI_RANK": "0"}, {"SLURM_PROCID": "1"}, {"SLURM_TASK_PID": str(wrapper.pid)}:
            monkeypatch.setattr(os, "environ", SHELL | task)
            assert launcher.size() == 4


@pytest.fixture
def terminal_task():
    """Return the process id of a task with a terminal, as srun --pty starts it."""
    ours, theirs = os.openpty()
    with subprocess.Popen(["cat"], stdin=theirs) as task:
        yield str(task.pid)
        task.kill()
    os.close(ours)
    os.close(theirs)


@pytest.mark.parametrize("plugin", [PMI2, PMIX])
def test_slurms_shell_is_one_process_with_any_plugin(monkeypatch, terminal_task, plugin):
    variables = SHELL | {"SLURM_TASK_PID": terminal_task}
    monkeypatch.setattr(os, "environ", variables | plugin)
    assert (launcher.size(), launcher.in_job(), launcher.srun_warning()) == (1, False, "")
    startup.ignore_inherited_launcher(MPICH)
    assert os.environ == variables

    # A script that srun --pty starts on each task is a job, as is an mpirun in the shell.
    monkeypatch.setattr(os, "environ", variables | plugin | PMI2 | {"MPI_LOCALNRANKS": "4"})
    assert launcher.size() == 4
    monkeypatch.setattr(os, "environ", variables | plugin)
    monkeypatch.setattr(os, "getpgrp", lambda: int(terminal_task))
    assert launcher.size() == 4


@pytest.mark.slow
@pytest.mark.parametrize("command", ["{}", "timeout 600 {}", "setsid --wait {}", "{} & wait"])
@pytest.mark.parametrize(("shell", "size"), [("sh", 4), ("bash", 4), ("sh -i", 1), ("bash -i", 1)])
def test_only_an_interactive_shell_leaves_its_job(tmp_path, shell, size, command):
    program = f"'{sys.executable}' -c 'import mpiddl; print(mpiddl.size())' >size"
    script = f"export SLURM_TASK_PID=$$; {command.format(program)}; true"
    ours, theirs = os.openpty()
    with open(ours), open(theirs) as terminal:
        subprocess.run(
            ["setsid", "--ctty", "--wait", *shell.split(), "-c", script],
            cwd=tmp_path,
            env=environment() | SHELL | PMI2 | {"HOME": str(tmp_path)},
            stdin=terminal,
            stderr=terminal,
            timeout=HANG,
        )
    assert int((tmp_path / "size").read_text()) == size


@pytest.mark.slow
@pytest.mark.parametrize(("plugin", "ranks"), [(PMI2, 1), (PMIX, 1), (PMIX, 2)])
def test_mpich_starts_within_a_step_of_slurm(terminal_task, plugin, ranks):
    if launcher.MPICH_WHEEL not in launcher.library_version():
        pytest.skip("needs the MPICH wheel")
    program = "import mpiddl, mpi4py.MPI as MPI; print(MPI.COMM_WORLD.size, mpiddl.size())"
    start = [mpirun(), "-np", str(ranks)] if ranks > 1 else []
    job = subprocess.run(
        [*start, sys.executable, "-c", program],
        env=environment() | SHELL | plugin | {"SLURM_TASK_PID": terminal_task},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=HANG,
    )
    assert (job.returncode, job.stderr) == (0, "")
    assert "".join(job.stdout.split()) == str(ranks) * 2 * ranks


@pytest.mark.parametrize(("node", "ranks"), [("1", 16), ("2", 3)])
def test_slurm_tells_the_ranks_of_each_node(monkeypatch, node, ranks):
    step = {"SLURM_STEP_ID": "0", "SLURM_STEP_TASKS_PER_NODE": "16(x2),3", "SLURM_NODEID": node}
    monkeypatch.setattr(os, "environ", step)
    assert launcher.local_size() == ranks


@pytest.mark.slow
def test_a_read_only_home_gives_no_warning_unless_the_user_chose_the_folder():
    pytest.importorskip("matplotlib")
    program = "from mpiddl.system.commands import *; run_command(lambda: __import__('matplotlib'))"

    def messages(**variables):
        command = [sys.executable, "-c", program]
        return subprocess.run(command, env=variables, capture_output=True, timeout=HANG).stderr

    assert not messages(HOME="/proc/none")
    assert b"temporary cache" in messages(MPLCONFIGDIR="/proc/none")
