"""Symbolic links among output files. Writing through one would change a file in another folder.

Replaced  A link inside a result, sweep or checkpoint folder is read and then replaced, so `keep`
          does not retain a linked state folder. A link as a trace, or as the file of
          `launch --save`, is replaced too. Its target is left alone.
Followed  `theory prove --save` and training logs follow a link to a file of their own kind.
Refused   A link as a sweep's runs/, or as the plot of `theory check`.
"""

from pathlib import Path


def remove_link(path: Path) -> Path:
    """Remove `path` if it is a symbolic link, and return it. The link's target is left alone."""
    if path.is_symlink():
        path.unlink()
    return path
