"""`machine`: measure message, addition and layer times, and derive a schedule from them.

The schedule `merged` groups layers into messages. For that it needs each layer's backward time,
and the cost of an all-reduce: alpha seconds, plus beta seconds per byte.

layers.py times the layers. command.py is the sequence, with options.py.
"""
