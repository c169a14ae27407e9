"""The commands, one module or package each, as listed in `bench.cli`."""
