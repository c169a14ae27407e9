"""Gossip topologies: each name defines a mixing matrix W (n, n).

| text                   | in-neighbours         | weights          | n         | lam = |W - J|_2 |
|------------------------|-----------------------|------------------|-----------|-----------------|
| `complete`             | all                   | 1/n              | any       | 0               |
| `ring`                 | 2                     | 1/3              | any       | 1 - O(1/n^2)    |
| `path`                 | 2, at the ends 1      | Metropolis (1/3) | any       | 1 - O(1/n^2)    |
| `torus`                | 4                     | 1/5              | any [1]   | 1 - O(1/n)      |
| `hypercube`            | m = log2 n            | 1/(m+1)          | 2^m       | (m-1)/(m+1)     |
| `star`                 | all at rank 0, else 1 | Metropolis (1/n) | any       | 1 - 1/n         |
| `two_level:G`          | G + 1                 | Metropolis       | any [2]   | 1 - O(G/n^2)    |
| `random_regular:D`     | D                     | 1/(D+1)          | n D even  | [3]             |
| `erdos_renyi:P`        | about P n             | Metropolis       | any [4]   | < 1             |
| `exponential`          | ceil(m), directed     | 1/(m+1)          | any       | <= (m-1)/(m+1)  |
| `one_peer_exponential` | 1 per round, directed | 1/2              | any       | 0 per cycle [5] |
| `directed_random:P`    | about P n, directed   | equal [6]        | any       | -               |
| `DIR/FILE`             | given by the file     | Metropolis, or W | as given  | < 1             |

[1] a ring for prime n   [2] the last node may be smaller; G = 1 is a ring   [3] about
(1 + 2 sqrt(D-1)) / (1 + D)   [4] rejected if too sparse to be connected   [5] a cycle of m rounds,
if n = 2^m   [6] column-stochastic only, for push_sum

Random graphs take a seed: `random_regular:4,seed=1`. Inside an architecture, whose own options are
separated by commas, write `gossip:random_regular:4;seed=1`. Neighbours that coincide for small n
count once. The architecture's `weights=` option replaces the edge weights (../topology.py).
`theory.communication.mixing` has closed forms of lam.
"""
