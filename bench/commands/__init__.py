"""The commands, one module or package each, as listed in `bench.cli`.

doctor, listing  check an installation; list the variants, recipes and problems
cells, trace     simulate the twelve cells; write a variant's trace
report, replay   rebuild a result folder's report; repeat its asynchronous runs
"""
