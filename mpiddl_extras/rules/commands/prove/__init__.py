"""The commands that prove rules. `mpiddl_extras.rules.runs.prove` does their work.

| module         | content                                   |
|----------------|-------------------------------------------|
| `command`      | `python -m mpiddl theory prove`           |
| `heartbeat`    | its lines of progress                     |
| `verification` | the proofs' step of `make verify-theory`  |
| `descent`      | that step for nonconvex and convex losses |
| `last_iterate` | that step for the formulas in mu          |
"""
