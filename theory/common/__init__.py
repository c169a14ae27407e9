"""Exact algebra, statistics, tables and option names, which all parts of `theory` use.

This is the lowest layer. It may import only `theory.statement` and `theory.symbols`.

algebra, fractions, positivity     zero tests; quotients of polynomials; proofs of signs
exact, evaluation                  floats as the numbers that were meant; expressions as functions
latex, plain_text, tables          formulas for a page and for a terminal; tables
statistics, weighted_mean, arrays  confidence intervals; the mean over steps; the type of arrays
choices, units, errors             names of options; gam and T in a run; the commands' error
"""
