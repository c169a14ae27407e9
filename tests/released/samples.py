"""The files that releases wrote. VERSION/KIND.tar.xz holds the folder KIND; see record.py.

A sample stands for what users have stored, so it is never regenerated.
"""

import io
import tarfile
from pathlib import Path

from tests.released.formats import format_of

FOLDER = Path(__file__).parent
MAX_BYTES = 250_000  # of one release's samples, which stay in the repository for good


def stored(kind):
    """Return the samples whose kind matches a pattern, as VERSION/KIND."""
    paths = sorted(FOLDER.glob(f"*/{kind}.tar.xz"))
    assert paths, f"there is no sample of {kind}"
    return [f"{path.parent.name}/{path.name.removesuffix('.tar.xz')}" for path in paths]


def unpack(sample, root):
    """Unpack `sample` below `root`, and return its folder."""
    folder = root / sample
    with tarfile.open(FOLDER / f"{sample}.tar.xz") as archive:
        archive.extractall(folder.parent)
    return folder


def pack(folder):
    """Return `folder` as an archive, without owners, times and what can be drawn again."""

    def anonymous(member):
        if member.name.endswith((".html", ".pdf", ".png", ".svg", "__pycache__")):
            return None
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:xz") as archive:
        archive.add(folder, folder.name, filter=anonymous)
    return packed.getvalue()


def is_new(name, packed):
    """Return whether no release has stored a sample `name` with the format of `packed`."""
    wanted = format_of(packed)
    return all(format_of(path.read_bytes()) != wanted for path in FOLDER.glob(f"*/{name}"))


def store(folders, version):
    """Store those `folders` whose format is new as samples of `version`, and return their names.

    Raises ValueError, and stores nothing, if together they exceed MAX_BYTES.
    """
    archives = {f"{folder.name}.tar.xz": pack(folder) for folder in folders}
    new = {name: packed for name, packed in archives.items() if is_new(name, packed)}

    sizes = {name: len(packed) for name, packed in new.items()}
    if sum(sizes.values()) > MAX_BYTES:
        raise ValueError(
            f"the new samples exceed {MAX_BYTES:,} bytes: {sizes}. "
            "Make the largest smaller, in its writer in record.py."
        )

    for name, packed in new.items():
        (FOLDER / version).mkdir(exist_ok=True)
        with (FOLDER / version / name).open("xb") as file:
            file.write(packed)
    return list(new)
