"""The search for a counterexample to a theorem's statement. It never reads the proof.

space       what the hypotheses and the setting leave free
regions     the parts of it that are searched separately
problems    the functions and the noise
instances   the trial at one point of that space
hypotheses  its constants, and whether the statement applies to it
ratios      its error and its bound
climb       the search for the largest ratio of the two, and the verdict
wording     an instance in words

It goes up to 64 dimensions, 256 workers, a period of 512 and a delay of 128. For named theorems it
tries about four times as many instances, and follows a parameter further while the ratio grows, on
runs without randomness of up to about 30,000 steps. Its confidence limit holds for any noise.

Contractive compressors are deterministic here, and a bound on the perturbation is left to the
lines. On strongly convex losses, a term in G2 is tested only without noise. On an asynchronous
server n counts the workers, but it is 1 in a proof and beside Pw, so conditions must say Pw.

`check(theorem).search.untested` says why a statement cannot be searched: a symbol has no value, no
instance meets the conditions, the setting fixes the problem, or an axiom adds a hypothesis. An
axiom that names an `Assumption` claims to follow from it; for a new hypothesis, name none.
"""
