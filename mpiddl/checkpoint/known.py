"""Which checkpoints a trainer has loaded or saved. An automatic save replaces no others."""

import json
from contextlib import suppress
from hashlib import sha256
from typing import Any

from mpiddl.checkpoint.folder import CheckpointFolder, has_checkpoint
from mpiddl.checkpoint.lock import lock
from mpiddl.errors import CheckpointError


class KnownCheckpoints:
    """Those of one trainer. They are known by content, so also as a copy or through a link."""

    def __init__(self) -> None:
        self.folders: set[str] = set()
        self._digests: set[bytes] = set()
        self.is_refused = False  # whether `claim` has failed, and never succeeded
        self._has_claimed = False

    def add(self, folder: str, files: dict[str, Any]) -> None:
        """Note the checkpoint in `folder`, whose manifest lists these `files`."""
        self.folders.add(folder)
        self._digests.add(_digest(files))

    def claim(self, folder: str) -> None:
        """Lock `folder` for automatic saves; raise CheckpointError if it is another run's."""
        self.is_refused = not self._has_claimed
        lock(folder)
        self._require_replaceable(folder)
        self.is_refused = False
        self._has_claimed = True

    def _require_replaceable(self, folder: str) -> None:
        """Raise CheckpointError if `folder` holds a checkpoint that is not one of these."""
        if not has_checkpoint(folder):
            return
        is_known = folder in self.folders  # if its manifest is damaged
        with suppress(CheckpointError):
            is_known = _digest(CheckpointFolder(folder).manifest()["files"]) in self._digests
        if not is_known:
            raise CheckpointError(
                f"{folder} holds a checkpoint that this trainer or optimizer has neither loaded "
                "nor saved, and autosave() would replace it: to resume, load() it first; to start "
                "anew, use another folder or remove this one"
            )


def _digest(files: dict[str, Any]) -> bytes:
    return sha256(json.dumps(files, sort_keys=True).encode()).digest()
