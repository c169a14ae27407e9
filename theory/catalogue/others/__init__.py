"""Theorems beyond the table of rates, one family in each module.

Synchronous    `gd` (no noise), `sampling` (finite sums), `signs` (signSGD and majority vote)
Compression    `diana`, `ef21`, `double_squeeze`, `dcd`
Graphs         `d2`, `tracking`, `push_sum`, `cooperative`, `easgd`
Delays         `ssp_regret`, `ssp_shards`, `stability` (the limit of the step size)
Several        `bias` (on heterogeneous data), `strongly_convex`, `composition` (all mechanisms)
"""

THEOREMS = ()
