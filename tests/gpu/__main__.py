"""``make gpu-check``: run the tests that need a GPU, or exit with code 2 if there is none."""

import sys
from pathlib import Path

import pytest

from mpiddl.devices import select
from mpiddl.errors import ConfigurationError

try:
    gpu = select("cuda")
except ConfigurationError as error:
    print(f"gpu-check: nothing was checked: {error}", file=sys.stderr)
    sys.exit(2)
print(f"gpu-check on {gpu}, {gpu.name}")
sys.exit(pytest.main([str(Path(__file__).parent), "-q", "-rPfEs", "-m", "gpu", *sys.argv[1:]]))
