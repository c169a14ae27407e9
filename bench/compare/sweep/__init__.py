"""The `sweep` command: algorithms x workers x step sizes, on IID and non-IID data.

command.py is the sequence, with options.py. runs.py defines the simulations for
`bench.harness.sweep`, from problems.py and recipes.py. store.py saves each as it finishes, and
reuse.py decides which saved ones still hold, with the hash of sources.py. migrate.py reads those of
earlier versions. results.py summarizes them, with the costs to a target of costs.py, for tables.py
and plots.py.
"""
