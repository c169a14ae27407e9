"""The `run` command: curves checked against theory, or with --full tuned variants and claims."""
