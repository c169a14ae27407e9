"""Check that each recipe does what its paper is for, as claims.toml states it.

The claims and their limits are model-written readings of the papers, mostly of their abstracts.
They were fixed before the runs, but after a pilot with the first seed. The papers train far larger
models for far longer, so a miss here does not refute one.
"""
