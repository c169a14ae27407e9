"""The default run: train variants under MPI and check every loss curve against theory.

| module    | ranks | content                                          |
|-----------|-------|--------------------------------------------------|
| `command` | all   | the sequence of work                             |
| `judging` | any   | the work on one row, with `bench.predictions`    |
| `rows`    | any   | one verdict per row                              |
| `results` | 0     | output, through `terminal`, `folder` and `plots` |

Without --verbose or --only, `short_output` takes the place of `terminal`.
"""
