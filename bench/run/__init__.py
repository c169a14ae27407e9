"""The `run` command: it asks the questions of the bench, and prints and saves the answers."""
