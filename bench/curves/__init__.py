"""Do the loss curves follow theory? `--only curves`. `bench.question` describes a question's parts.

| modules                                 | ranks | content                                     |
|-----------------------------------------|-------|---------------------------------------------|
| `command`                               | all   | the sequence of work                        |
| `judging`, `mpi_run`, `rows`, `timing`  | any   | the work on one row, and its verdict        |
| `lateness`, `small_step`                | any   | a row's delays; a step that is too small    |
| `output`, `terminal`, `short_terminal`  | 0     | the printed lines                           |
| `files`, `saved`, `plots`               | 0     | the stored rows                             |
| `question`                              | 0     | the answer                                  |
| `section`, `details`, `background`      | 0     | the report's sections                       |
| `comparison`, `variants_table`, `slide` | 0     | their plots and tables, and a picture file  |
"""
