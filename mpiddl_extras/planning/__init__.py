"""`bench advise` and `bench survey`: predict the times on a cluster.

advise  recommends a method for a model on a cluster
survey  predicts the results of the quantitative survey
model   the candidate methods, their step times and their steps; it builds on `bench.perfmodel`

named_table.py reads the tables that the two commands take.
"""
