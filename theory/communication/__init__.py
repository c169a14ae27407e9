"""What is sent: the constants of compressors and graphs, bytes and time.

basic_compressors  the formulas of the basic compressors, which all recursions share
compressors        their worst-case constants, with proofs
mixing             mixing matrices and their spectral gaps
shards             how a model is divided among servers
wire               the bytes of a message
cost               the messages, bytes and time of an exchange
least_step         a lower bound on the time of a step with overlap

It may import `theory.common` and the notation below that.
"""
