"""The algorithms' update rules (recursions) in NumPy, independent of the library.

A `Trial` names its algorithm by a record of `theory.testbed.algorithms`. `simulate` runs its
recursion for all seeds at once, and `options` has the values that a trial's options can take.

synchronous, compressed   SGD with all mechanisms that combine, and methods with a single model
decentralized, pairwise   compressed gossip, corrected gossip and push-sum; random pairs
servers, delayed, views   servers that work in rounds, one gradient at a time, or with stale views
weighted                  stale gossip, as a weighted sum of gradients
events                    arrival orders

Notation  S seeds, T steps, n workers, d entries;  gam: the step size;  H: the steps in a round
          x (S, n, d): the workers' models;  W (n, n): the mixing matrix, J for exact averaging
          C: the compressor;  e_i: worker i's residual;  xi (S, T, n, ...): the gradients' draws
"""
