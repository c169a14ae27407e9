"""The exact moments with which some experiments compare their runs.

curvature.py has those of local SGD, and masks.py those of error feedback with random masks.
"""
