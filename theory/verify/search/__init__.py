"""The search for a counterexample to a theorem's statement. It never reads the proof.

space       what the hypotheses and the setting leave free
regions     the parts of it that are searched separately
problems    the functions and the noise
instances   the trial at one point of that space
hypotheses  its constants, and whether the statement applies to it
ratios      its error and its bound
climb       the search for the largest ratio of the two, and the verdict
wording     an instance in words
"""
