"""Exact algebra, statistics, tables and option names, which all parts of `theory` use.

This is the lowest layer. It may import only `theory.statement` and `theory.symbols`.
"""
