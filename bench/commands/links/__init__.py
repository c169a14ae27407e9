"""`links`: measure communication between hosts and compare it with predictions.

    make cluster                                      # on an emulated cluster
    mpirun -hosts a,b,c,d python -m mpiddl.bench links      # on a real cluster

`machine` measures the message, addition and layer times that the schedules take as parameters.

Reading order: layers.py, hosts.py, allreduce.py, counters.py, compression.py, timing_model.py,
overlap.py, advised.py, command.py.
"""

from __future__ import annotations

# sums: the fixed all-reduces; words: compression
PARTS = ("bytes", "sums", "auto", "overlap", "advice", "words")
