"""Reading users' files: text, tables and arrays.

This package imports nothing of the library but its errors, so the bench and the theory use it too.

tables, arrays, frames  text and tables; NumPy's files; data frames and sparse matrices
fields, numeric_names   which column has which meaning; a header that consists of numbers
graphs, times           a graph; the backward time of each layer
loading, errors         a file from the disk or from rank 0; the errors that name a file
"""
