"""The `sweep` command: algorithms x workers x step sizes, on IID and non-IID data.

runs.py defines the simulations for `bench.harness.sweep`, and store.py saves each as it finishes,
so that a sweep can be resumed. results.py summarizes them for tables.py and plots.py.
"""
