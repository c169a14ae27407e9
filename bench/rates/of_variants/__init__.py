"""`--only rates --variant`: the measured rates of any variant, without a theorem or a verdict.

problem   the hard function, which records its error during a run
runs      the library's runs for each cause of error, number of workers and step size
study     the runs that a variant needs, and its record
command   the sequence on all ranks, and the files
table     the record, and its printed lines
section   its picture, and its section of the report
"""
