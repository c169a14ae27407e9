"""The `sweep` command: algorithms x workers x step sizes, on IID and non-IID data.

command.py is the sequence. runs.py defines the simulations for `bench.harness.sweep`, from
problems.py and recipes.py. store.py saves each as it finishes, and reuse.py decides which saved
ones still hold, with the hash of sources.py. results.py summarizes them for tables.py and plots.py.
"""
