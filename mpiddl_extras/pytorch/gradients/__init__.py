"""Average gradients before the optimizer's step, so that all workers keep the same model.

reducer            averages `.grad` during the backward pass; start here
sparse_tables      averages only the used rows of sparse embeddings
compression_guard  keeps a gradient that the script rejects out of the compressor's state
last_mean          tells whether the script used or dropped the last gradient
spikes             tells an exceptional gradient from an ordinary one
undelivered        estimates how much of the gradient compression holds back
"""
