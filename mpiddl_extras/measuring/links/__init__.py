"""`links`: measure communication between hosts and compare it with predictions.

Run it with `make cluster` on an emulated cluster, or with `mpirun -hosts a,b,c,d` on a real one.
hosts.py finds the placement of the ranks, plain.py is the baseline of the all-reduces, and
command.py, with options.py, runs the checks: allreduce.py, counters.py, overlap.py, advised.py and
compression.py. host_bytes.py and host_formulas.py predict bytes, and timed_steps.py times a
method's steps. The folder `scaling` is an experiment of its own.
"""

CHECKS = ("bytes", "fixed", "auto", "overlap", "advice", "compression")
SCALING = "scaling"  # runs only when it is named, and then alone
