"""The command `python -m mpiddl.reference`, which lists the programs."""

from argparse import RawDescriptionHelpFormatter

from mpiddl.reference import __doc__ as overview
from mpiddl.system.launcher import ArgumentParser

if __name__ == "__main__":
    parser = ArgumentParser(  # it prints on rank 0 only
        usage="python -m mpiddl.reference.NAME [options]",
        description=overview,
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.parse_args()
    parser.parse_args(["--help"])
