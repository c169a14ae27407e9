"""Benchmark output: the console, tables and result files.

console, status, printer, tables  the progress bar; a long call's status; paragraphs; tables
numbers, uncertainty              numbers and units as text; errors too uncertain to compare
schema, migrate                   the records of the result files; those of earlier versions
files, ownership                  atomic writes; which files a command may replace
series, traces                    the data of plots; trace files
"""
