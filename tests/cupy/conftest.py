"""These tests run under ``make test-cupy`` only, which loads the mock runtime before CuPy."""

import sys

collect_ignore_glob = [] if "tests.cupy.mock_runtime" in sys.modules else ["*.py"]
