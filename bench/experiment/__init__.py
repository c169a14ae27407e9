"""`mpiddl.predict`: the loss curve that a user's own experiment should have. No MPI is needed.

The NumPy reference of `theory.curves` repeats the experiment many times. Its runs give the expected
curve and a band around it, and a log is compared with them in windows of steps.

loss          the function that is minimized, and its minimum
description   the experiment: data, shards, batches, variant, and what is logged
batches       the rows that each worker draws
runs          the reference runs, and the losses that they log
band, fit     the windows of a log and the band in each; how well a log fits
judging       the verdict, and what would explain a miss
picture       a log in its band
cost          the steps and bytes to a target, at the best step size
prediction    the result of `predict`, whose methods use the above
api           `predict` itself
"""
