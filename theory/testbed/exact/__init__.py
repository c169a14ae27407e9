"""Exact results, against which the bounds are compared.

moments        the second moments of a linear recursion
noise, delays  those with multiplicative noise and with delays
stability      the largest stable step sizes
affine         affine recursions, solved for all steps at once
"""
