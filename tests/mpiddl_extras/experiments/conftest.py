"""The fixture that simulates jobs, as in the tests of the bench."""

from tests.bench.conftest import simulated as simulated
