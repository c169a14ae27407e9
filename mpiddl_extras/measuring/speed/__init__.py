"""`speed`: microbenchmarks, measured relative to baselines in the same run and held to limits.

    mpirun -np 4 python -m mpiddl bench speed

Each benchmark alternates with its baseline, so background load affects both. The table shows the
median and the quartiles of the repetitions. Everything is measured once; a median beyond its limit
fails the command.

Reading order: measure.py, auto.py, rounds.py, collectives.py, bucket.py, plain_loops.py,
exchanges.py, compressors.py, simulator.py, comparison.py, options.py, command.py.
"""
