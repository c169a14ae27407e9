"""Readers for a user's own data and code. Rank 0 reads a file and broadcasts the result.

datasets, arff, columns   read a data file; Weka's format; from columns to features
dataset, sharing, memory  the data on the ranks; one copy on each host; the memory that it needs
plugins                   load a user's components
"""
