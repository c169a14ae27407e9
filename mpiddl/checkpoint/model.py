"""Read the model alone from a checkpoint, without MPI or PyTorch."""

import os
import re
from contextlib import ExitStack
from pathlib import Path
from typing import Any
lazy from zipfile import ZipFile

from mpiddl.arrays import Array
from mpiddl.checkpoint.descriptors import DamagedCheckpoint, raise_if_shortage
from mpiddl.checkpoint.folder import (
    LOOP_KEY,
    MODEL_FILE,
    REMEDY,
    CheckpointFolder,
    report_fallback,
)
from mpiddl.checkpoint.stored_arrays import ArchivedArray
from mpiddl.checkpoint.worker_models import WorkerModels
from mpiddl.errors import CheckpointError


def load_model(folder: str | os.PathLike[str], *, mean: bool | None = None) -> dict[str, Array]:
    """Return the mean model of the workers in a checkpoint, as NumPy arrays by name.

    This needs no MPI, and works while a job saves. Workers that had finished earlier are left out.

    >>> with mpiddl.Trainer({"weight": np.ones(2)}, "local:4") as trainer:
    ...     trainer.save("run2")
    >>> mpiddl.load_model("run2")
    {'weight': array([1., 1.])}

    Parameters
    ----------
    mean : bool or None
        False gives the furthest worker's model, and needs only the model file. True averages the
        buffers even if all workers have the same parameters.

    Raises
    ------
    CheckpointError
        If the needed files are missing or damaged, also in the earlier checkpoints that are kept.
    """
    try:
        return _read_newest(CheckpointFolder(folder), mean)
    except OSError as error:
        raise_if_shortage(error)
        raise


def _read_newest(store: CheckpointFolder, mean: bool | None) -> dict[str, Array]:
    """Return the result of `load_model` for the newest checkpoint that is intact."""

    def candidates() -> list[dict[str, Any]]:
        try:
            manifest = store.manifest()
        except CheckpointError as error:
            if mean or not store.serials():
                raise CheckpointError(str(error)) from None
            return [{"serial": serial} for serial in reversed(store.serials())]
        return [manifest, *store.fallbacks(manifest["serial"])]

    tried: list[dict[str, Any]] = []
    while (manifests := candidates()) != tried:  # else no save has replaced them meanwhile
        tried = manifests
        cause = ""
        for manifest in manifests:
            directory = store.directory(manifest["serial"])
            try:
                model = _read_model(directory, manifest, mean)
            except DamagedCheckpoint as error:
                cause = cause or str(error)
                continue
            if cause:
                report_fallback(cause, directory)
            return model
    raise CheckpointError(cause)


def _read_model(directory: Path, manifest: dict[str, Any], mean: bool | None) -> dict[str, Array]:
    """Return the result of `load_model` for one state directory; a lost `manifest` has a serial."""
    settings = manifest.get("settings")
    path = directory / MODEL_FILE
    try:
        with ZipFile(path) as archive:  # np.load would confuse the names "w" and "w.npy"
            names = (member.removesuffix(".npy") for member in archive.namelist())
            model = {name: ArchivedArray(archive, name).read() for name in names}
    except Exception as error:  # damage surfaces as any error of the zip and header parsers
        raise_if_shortage(error)
        raise DamagedCheckpoint(
            f"{path} is missing or damaged ({error}): restore it from a copy"
        ) from None
    if mean is not None and not mean:
        return model

    try:
        with ExitStack() as files:
            count = manifest.get("workers") or len([*directory.glob("rank-*.npz")])
            workers = WorkerModels(directory, count, LOOP_KEY, files)
            if not (mean or workers.differ()):
                return model
            if not settings:  # only they tell workers from dedicated servers
                raise CheckpointError(
                    f"the models in {directory} differ, and their mean needs the manifest: {REMEDY}"
                )
            return workers.mean(model)
    except CheckpointError:
        raise
    except Exception as error:
        raise_if_shortage(error)
        if not mean and settings and _has_one_model(settings):
            return model
        raise DamagedCheckpoint(
            f"the mean needs each worker's file, but one in {directory} cannot be read ({error}): "
            f"{REMEDY}"
        ) from None


def _has_one_model(settings: dict[str, Any]) -> bool:
    """Return whether the `settings` alone show that all workers have the same parameters.

    The variant is not parsed, since that needs the plugins and graph files of the job.
    """
    variant = str(settings.get("variant"))
    is_replicated = re.match(r"bsp / (allreduce|ps)\b", variant)
    may_lag = re.search(r"[:,](quorum|backup)=", variant)
    return settings.get("number of ranks") == 1 or bool(is_replicated and not may_lag)
