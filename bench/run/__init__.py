"""The `run` command: it asks the questions of the bench, and prints and saves the answers.

command, options        the sequence; its options
questions, claims       the list of the questions; the experiments of --claims
results, verdict_table  what rank 0 prints and saves; the table of the claims
replacing               what a run replaces in its folder
report, page            read a folder and write its report; the report's layout
"""
