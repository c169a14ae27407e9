"""The parts of `theory.curve_file`, which reads training logs.

names    which column holds which quantity
formats  JSON, printed lines and exports of experiment trackers, as tables
order    resumed runs and counters that restart
"""
