"""A user's algorithm: how it runs, its analysis, its proof and its worst case."""
