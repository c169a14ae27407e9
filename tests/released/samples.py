"""The files that releases wrote. VERSION/KIND.tar.xz holds the folder KIND; see record.py.

A sample stands for what users have stored, so it is never regenerated.
"""

import io
import tarfile
from pathlib import Path

FOLDER = Path(__file__).parent


def stored(kind):
    """Return the samples whose kind matches a pattern, as VERSION/KIND."""
    paths = sorted(FOLDER.glob(f"*/{kind}.tar.xz"))
    assert paths, f"there is no sample of {kind}"
    return [f"{path.parent.name}/{path.name.removesuffix('.tar.xz')}" for path in paths]


def unpack(sample, root):
    """Unpack `sample` below `root`, and return its folder."""
    folder = root / sample
    with tarfile.open(FOLDER / f"{sample}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(folder.parent)
    return folder


def pack(folder, version):
    """Store `folder` as a new sample, without owners, times and what can be drawn again.

    A sample that an earlier release wrote byte for byte is not stored again.
    """

    def anonymous(member):
        if member.name.endswith((".html", ".pdf", "__pycache__")):
            return None
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:xz") as archive:
        archive.add(folder, folder.name, filter=anonymous)

    name = f"{folder.name}.tar.xz"
    if any(path.read_bytes() == packed.getvalue() for path in FOLDER.glob(f"*/{name}")):
        return

    (FOLDER / version).mkdir(exist_ok=True)
    with (FOLDER / version / name).open("xb") as file:
        file.write(packed.getvalue())
