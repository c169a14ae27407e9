"""The default run: train variants under MPI and check every loss curve against theory.

| module                  | ranks | content                                                   |
|-------------------------|-------|-----------------------------------------------------------|
| `command`               | all   | the sequence of work                                      |
| `tables`                | all   | the problems, variants and runs of each table             |
| `study`                 | any   | reference runs and the predicted curve of one row         |
| `adapters`              | any   | the library's data and draws as inputs of `theory.curves` |
| `translate`, `planning` | 0     | a variant as a recursion; its step size and theorem       |
| `reference`, `traffic`  | 0     | checks of the MPI run: recursion, event log, bytes        |
| `convergence`           | 0     | checks of the reference runs: prediction, stalls, bounds  |
| `checks`, `rows`        | 0     | one verdict per row                                       |
| `law_runs`, `laws`      | all,0 | runs that measure scaling laws; their plan and verdict    |
| `terminal`, `folder`    | 0     | output                                                    |

A table is one problem, and a row is one variant (algorithm) trained on it. The reference recursion
of a variant is its independent NumPy implementation in `theory.curves`. It repeats the MPI run with
the same random numbers, and gives reference runs with fresh ones for statistics.
"""
