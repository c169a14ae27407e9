"""Theorems beyond the table of rates, one family in each module."""

THEOREMS = ()
