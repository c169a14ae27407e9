"""`links`: measure communication between hosts and compare it with predictions.

Run it with `make cluster` on an emulated cluster, or with `mpirun -hosts a,b,c,d` on a real one.
hosts.py finds the placement of the ranks, plain.py is the baseline of the all-reduces, command.py
runs the checks, and each other file is one check. The folder scaling is an experiment of its own.
"""

CHECKS = ("bytes", "fixed", "auto", "overlap", "advice", "compression")
SCALING = "scaling"  # runs only when it is named, and then alone
