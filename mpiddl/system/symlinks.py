"""Symbolic links among output files. Writing through one would change a file in another folder."""

from pathlib import Path


def remove_link(path: Path) -> Path:
    """Remove `path` if it is a symbolic link, and return it. The link's target is left alone."""
    if path.is_symlink():
        path.unlink()
    return path
