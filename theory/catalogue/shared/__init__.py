"""What several families of theorems share.

lemmas              the usual steps of a proof
bounds              how far the workers' models drift apart, for each mechanism
small_gain          that distance on similar data, without bounded gradients
gaps, counterparts  the convex and strongly convex theorems that follow from such a distance
tuning              recommended step sizes
faults, grids       negative controls, and the runs that measure rates
"""
