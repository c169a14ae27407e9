"""The algorithms' update rules (recursions) in NumPy, independent of the library."""
