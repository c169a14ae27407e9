"""Reading users' files: text, tables and arrays.

This package imports nothing of the library but its errors, so the bench and the theory use it too.
"""
