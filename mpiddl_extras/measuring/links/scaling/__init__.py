"""`links --only scaling`: the quantitative survey's experiment, in real time on the user's hosts.

The seven methods of bench/schedules train on 1, 2, 4, ... and all ranks. A cell of the
table is an efficiency: the time of one worker's step, over that of a step of all the row's workers.

Reading order: plan.py, resources.py, cells.py, command.py, answer.py, figure.py.
"""
