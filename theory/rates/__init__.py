"""Overviews generated from the catalogue: `python -m mpiddl theory rates`, `table` and `page`.

orders           a rate up to constant factors, and when its leading term dominates
table, formats   which theorem covers which combination; the table in four formats
methods, cells   the 17 methods of the table of rates, and their orders
rates            that table in four formats
tradeoffs        the period, ratio and staleness that minimize the training time
typeset          orders in LaTeX
page, repeats    the page that states every theorem; names for the long parts of its formulas
cli, row         the commands; one row of the table of rates, as `theory show` prints it
"""
